//! A histogram of durations, with a constant relative error from a millisecond to centuries.

use std::{collections::BTreeMap, time::Duration};

/// Buckets for each doubling of a duration. With eight, a quantile is within 5% of the true value. Stored rows depend
/// on this number.
const BUCKETS_PER_DOUBLING: f64 = 8.0;

/// Counts durations in logarithmic buckets. Histograms add up without a further loss of precision.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Histogram {
    /// Bucket 0 has the durations below a millisecond, and bucket 1 begins at a millisecond.
    #[prost(btree_map = "uint32, uint64", tag = "1")]
    counts: BTreeMap<u32, u64>,
}

impl Histogram {
    /// Counts one duration.
    pub fn record(&mut self, duration: Duration) {
        let millis = duration.as_secs_f64() * 1_000.0;
        let bucket = match millis < 1.0 {
            true => 0,
            false => (millis.log2() * BUCKETS_PER_DOUBLING) as u32 + 1,
        };
        *self.counts.entry(bucket).or_default() += 1;
    }

    /// Counts all durations of another histogram.
    pub fn add(&mut self, other: &Self) {
        for (bucket, count) in &other.counts {
            *self.counts.entry(*bucket).or_default() += count;
        }
    }

    /// The duration in seconds that `share` of all do not exceed, such as 0.95. None if the histogram is empty.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let rank = (self.counts.values().sum::<u64>() as f64 * share).ceil() as u64;
        let mut seen = 0;
        let (&bucket, _) = self.counts.iter().find(|(_, count)| {
            seen += **count;
            seen >= rank
        })?;
        let middle = ((f64::from(bucket) - 0.5) / BUCKETS_PER_DOUBLING).exp2();
        Some(if bucket == 0 { 0.0 } else { middle / 1_000.0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_is_within_five_percent_from_a_millisecond_to_years() {
        for seconds in (0..2_600).map(|power| 0.001 * 1.01f64.powi(power)) {
            let mut histogram = Histogram::default();
            histogram.record(Duration::from_secs_f64(seconds));
            let found = histogram.quantile(0.5).unwrap();
            assert!((found / seconds - 1.0).abs() < 0.05, "{found} for {seconds}");
        }
    }

    #[test]
    fn sum_of_histograms_has_the_quantiles_of_all_their_durations() {
        let (mut odd, mut even) = (Histogram::default(), Histogram::default());
        assert_eq!(odd.quantile(0.5), None);
        for seconds in 1..=100 {
            let half = if seconds % 2 == 1 { &mut odd } else { &mut even };
            half.record(Duration::from_secs(seconds));
        }
        odd.add(&even);
        for (share, expected) in [(0.5, 50.0), (0.95, 95.0), (1.0, 100.0)] {
            assert!((odd.quantile(share).unwrap() / expected - 1.0).abs() < 0.05, "{share}");
        }
    }
}
