//! Describes the status of an archive, for the CLI and the web UI.

use crate::ArchiveStatus;

impl ArchiveStatus {
    /// What goes to the archive.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (self.keeps_histories, self.keeps_lists) {
            (true, _) => "on, with histories",
            (false, true) => "on, without histories",
            (false, false) => "off",
        }
    }

    /// How long the archive keeps runs.
    #[must_use]
    pub fn retention(&self) -> String {
        match self.retention_days {
            0 => "for ever".into(),
            1 => "1 day".into(),
            days => format!("{days} days"),
        }
    }

    /// What the user must confirm before the retention becomes `days`, if that is shorter. The status must be one for
    /// that proposed retention.
    #[must_use]
    pub fn shortening(&self, days: u32) -> Option<String> {
        let is_shorter = days > 0 && (self.retention_days == 0 || days < self.retention_days);
        let has = self.contents.as_ref();
        let expiring = match has.and_then(|has| has.expiring_runs) {
            Some(1) => "1 run".to_owned(),
            Some(count) => format!("{count} runs"),
            None => "an unknown number of runs".to_owned(),
        };
        let of_all = has.map(|has| format!(" of {}", has.runs)).unwrap_or_default();
        (is_shorter && self.exists).then(|| {
            format!("Shorten the archive's retention to {days}d, and let {expiring}{of_all} expire")
        })
    }

    /// True if the archive is known to have no runs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.contents.as_ref().is_some_and(|has| has.runs == 0)
    }

    /// What waits for the archive.
    #[must_use]
    pub fn describe_pending(&self) -> String {
        let least = if self.has_more_pending || self.is_marking { "at least " } else { "" };
        let (runs, erasures) = (self.pending_runs, self.pending_erasures);
        match self.oldest_pending_ms {
            None if least.is_empty() => "nothing".into(),
            None => "not known yet".into(),
            Some(ms) => {
                format!(
                    "{least}{runs} closed and {erasures} deleted, the oldest for {} s",
                    ms / 1_000
                )
            }
        }
    }
}
