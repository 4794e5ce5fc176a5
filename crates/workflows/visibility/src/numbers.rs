//! The index of Int, Double and Datetime attributes.
//!
//! Filters compare whole numbers with floats, so all have their rows under the nearest float. Neighbours above 2^53
//! share one. That is harmless, since a search checks each record that the index finds.

use std::ops::RangeInclusive;

use crate::{
    Value, attribute,
    eval::{Comparison, Constant, Op, micros},
};

/// Below this, no two whole numbers share a float.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;
const SIGN: u64 = 1 << 63;

/// False for attributes that the server sets. A loaded run may not know their stored values, and so could not delete
/// their rows.
pub(crate) fn is_indexed(name: &str) -> bool {
    attribute::predefined_type(name).is_none()
        && !matches!(name, "ScheduleNextActionTime" | "ScheduleRunningWorkflowCount")
}

/// Maps floats to integers in the same order.
fn ordinal(number: f64) -> u64 {
    let bits = if number == 0.0 { 0 } else { number.to_bits() };
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// The ordinal of a stored value, if it has one of these types.
pub(crate) fn of_value(value: &Value) -> Option<u64> {
    Some(ordinal(match value {
        Value::Int(n) => *n as f64,
        Value::Double(n) => *n,
        Value::Datetime(nanos) => micros(*nanos) as f64,
        _ => return None,
    }))
}

fn float(constant: &Constant) -> Option<f64> {
    match constant {
        Constant::Int(n) | Constant::Time(n) => Some(*n as f64),
        Constant::Double(n) => Some(*n),
        _ => None,
    }
}

pub(crate) fn of_constant(constant: &Constant) -> Option<u64> {
    float(constant).map(ordinal)
}

/// Contains the ordinals of all values for which a comparison holds.
pub(crate) fn range(op: &Op) -> Option<RangeInclusive<u64>> {
    match op {
        Op::Between(from, to) => Some(of_constant(from)?..=of_constant(to)?),
        Op::Compare(comparison, constant) => {
            let number = float(constant)?;
            let (at, step) = (ordinal(number), u64::from(number.abs() < EXACT_MAX));
            Some(match comparison {
                Comparison::Equal => at..=at,
                Comparison::Less => 0..=at - step,
                Comparison::AtMost => 0..=at,
                Comparison::More => at + step..=u64::MAX,
                Comparison::AtLeast => at..=u64::MAX,
            })
        }
        _ => None,
    }
}

/// The name and the ordinal of an attribute, as one indexed value.
pub(crate) fn index_value(name: &str, ordinal: u64) -> Vec<u8> {
    [name.as_bytes(), &[0], &ordinal.to_be_bytes()].concat()
}
