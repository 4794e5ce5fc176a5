//! A file system that loses and tears unsynced writes, for tests and the simulator.
//!
//! The contents are in memory. raft-engine lists its directory by itself, so each file also has an empty
//! counterpart of the same name in the real directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{Error, ErrorKind, Read, Result, Seek, SeekFrom, Write},
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
};

use everspan_base::splitmix;
use parking_lot::{Mutex, MutexGuard};
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

/// Bytes that a disk writes atomically.
const SECTOR: usize = 512;
/// "No space left on device".
const ENOSPC: i32 = 28;

/// In-memory files that track which of their bytes are on disk.
#[derive(Debug, Default)]
pub struct FaultyFs {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Debug, Default)]
struct DiskState {
    files: BTreeMap<PathBuf, Contents>,
    /// Number of crashes. Handles from before a crash no longer work.
    generation: u64,
    /// Number of writes and syncs that still succeed. `None` means no limit.
    left: Option<u64>,
    capacity: Option<u64>,
    fail_writes: Option<i32>,
    fail_syncs: Option<i32>,
    skip_sync: bool,
    /// The next write that contains these bytes blocks until the channel's sender is dropped.
    blocked: Option<(&'static [u8], mpsc::Receiver<()>)>,
}

#[derive(Debug, Default)]
struct Contents {
    /// Content that reads see.
    live: Vec<u8>,
    /// Content that survives a crash for certain.
    synced: Vec<u8>,
    /// Byte ranges in which `live` and `synced` may differ.
    dirty: Vec<Range<usize>>,
}

impl Contents {
    fn sync(&mut self) {
        self.synced.resize(self.live.len(), 0);
        for range in self.dirty.drain(..) {
            let range = range.start.min(self.live.len())..range.end.min(self.live.len());
            self.synced[range.clone()].copy_from_slice(&self.live[range]);
        }
    }

    fn crash(&mut self, seed: &mut u64) {
        let (old, new) = (self.synced.len(), self.live.len());
        // The length is metadata, and reaches the disk independently of the data.
        let length = match splitmix::next(seed) % 3 {
            0 => old,
            1 => new,
            _ => old.min(new) + (splitmix::next(seed) as usize) % (old.abs_diff(new) + 1),
        };
        let luck = splitmix::next(seed) % 4;
        self.synced.resize(length, 0);
        // Two writes to one sector reach the disk together, or neither does.
        let written = self.dirty.drain(..).filter(|range| !range.is_empty());
        let sectors: BTreeSet<usize> =
            written.flat_map(|range| range.start / SECTOR..=(range.end - 1) / SECTOR).collect();
        for sector in sectors {
            let reached_disk = match luck {
                0 => false,
                1 => true,
                _ => splitmix::next(seed) & 1 == 0,
            };
            let end = ((sector + 1) * SECTOR).min(length).min(new);
            let start = (sector * SECTOR).min(end);
            if reached_disk {
                self.synced[start..end].copy_from_slice(&self.live[start..end]);
            }
        }
        self.live.clone_from(&self.synced);
    }
}

impl DiskState {
    /// Counts one write or sync against the number that may still succeed. Fails if the handle is from before a crash,
    /// or the simulated power is off.
    fn step(&mut self, generation: u64) -> Result<()> {
        if generation != self.generation {
            return Err(Error::other("the machine has crashed since"));
        }
        match &mut self.left {
            Some(0) => Err(Error::other("the power is off")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn used_bytes(&self) -> u64 {
        self.files.values().map(|f| f.live.len() as u64).sum()
    }

    fn contents(&mut self, path: &Path) -> Result<&mut Contents> {
        self.files.get_mut(path).ok_or_else(|| ErrorKind::NotFound.into())
    }
}

/// Converts an error number to the error that raft-engine's own file system would return.
fn failure(errno: i32) -> Error {
    match errno {
        ENOSPC => Error::new(ErrorKind::StorageFull, "nospace"),
        other => Error::from_raw_os_error(other),
    }
}

impl FaultyFs {
    /// Simulates a power cut and restart. `seed` decides which unsynced sectors were written. Clears the
    /// injected failures, and invalidates open handles.
    pub fn crash(&self, seed: u64) {
        let mut state = self.state.lock();
        let mut seed = seed;
        for contents in state.files.values_mut() {
            contents.crash(&mut seed);
        }
        state.generation += 1;
        (state.left, state.capacity) = (None, None);
        (state.fail_writes, state.fail_syncs, state.skip_sync) = (None, None, false);
    }

    /// Allows this many more writes and syncs. Later ones fail, until the next crash.
    pub fn stop_after(&self, operations: u64) {
        self.state.lock().left = Some(operations);
    }

    /// Makes writes fail with an error number (28 is "no space left", 5 an I/O error, 30 "read-only
    /// file system"), or work again.
    pub fn fail_writes(&self, errno: Option<i32>) {
        self.state.lock().fail_writes = errno;
    }

    /// Makes syncs fail with an error number, or work again. After a failed sync, data stays readable, but
    /// reaches the disk only if it is written again.
    pub fn fail_syncs(&self, errno: Option<i32>) {
        self.state.lock().fail_syncs = errno;
    }

    /// Limits the total size of all files. A write that goes beyond the limit is cut short.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity = bytes;
    }

    /// Makes syncs report success without persisting anything, to prove that tests detect the data loss.
    pub fn skip_sync(&self, skip: bool) {
        self.state.lock().skip_sync = skip;
    }

    /// Blocks the next write that contains `bytes`, until the returned sender is dropped.
    #[must_use]
    pub fn block_write_of(&self, bytes: &'static [u8]) -> mpsc::Sender<()> {
        let (block, released) = mpsc::channel();
        self.state.lock().blocked = Some((bytes, released));
        block
    }

    /// Names and sizes of all files.
    #[must_use]
    pub fn files(&self) -> Vec<(PathBuf, usize)> {
        self.state.lock().files.iter().map(|(p, c)| (p.clone(), c.live.len())).collect()
    }

    /// The bytes of a file.
    ///
    /// # Errors
    /// If the file does not exist.
    pub fn contents(&self, path: &Path) -> Result<Vec<u8>> {
        Ok(self.state.lock().contents(path)?.live.clone())
    }

    /// Replaces all in-memory files, as if another disk had been mounted. Their directories must exist on the real file
    /// system.
    ///
    /// # Errors
    /// If the empty counterparts in the real directory cannot be removed or created.
    pub fn replace_files(&self, files: &BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
        let mut state = self.state.lock();
        std::mem::take(&mut state.files).into_keys().try_for_each(fs::remove_file)?;
        for (path, bytes) in files {
            fs::write(path, [])?;
            let contents =
                Contents { live: bytes.clone(), synced: bytes.clone(), dirty: Vec::new() };
            state.files.insert(path.clone(), contents);
        }
        Ok(())
    }

    /// Replaces a file's bytes, as a broken disk might.
    ///
    /// # Errors
    /// If the file does not exist.
    pub fn damage(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let mut state = self.state.lock();
        let contents = state.contents(path)?;
        contents.live = bytes.to_vec();
        contents.synced = bytes.to_vec();
        contents.dirty.clear();
        Ok(())
    }
}

/// An open file.
#[derive(Debug)]
pub struct FaultyHandle {
    path: PathBuf,
    generation: u64,
    state: Arc<Mutex<DiskState>>,
}

impl Handle for FaultyHandle {
    fn truncate(&self, offset: usize) -> Result<()> {
        let mut state = self.state.lock();
        state.step(self.generation)?;
        let contents = state.contents(&self.path)?;
        let length = contents.live.len();
        contents.live.resize(offset, 0);
        contents.dirty.push(offset.min(length)..offset.max(length));
        Ok(())
    }

    fn file_size(&self) -> Result<usize> {
        Ok(self.state.lock().contents(&self.path)?.live.len())
    }

    fn sync(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.step(self.generation)?;
        if let Some(errno) = state.fail_syncs {
            // As in Linux, unwritten data counts as written after a failed sync.
            state.contents(&self.path)?.dirty.clear();
            return Err(failure(errno));
        }
        if !state.skip_sync {
            state.contents(&self.path)?.sync();
        }
        Ok(())
    }
}

/// A position in a file.
#[derive(Debug)]
pub struct Cursor {
    handle: Arc<FaultyHandle>,
    offset: usize,
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> Result<u64> {
        let (base, by) = match to {
            SeekFrom::Start(n) => (n, 0),
            SeekFrom::End(n) => (self.handle.file_size()? as u64, n),
            SeekFrom::Current(n) => (self.offset as u64, n),
        };
        let offset = base.checked_add_signed(by);
        let offset = offset.ok_or_else(|| Error::other("seek before the file's start"))?;
        self.offset = usize::try_from(offset).map_err(Error::other)?;
        Ok(offset)
    }
}

impl Read for Cursor {
    fn read(&mut self, buf: &mut [u8]) -> Result<usize> {
        let mut state = self.handle.state.lock();
        let live = &state.contents(&self.handle.path)?.live;
        let from = self.offset.min(live.len());
        let n = buf.len().min(live.len() - from);
        buf[..n].copy_from_slice(&live[from..from + n]);
        self.offset += n;
        Ok(n)
    }
}

impl Write for Cursor {
    fn write(&mut self, buf: &[u8]) -> Result<usize> {
        let mut state = self.handle.state.lock();
        let contains = |bytes: &[u8]| buf.windows(bytes.len()).any(|part| part == bytes);
        if let Some((_, released)) = state.blocked.take_if(|(bytes, _)| contains(bytes)) {
            let _ = MutexGuard::unlocked(&mut state, || released.recv());
        }
        let stopped = state.step(self.handle.generation);
        if state.generation != self.handle.generation {
            return stopped.map(|()| 0);
        }
        if let Some(errno) = state.fail_writes {
            return Err(failure(errno));
        }
        let length = state.contents(&self.handle.path)?.live.len();
        let grows = (self.offset + buf.len()).saturating_sub(length);
        let free = state.capacity.map_or(u64::MAX, |c| c.saturating_sub(state.used_bytes()));
        let cut = grows.saturating_sub(usize::try_from(free).unwrap_or(usize::MAX));
        let n = buf.len() - cut;
        if n == 0 && !buf.is_empty() {
            return Err(failure(ENOSPC));
        }
        // A write during the power cut may be on disk in part.
        let contents = state.contents(&self.handle.path)?;
        let end = self.offset + n;
        if contents.live.len() < end {
            contents.live.resize(end, 0);
        }
        contents.live[self.offset..end].copy_from_slice(&buf[..n]);
        contents.dirty.push(self.offset..end);
        stopped?;
        self.offset = end;
        Ok(n)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.handle.truncate(offset)?;
        self.offset = offset;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        let mut state = self.handle.state.lock();
        state.step(self.handle.generation)?;
        let free = state.capacity.map_or(u64::MAX, |c| c.saturating_sub(state.used_bytes()));
        let contents = state.contents(&self.handle.path)?;
        let length = contents.live.len();
        let end = (offset + size).max(length);
        if (end - length) as u64 > free {
            return Err(failure(ENOSPC));
        }
        contents.live.resize(end, 0);
        contents.dirty.push(length..end);
        Ok(())
    }
}

impl FileSystem for FaultyFs {
    type Handle = FaultyHandle;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<FaultyHandle> {
        let path = path.as_ref().to_owned();
        let mut state = self.state.lock();
        let generation = state.generation;
        state.step(generation)?;
        if let Some(errno) = state.fail_writes {
            return Err(failure(errno));
        }
        fs::OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        state.files.entry(path.clone()).or_default();
        Ok(FaultyHandle { path, generation, state: self.state.clone() })
    }

    fn open<P: AsRef<Path>>(&self, path: P, _: Permission) -> Result<FaultyHandle> {
        let path = path.as_ref().to_owned();
        let mut state = self.state.lock();
        state.contents(&path)?;
        let generation = state.generation;
        drop(state);
        Ok(FaultyHandle { path, generation, state: self.state.clone() })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        let mut state = self.state.lock();
        let generation = state.generation;
        state.step(generation)?;
        state.files.remove(path.as_ref());
        fs::remove_file(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        let mut state = self.state.lock();
        let generation = state.generation;
        state.step(generation)?;
        if let Some(contents) = state.files.remove(from.as_ref()) {
            state.files.insert(to.as_ref().to_owned(), contents);
        }
        fs::rename(from, to)
    }

    fn new_reader(&self, handle: Arc<FaultyHandle>) -> Result<Cursor> {
        Ok(Cursor { handle, offset: 0 })
    }

    fn new_writer(&self, handle: Arc<FaultyHandle>) -> Result<Cursor> {
        Ok(Cursor { handle, offset: 0 })
    }
}
