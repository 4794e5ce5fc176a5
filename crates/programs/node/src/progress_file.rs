//! Remembers how far a long pass over the database has come, so that it continues after a restart.
//!
//! The file has a line of decimal numbers, and exists only during the pass. It is a hint, and is never synced: without
//! it, the pass begins again.

use std::{
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// The most work that a restart repeats.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct ProgressFile {
    path: PathBuf,
    written_at: Arc<Mutex<Instant>>,
}

impl ProgressFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, written_at: Arc::new(Mutex::new(Instant::now())) }
    }

    /// `None` unless the file has a complete line of so many numbers.
    pub(crate) fn read<const N: usize>(&self) -> Option<[usize; N]> {
        let text = fs::read_to_string(&self.path).ok()?;
        let numbers = text.strip_suffix('\n')?.split(' ').map(|number| number.parse().ok());
        numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
    }

    /// Writes the numbers, unless the last write was recent.
    pub(crate) fn record(&self, now: Instant, numbers: &[usize]) {
        let mut written_at = self.written_at.lock();
        if now >= *written_at + WRITE_INTERVAL {
            *written_at = now;
            let numbers: Vec<String> = numbers.iter().map(usize::to_string).collect();
            let _ = fs::write(&self.path, numbers.join(" ") + "\n");
        }
    }

    pub(crate) fn remove(&self) {
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_file_throttles_writes_and_ignores_incomplete_line() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        let file = ProgressFile::new(dir.path().join("progress"));
        let later = Instant::now() + WRITE_INTERVAL;
        file.record(later, &[1, 4_096]);
        file.record(later, &[1, 3_072]);
        assert_eq!((file.read(), file.read::<1>()), (Some([1, 4_096]), None));
        fs::write(&file.path, "1 40")?;
        assert_eq!(file.read::<2>(), None);
        Ok(())
    }
}
