//! Figures that derive from statistics, worded alike in the web UI and on the command line.

use crate::{NewFailure, TypeFigures, TypeStatistics};

impl TypeFigures {
    /// The runs or attempts that ended.
    #[must_use]
    pub fn ended(&self) -> u64 {
        self.completed + self.failed + self.stopped
    }

    /// The percentage of them that failed. None if none ended.
    #[must_use]
    pub fn failed_percent(&self) -> Option<f64> {
        (self.ended() > 0).then(|| self.failed as f64 * 100.0 / self.ended() as f64)
    }
}

impl TypeStatistics {
    /// The figures of the requested period.
    #[must_use]
    pub fn figures(&self) -> TypeFigures {
        self.period.unwrap_or_default()
    }

    /// By how many percentage points the share of failures has risen against the period before.
    #[must_use]
    pub fn failed_points_change(&self) -> Option<f64> {
        Some(self.period?.failed_percent()? - self.previous?.failed_percent()?)
    }

    /// How the 95th percentile has changed against the period before: 0.5 is half as long again.
    #[must_use]
    pub fn p95_change(&self) -> Option<f64> {
        let before = self.previous?.p95_seconds.filter(|seconds| *seconds > 0.0)?;
        Some(self.period?.p95_seconds? / before - 1.0)
    }
}

impl NewFailure {
    /// The words after the workflow type, such as " fails in charge with Declined".
    #[must_use]
    pub fn words(&self) -> String {
        let parts = [(" in ", &self.step), (" with ", &self.error_type)];
        let named = parts.into_iter().filter(|(_, name)| !name.is_empty());
        named.fold(" fails".to_owned(), |text, (word, name)| text + word + name)
    }
}

/// A percentage. Rounding never makes it 0 or 100.
#[must_use]
pub fn percent_text(percent: f64) -> String {
    match percent {
        _ if percent > 0.0 && percent < 0.1 => "<0.1%".into(),
        _ if percent > 99.9 && percent < 100.0 => "99.9%".into(),
        _ => format!("{percent:.1}%").replace(".0%", "%"),
    }
}

/// A relative change, such as "+12%" or "×3.5". None below 10%, which is noise or the error of a histogram.
#[must_use]
pub fn change_text(change: f64) -> Option<String> {
    (change.abs() >= 0.1).then(|| match change {
        9.0.. => format!("×{:.0}", change + 1.0),
        1.0.. => format!("×{:.1}", change + 1.0),
        _ => format!("{:+.0}%", change * 100.0),
    })
}

/// A change in percentage points, such as "+2.5 pt". None below half a point.
#[must_use]
pub fn points_text(points: f64) -> Option<String> {
    let decimals = usize::from(points.abs() < 10.0);
    (points.abs() >= 0.5).then(|| format!("{points:+.decimals$} pt").replace(".0 ", " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentage_is_never_rounded_to_none_or_all() {
        let texts = [0.0, 0.01, 2.04, 33.33, 99.99, 100.0].map(percent_text);
        assert_eq!(texts, ["0%", "<0.1%", "2%", "33.3%", "99.9%", "100%"]);
    }

    #[test]
    fn change_is_omitted_if_small_and_a_factor_if_large() {
        let texts = [0.09, -0.25, 0.5, 2.5, 41.0].map(|n| change_text(n).unwrap_or_default());
        assert_eq!(texts, ["", "-25%", "+50%", "×3.5", "×42"]);
        let points = [0.4, -2.0, 7.26].map(|n| points_text(n).unwrap_or_default());
        assert_eq!(points, ["", "-2 pt", "+7.3 pt"]);
    }
}
