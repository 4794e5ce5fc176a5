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
