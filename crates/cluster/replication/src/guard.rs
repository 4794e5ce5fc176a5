//! A layer between raft-engine and the file system.
//!
//! raft-engine 0.4.2 panics when a sync fails, and creates a new file at each attempt to write to a full disk. This
//! layer records a failed sync instead, and then refuses all writes. It reports a full disk like any other error,
//! including one that fault injection simulates ([`DiskSwitch`]). It also adds the file's name and the reason to error
//! texts, which raft-engine's own file system omits.

use std::{
    io::{Error, Read, Result, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use everspan_storage::DiskSwitch;
use parking_lot::Mutex;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use crate::zeros::ZeroingWriter;

/// The reason of the first failed sync, if there was one. After it, the state of the disk is unknown.
#[derive(Debug, Default)]
pub(crate) struct SyncFailure {
    reason: Mutex<Option<String>>,
}

impl SyncFailure {
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    fn set(&self, reason: String) {
        self.reason.lock().get_or_insert(reason);
    }

    fn check(&self) -> Result<()> {
        match &*self.reason.lock() {
            None => Ok(()),
            Some(reason) => Err(Error::other(reason.clone())),
        }
    }
}

/// A file system that refuses writes after a failed sync.
pub(crate) struct GuardedFs<F> {
    inner: Arc<F>,
    doubt: Arc<SyncFailure>,
    disk: Option<DiskSwitch>,
}

impl<F> GuardedFs<F> {
    pub(crate) fn new(inner: Arc<F>, disk: Option<DiskSwitch>) -> (Self, Arc<SyncFailure>) {
        let doubt = Arc::new(SyncFailure::default());
        (Self { inner, doubt: doubt.clone(), disk }, doubt)
    }

    fn wrap_handle<H>(&self, inner: H, path: &Path) -> GuardedHandle<H> {
        let (doubt, disk) = (self.doubt.clone(), self.disk.clone());
        GuardedHandle { inner: Arc::new(inner), path: path.to_owned(), doubt, disk }
    }
}

fn check_room(disk: Option<&DiskSwitch>) -> Result<()> {
    disk.map_or(Ok(()), DiskSwitch::check_room)
}

pub(crate) struct GuardedHandle<H> {
    inner: Arc<H>,
    path: PathBuf,
    doubt: Arc<SyncFailure>,
    disk: Option<DiskSwitch>,
}

pub(crate) struct GuardedWriter<W> {
    inner: W,
    path: PathBuf,
    doubt: Arc<SyncFailure>,
    disk: Option<DiskSwitch>,
}

fn explain(path: &Path, what: &str, e: &Error) -> Error {
    // Remove the marker by which raft-engine recognises a full disk.
    let message = e.to_string().replace("nospace", "write");
    Error::new(e.kind(), format!("{}: {what}: {} ({message})", path.display(), e.kind()))
}

impl<H: Handle> Handle for GuardedHandle<H> {
    fn truncate(&self, offset: usize) -> Result<()> {
        self.inner.truncate(offset).map_err(|e| explain(&self.path, "truncate", &e))
    }

    fn file_size(&self) -> Result<usize> {
        self.inner.file_size().map_err(|e| explain(&self.path, "size", &e))
    }

    fn sync(&self) -> Result<()> {
        if let Some(disk) = &self.disk {
            thread::sleep(disk.sync_delay());
        }
        if let Err(e) = self.inner.sync() {
            self.doubt.set(explain(&self.path, "sync", &e).to_string());
        }
        Ok(())
    }
}

impl<W: Seek> Seek for GuardedWriter<W> {
    fn seek(&mut self, to: SeekFrom) -> Result<u64> {
        self.inner.seek(to)
    }
}

impl<W: Write> Write for GuardedWriter<W> {
    fn write(&mut self, buf: &[u8]) -> Result<usize> {
        self.doubt.check()?;
        check_room(self.disk.as_ref())
            .and_then(|()| self.inner.write(buf))
            .map_err(|e| explain(&self.path, "write", &e))
    }

    fn flush(&mut self) -> Result<()> {
        self.inner.flush()
    }
}

impl<W: WriteExt> WriteExt for GuardedWriter<W> {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.inner.truncate(offset).map_err(|e| explain(&self.path, "truncate", &e))
    }

    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        self.inner.allocate(offset, size)
    }
}

impl<F: FileSystem> FileSystem for GuardedFs<F>
where
    F::Reader: Read,
{
    type Handle = GuardedHandle<F::Handle>;
    type Reader = F::Reader;
    type Writer = GuardedWriter<ZeroingWriter<F::Writer>>;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<Self::Handle> {
        let path = path.as_ref();
        self.doubt.check()?;
        let inner = check_room(self.disk.as_ref()).and_then(|()| self.inner.create(path));
        Ok(self.wrap_handle(inner.map_err(|e| explain(path, "create", &e))?, path))
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> Result<Self::Handle> {
        let path = path.as_ref();
        let inner = self.inner.open(path, permission).map_err(|e| explain(path, "open", &e))?;
        Ok(self.wrap_handle(inner, path))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        let path = path.as_ref();
        // The content may have moved to another file whose sync failed.
        self.doubt.check()?;
        self.inner.delete(path).map_err(|e| explain(path, "delete", &e))
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        self.inner.rename(from, to)
    }

    fn reuse<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        self.inner.reuse(from, to)
    }

    fn delete_metadata<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        self.inner.delete_metadata(path)
    }

    fn exists_metadata<P: AsRef<Path>>(&self, path: P) -> bool {
        self.inner.exists_metadata(path)
    }

    fn new_reader(&self, handle: Arc<Self::Handle>) -> Result<Self::Reader> {
        self.inner.new_reader(handle.inner.clone())
    }

    fn new_writer(&self, handle: Arc<Self::Handle>) -> Result<Self::Writer> {
        let inner = ZeroingWriter::new(self.inner.new_writer(handle.inner.clone())?, &handle.path);
        let (path, doubt) = (handle.path.clone(), handle.doubt.clone());
        Ok(GuardedWriter { inner, path, doubt, disk: handle.disk.clone() })
    }
}
