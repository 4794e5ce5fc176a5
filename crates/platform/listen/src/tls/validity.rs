//! Monitors the expiry of the node's certificate, because everything stops once it expires.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_cert::{Certificate, der::Decode};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Longest time before the end at which the node begins to warn.
const SOON_MAX: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// The node warns in the last part of a certificate's lifetime, this many of which are all of it. Certificates that
/// are renewed by themselves are renewed earlier.
const LAST_PART: u32 = 5;

/// Time since 1970.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// When a certificate is valid, as times since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) from: Duration,
    pub(super) until: Duration,
}

/// What a certificate's validity means now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValidityState {
    NotYet,
    Valid,
    EndsSoon,
    Expired,
}

impl Validity {
    /// When a whole chain of certificates is valid. `None` if one cannot be read.
    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let each = chain.iter().map(|certificate| {
            let certificate = Certificate::from_der(certificate).ok()?;
            let validity = certificate.tbs_certificate().validity();
            let [from, until] = [validity.not_before, validity.not_after];
            Some(Self { from: from.to_unix_duration(), until: until.to_unix_duration() })
        });
        each.reduce(|one, other| {
            let (one, other) = (one?, other?);
            Some(Self { from: one.from.max(other.from), until: one.until.min(other.until) })
        })?
    }

    pub(super) fn state(self, now: Duration) -> ValidityState {
        let soon = SOON_MAX.min(self.until.saturating_sub(self.from) / LAST_PART);
        if now < self.from {
            ValidityState::NotYet
        } else if now > self.until {
            ValidityState::Expired
        } else if now + soon > self.until {
            ValidityState::EndsSoon
        } else {
            ValidityState::Valid
        }
    }

    /// Days until the end; negative afterwards.
    pub(super) fn days_left(self, now: Duration) -> f64 {
        (self.until.as_secs_f64() - now.as_secs_f64()) / DAY.as_secs_f64()
    }
}

/// Decides when to log the state of a certificate: when it changes, and once a day.
#[derive(Debug, Default)]
pub(super) struct ValidityWatch(Option<(Validity, ValidityState, Duration)>);

impl ValidityWatch {
    /// Returns the state if it should be logged now.
    pub(super) fn observe(&mut self, now: Duration, validity: Validity) -> Option<ValidityState> {
        let state = validity.state(now);
        let is_known = self.0.is_some_and(|(last, logged, at)| {
            (last, logged) == (validity, state) && now.saturating_sub(at) < DAY
        });
        if is_known {
            return None;
        }
        self.0 = Some((validity, state, now));
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn days(count: u32) -> Duration {
        DAY * count
    }

    #[test]
    fn certificate_expires_soon_in_last_part_of_its_lifetime() {
        use ValidityState::{EndsSoon, Expired, NotYet, Valid};
        for (lifetime, day, state) in [
            (365, 0, NotYet),
            (365, 1, Valid),
            (365, 351, Valid),
            (365, 353, EndsSoon),
            (365, 367, Expired),
            // A provider renews such a certificate when a third of its lifetime is left.
            (10, 7, Valid),
            (10, 10, EndsSoon),
        ] {
            let validity = Validity { from: days(1), until: days(1 + lifetime) };
            assert_eq!(validity.state(days(day)), state, "day {day} of {lifetime}");
        }
        let validity = Validity { from: days(1), until: days(3) };
        assert!((validity.days_left(days(5)) + 2.0).abs() < 0.01);
    }

    #[test]
    fn certificate_validity_is_logged_on_change_and_daily() {
        let mut watch = ValidityWatch::default();
        let validity = Validity { from: days(0), until: days(10) };
        assert_eq!(watch.observe(days(1), validity), Some(ValidityState::Valid));
        assert_eq!(watch.observe(days(1) + DAY / 2, validity), None);
        assert_eq!(watch.observe(days(9), validity), Some(ValidityState::EndsSoon));
        assert_eq!(watch.observe(days(9) + DAY / 2, validity), None);
        assert_eq!(watch.observe(days(11), validity), Some(ValidityState::Expired));
        assert_eq!(watch.observe(days(12), validity), Some(ValidityState::Expired));
        let renewed = Validity { from: days(11), until: days(99) };
        assert_eq!(watch.observe(days(12), renewed), Some(ValidityState::Valid));
    }
}
