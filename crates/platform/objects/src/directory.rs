//! A store in a directory, which may be on a network. A file appears whole or not at all.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    ops::Range,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    backend::{Backend, BackendError, WriteMode, run_blocking},
    envelope::STORED_BYTES_MAX,
};

/// Folder of the files that are being written. No object has such a name.
const STAGING: &str = ".staging";
/// Age at which a staging file is taken for the leftover of a crash. An archive's writer lists its folders five
/// minutes after its start, which must remove them: they may have a run that is erased by then.
const STAGING_AGE_MAX: Duration = Duration::from_secs(240);
/// Least time between two searches for such leftovers.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Most threads that a hung file system can hold.
const THREADS_MAX: usize = 16;
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// Most deletions within one [`REQUEST_TIME_MAX`].
const DELETIONS_AT_ONCE: usize = 100;
/// How often a write makes its folder again, which a deletion has removed as empty.
const ATTEMPTS_MAX: usize = 10;

/// The files below one directory.
pub(crate) struct Directory {
    root: Arc<RootFolder>,
    threads: Arc<Semaphore>,
}

struct RootFolder {
    path: PathBuf,
    /// True until the directory was there once. One that vanishes later, as by an unmount, is not made again.
    may_create: AtomicBool,
    swept_at: Mutex<Option<Instant>>,
}

impl Directory {
    pub(crate) fn new(path: PathBuf, may_create: bool) -> Self {
        let root = RootFolder { path, may_create: may_create.into(), swept_at: Mutex::new(None) };
        Self { root: Arc::new(root), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&RootFolder) -> Result<T, BackendError> + Send + 'static,
    ) -> Result<T, BackendError> {
        let done = async {
            let (root, thread) = (self.root.clone(), self.threads.clone().acquire_owned().await);
            run_blocking(move || {
                let _thread = thread;
                root.check()?;
                work(&root)
            })
            .await?
        };
        timeout(REQUEST_TIME_MAX, done).await.unwrap_or_else(|_| {
            Err(BackendError::Failed(format!(
                "no response within {} s",
                REQUEST_TIME_MAX.as_secs()
            )))
        })
    }
}

#[async_trait]
impl Backend for Directory {
    async fn write(&self, name: &str, stored: Bytes, mode: WriteMode) -> Result<(), BackendError> {
        let name = PathBuf::from(name);
        self.run(move |root| root.write(&name, &stored, mode)).await
    }

    async fn read(&self, name: &str) -> Result<Bytes, BackendError> {
        let name = PathBuf::from(name);
        self.run(move |root| root.read(&name, 0..u64::MAX)).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let name = PathBuf::from(name);
        self.run(move |root| root.read(&name, range)).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, BackendError> {
        let folder = PathBuf::from(folder);
        self.run(move |root| root.list(&folder)).await
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), BackendError> {
        for some in names.chunks(DELETIONS_AT_ONCE).map(<[String]>::to_vec) {
            self.run(move |root| some.iter().try_for_each(|name| root.delete(name.as_ref())))
                .await?;
        }
        Ok(())
    }
}

impl From<io::Error> for BackendError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

impl RootFolder {
    fn check(&self) -> Result<(), BackendError> {
        if self.may_create.load(Ordering::Relaxed) && !self.path.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
            sync_parent(&self.path)?;
        }
        let what = match fs::metadata(&self.path) {
            Ok(found) if found.is_dir() => {
                self.may_create.store(false, Ordering::Relaxed);
                return Ok(());
            }
            Ok(_) => "it is not a directory",
            Err(error) if is_absent(&error) => "the directory does not exist",
            Err(error) => return Err(error.into()),
        };
        Err(BackendError::Failed(what.into()))
    }

    /// Makes the folders of a name, but never the root.
    fn make_folders(&self, name: &Path) -> io::Result<()> {
        let mut path = self.path.clone();
        for part in name.parent().into_iter().flatten() {
            path.push(part);
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => sync_parent(&path)?,
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn create_staged(&self) -> io::Result<(File, PathBuf)> {
        let staged = Path::new(STAGING).join(uuid::Uuid::new_v4().simple().to_string());
        self.make_folders(&staged)?;
        let staged = self.path.join(staged);
        Ok((OpenOptions::new().write(true).create_new(true).mode(0o600).open(&staged)?, staged))
    }

    fn write(&self, name: &Path, stored: &[u8], mode: WriteMode) -> Result<(), BackendError> {
        self.sweep();
        let (mut file, staged) = self.create_staged()?;
        let written = file.write_all(stored).and_then(|()| file.sync_all());
        drop(file);
        let result = written.map_err(Into::into).and_then(|()| self.publish(&staged, name, mode));
        let _ = fs::remove_file(&staged);
        result
    }

    fn publish(&self, staged: &Path, name: &Path, mode: WriteMode) -> Result<(), BackendError> {
        let path = self.path.join(name);
        let mut attempts = 1;
        loop {
            let (error, is_of_link) = match self.make_folders(name).map(|()| match mode {
                WriteMode::Overwrite => fs::rename(staged, &path),
                // Unlike a rename, a link never replaces a file, also on NFS.
                WriteMode::Create => fs::hard_link(staged, &path),
            }) {
                Ok(Ok(())) => return Ok(sync_parent(&path)?),
                Ok(Err(error)) => (error, mode == WriteMode::Create),
                Err(error) => (error, false),
            };
            match error.kind() {
                ErrorKind::NotFound if attempts < ATTEMPTS_MAX => attempts += 1,
                ErrorKind::AlreadyExists if is_of_link => return Err(BackendError::Exists),
                // File systems without links report either.
                ErrorKind::Unsupported | ErrorKind::PermissionDenied if is_of_link => {
                    return Err(BackendError::Unsupported(error.to_string()));
                }
                _ => return Err(error.into()),
            }
        }
    }

    /// Removes old staging files, if that is due. A failure is no error: a reader may lack the permission.
    fn sweep(&self) {
        let mut swept_at = self.swept_at.lock();
        if swept_at.is_some_and(|at| at.elapsed() < SWEEP_INTERVAL) {
            return;
        }
        *swept_at = Some(Instant::now());
        drop(swept_at);
        let entries: Vec<_> =
            fs::read_dir(self.path.join(STAGING)).into_iter().flatten().flatten().collect();
        if entries.is_empty() {
            return;
        }
        let Ok(now) = self.read_clock() else { return };
        for entry in entries {
            let modified = entry.metadata().and_then(|found| found.modified());
            if modified.is_ok_and(|at| at + STAGING_AGE_MAX < now) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// The time that a new file gets. By a node's clock that is ahead of it, other nodes' writes would look old.
    fn read_clock(&self) -> io::Result<SystemTime> {
        let (file, path) = self.create_staged()?;
        let now = file.metadata().and_then(|found| found.modified());
        drop(file);
        let _ = fs::remove_file(path);
        now
    }

    fn read(&self, name: &Path, range: Range<u64>) -> Result<Bytes, BackendError> {
        let mut file = match File::open(self.path.join(name)) {
            Err(error) if is_absent(&error) => return self.check().and(Err(BackendError::Missing)),
            opened => opened?,
        };
        let found = file.metadata()?;
        if found.is_dir() {
            return Err(BackendError::Missing);
        }
        let length = range.end.min(found.len()).saturating_sub(range.start);
        let size = usize::try_from(length).ok().filter(|size| *size <= STORED_BYTES_MAX);
        let mut stored = Vec::with_capacity(size.ok_or(BackendError::TooLarge)?);
        file.seek(SeekFrom::Start(range.start))?;
        file.take(length).read_to_end(&mut stored)?;
        Ok(stored.into())
    }

    fn list(&self, folder: &Path) -> Result<Vec<String>, BackendError> {
        self.sweep();
        let entries = match fs::read_dir(self.path.join(folder)) {
            Err(error) if is_absent(&error) => return self.check().map(|()| Vec::new()),
            entries => entries?,
        };
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn delete(&self, name: &Path) -> Result<(), BackendError> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if !is_absent(&error) => return Err(error.into()),
            _ => {}
        }
        // Only an empty folder can be removed.
        for folder in name.ancestors().filter(|folder| !folder.as_os_str().is_empty()) {
            let _ = fs::remove_dir(self.path.join(folder));
        }
        Ok(())
    }
}
