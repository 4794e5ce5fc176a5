//! Checks the structure of pages. SQLite trusts it, so damage there can hide rows without any error.
//!
//! `PRAGMA quick_check` is one long transaction, during which the write-ahead log only grows. This check takes short
//! steps between writes instead. It judges each page by its own bytes, the pointer map, and the keys of its ancestors.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    os::unix::fs::FileExt,
    time::Duration,
};

use bytes::Bytes;

use super::{
    Connections, PAGE,
    page::{INDEX_INTERIOR, INDEX_LEAF, PageLayout, TABLE_LEAF, WORD, children, number, varint},
    row_record::RowRecord,
    scrub::{BTREE, FIRST_PAGE, FREE, MAP_ENTRY, ROOT},
};

/// Most pointer maps that one step searches for pages of trees.
const STEP_MAPS: usize = 16;
/// Most pages that one step checks.
const STEP_PAGES: usize = 128;
/// SQLite allows no deeper tree.
const DEPTH_MAX: usize = 20;
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
const PAGE_BYTES: usize = PAGE as usize;
/// Pages that one pointer map describes.
const MAP_PAGES: usize = PAGE_BYTES / MAP_ENTRY;
/// Bytes of the headers of the write-ahead log, and of each of its frames.
const WAL_HEADER: u64 = 32;
const FRAME_HEADER: u64 = 24;

/// Bounds the work for a damaged length.
const RECORD_BYTES_MAX: usize = 64 << 20;
/// Pauses before further reads of an unreadable page. A rebuild would make a passing error permanent.
const REREAD_AFTER: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(200)];
/// With more unreadable pages, the whole disk has failed.
const UNREADABLE_PAGES_MAX: usize = 256;

/// Reads the committed pages. The caller keeps writers out while this exists.
pub(super) struct PageReader<'a> {
    db: &'a Connections,
    /// The offsets of the pages whose newest copy is in the write-ahead log.
    in_wal: BTreeMap<usize, u64>,
    page_count: usize,
    /// Pages that the disk cannot read. They count as zeros.
    unreadable: RefCell<BTreeSet<usize>>,
}

/// True for the error of a lost sector. Btrfs and ZFS report any damage in this way.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
}

/// Bytes that the file lacks read as zeros, as they do in SQLite.
fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    match file.read_exact_at(&mut bytes, offset) {
        Err(e) if e.kind() != io::ErrorKind::UnexpectedEof => Err(e),
        _ => Ok(bytes),
    }
}

impl<'a> PageReader<'a> {
    pub(super) fn new(db: &'a Connections) -> io::Result<Self> {
        let frames = |row: &rusqlite::Row<'_>| Ok(row.get::<_, u32>(2)?..row.get::<_, u32>(1)?);
        let uncopied = db.writer.lock().query_row("PRAGMA wal_checkpoint(NOOP)", [], frames);
        let mut in_wal = BTreeMap::new();
        for frame in uncopied.map_err(io::Error::other)? {
            let offset = WAL_HEADER + u64::from(frame) * (FRAME_HEADER + PAGE.unsigned_abs());
            let page = number(&read_at(&db.wal, offset, WORD)?, 0, WORD).unwrap_or(0);
            in_wal.insert(page, offset + FRAME_HEADER);
        }
        let mut reader = Self { db, in_wal, page_count: 1, unreadable: RefCell::default() };
        let header = reader.read(1)?;
        if number(&header, 16, 2) != Some(PAGE_BYTES) {
            return Err(io::Error::other("the size of the pages has changed"));
        }
        reader.page_count = number(&header, 28, WORD).unwrap_or(0);
        Ok(reader)
    }

    /// A page outside the database has only zeros.
    pub(super) fn read(&self, page: usize) -> io::Result<Vec<u8>> {
        self.read_part(page, 0, PAGE_BYTES)
    }

    fn read_part(&self, page: usize, at: usize, length: usize) -> io::Result<Vec<u8>> {
        match self.in_wal.get(&page) {
            _ if page == 0 || page > self.page_count => Ok(vec![0; length]),
            Some(offset) => read_at(&self.db.wal, offset + at as u64, length),
            None => self.read_from_file(page, at, length),
        }
    }

    fn read_from_file(&self, page: usize, at: usize, length: usize) -> io::Result<Vec<u8>> {
        let (mut unreadable, mut pauses) = (self.unreadable.borrow_mut(), REREAD_AFTER.into_iter());
        while !unreadable.contains(&page) {
            match read_at(&self.db.file, ((page - 1) * PAGE_BYTES + at) as u64, length) {
                Err(e) if is_unreadable(&e) && unreadable.len() < UNREADABLE_PAGES_MAX => {}
                read => return read,
            }
            if let Some(pause) = pauses.next() {
                std::thread::sleep(pause);
                continue;
            }
            // If the first page fails too, so does the whole disk.
            read_at(&self.db.file, 0, PAGE_BYTES)?;
            unreadable.insert(page);
        }
        Ok(vec![0; length])
    }

    /// Reads the row whose length is at `start`.
    pub(super) fn row(&self, page: &[u8], start: usize) -> io::Result<Option<RowRecord>> {
        Ok(self.payload(page, INDEX_LEAF, start)?.as_ref().and_then(RowRecord::parse))
    }

    /// The record of the cell at `start` in a leaf of this kind, with its overflow.
    pub(super) fn payload(&self, page: &[u8], kind: u8, start: usize) -> io::Result<Option<Bytes>> {
        let (mut layout, mut at) = (PageLayout::default(), start);
        let length = varint(page, &mut at).filter(|length| *length <= RECORD_BYTES_MAX);
        let Some((length, _)) = length.zip(layout.read_cell(page, kind, start)) else {
            return Ok(None);
        };
        if kind == TABLE_LEAF {
            varint(page, &mut at);
        }
        let (mut next, elsewhere) = layout.overflows.pop().unwrap_or_default();
        let mut payload = page.get(at..at + length - elsewhere).unwrap_or_default().to_vec();
        while next != 0 && payload.len() < length {
            let overflow = self.read(next)?;
            payload.extend_from_slice(&overflow[WORD..]);
            next = number(&overflow, 0, WORD).unwrap_or(0);
        }
        payload.truncate(length);
        Ok(Some(payload.into()))
    }

    /// The pages of a tree by the pointer map, without the root. Parents come before their children.
    pub(super) fn below(&self, root: usize) -> io::Result<Vec<usize>> {
        let mut children = BTreeMap::<_, Vec<_>>::new();
        for page in FIRST_PAGE..=self.page_count {
            if let (BTREE, parent) = self.map_entry(page)? {
                children.entry(parent).or_default().push(page);
            }
        }
        let (mut pages, mut done) = (children.remove(&root).unwrap_or_default(), 0);
        while let Some(page) = pages.get(done) {
            pages.extend(children.remove(page).unwrap_or_default());
            done += 1;
        }
        Ok(pages)
    }

    /// The pointer map that describes a page, and the number of its entry there.
    fn place_in_map(&self, page: usize) -> Option<(usize, usize)> {
        let after_map = page.saturating_sub(2) % (MAP_PAGES + 1);
        (after_map > 0 && page <= self.page_count).then(|| (page - after_map, after_map - 1))
    }

    /// The pages of trees in a range, backwards. It reads each pointer map once.
    fn tree_pages(&self, pages: std::ops::Range<usize>) -> impl Iterator<Item = io::Result<usize>> {
        let mut cached = (0, Vec::new());
        pages.rev().filter_map(move |page| {
            let (map, at) = self.place_in_map(page)?;
            if cached.0 != map {
                match self.read(map) {
                    Ok(bytes) => cached = (map, bytes),
                    Err(error) => return Some(Err(error)),
                }
            }
            matches!(cached.1[at * MAP_ENTRY], ROOT | BTREE).then_some(Ok(page))
        })
    }

    /// The kind and the parent of a page. Zeros for a pointer map, and outside the database.
    fn map_entry(&self, page: usize) -> io::Result<(u8, usize)> {
        let Some((map, at)) = self.place_in_map(page) else { return Ok((0, 0)) };
        let entry = self.read_part(map, at * MAP_ENTRY, MAP_ENTRY)?;
        Ok((entry[0], number(&entry, 1, WORD).unwrap_or(0)))
    }

    /// True if a page has another place than below `parent`. A damaged pointer map alone does not show that.
    pub(super) fn belongs_elsewhere(&self, page: usize, parent: usize) -> io::Result<bool> {
        Ok(match self.map_entry(page)? {
            (ROOT | FREE, 0) => true,
            (BTREE, other) if other != parent => children(&self.read(other)?).contains(&page),
            _ => false,
        })
    }

    /// Checks some pages before `end`. Returns a damaged one, and the next step's end. It runs backwards, like a scrub.
    pub(super) fn check(&self, end: Option<usize>) -> io::Result<(Option<usize>, Option<usize>)> {
        if end.is_none()
            && let Some(trunk) = self.damaged_free_list()?
        {
            return Ok((Some(trunk), None));
        }
        let end = end.unwrap_or(usize::MAX).min(self.page_count + 1);
        let start = end.saturating_sub(STEP_MAPS * MAP_PAGES).max(FIRST_PAGE);
        for (checked, page) in self.tree_pages(start..end).enumerate() {
            let page = page?;
            if checked == STEP_PAGES {
                return Ok((None, Some(page + 1)));
            }
            if !self.is_sound(page)? {
                return Ok((Some(page), None));
            }
        }
        Ok((None, (start > FIRST_PAGE).then_some(start)))
    }

    /// A page that the free list names twice, or although it is in use. SQLite would write over its rows.
    fn damaged_free_list(&self) -> io::Result<Option<usize>> {
        let word = |bytes: &[u8], index: usize| number(bytes, index * WORD, WORD).unwrap_or(0);
        // The list is in no order. So collect its pages by their pointer maps, and read each map once.
        let mut listed = BTreeMap::<usize, [u64; MAP_PAGES.div_ceil(64)]>::new();
        let mut trunk = word(&self.read(1)?, 8);
        while trunk != 0 {
            let bytes = self.read(trunk)?;
            let leaves = (2..).take(word(&bytes, 1)).map(|index| word(&bytes, index));
            for page in [trunk].into_iter().chain(leaves) {
                let Some((map, at)) = self.place_in_map(page) else { return Ok(Some(trunk)) };
                let bits = &mut listed.entry(map).or_default()[at / 64];
                if *bits >> (at % 64) & 1 == 1 {
                    return Ok(Some(trunk));
                }
                *bits |= 1 << (at % 64);
            }
            trunk = word(&bytes, 0);
        }
        for (map, bits) in listed {
            for (at, entry) in self.read(map)?.as_chunks::<MAP_ENTRY>().0.iter().enumerate() {
                if bits[at / 64] >> (at % 64) & 1 == 1 && *entry != [FREE, 0, 0, 0, 0] {
                    return Ok(Some(map + 1 + at));
                }
            }
        }
        Ok(None)
    }

    fn is_sound(&self, page: usize) -> io::Result<bool> {
        let bytes = self.read(page)?;
        let mut children = children(&bytes);
        children.sort_unstable();
        for child in &children {
            if self.map_entry(*child)? != (BTREE, page) {
                return Ok(false);
            }
        }
        Ok(PageLayout::of(&bytes).is_some()
            && children.is_sorted_by(|a, b| a < b)
            && self.is_in_order(page, &bytes)?)
    }

    /// False if a search would miss a page's rows, as after a write to the wrong place.
    fn is_in_order(&self, mut page: usize, bytes: &[u8]) -> io::Result<bool> {
        let cells = 0..number(bytes, 3, 2).unwrap_or(0);
        let keys = cells.filter_map(|cell| self.key(bytes, cell).transpose());
        let keys = keys.collect::<io::Result<Vec<_>>>()?;
        let (mut before, mut after) = (None, None);
        for _ in 0..DEPTH_MAX {
            if keys.is_empty() || (before.is_some() && after.is_some()) {
                break;
            }
            let (BTREE, parent) = self.map_entry(page)? else { break };
            let above = self.read(parent)?;
            let Some(cell) = children(&above).iter().position(|child| *child == page) else {
                return Ok(false);
            };
            if before.is_none() && cell > 0 {
                before = self.key(&above, cell - 1)?;
            }
            if after.is_none() {
                after = self.key(&above, cell)?;
            }
            page = parent;
        }
        Ok(before.iter().chain(&keys).chain(&after).is_sorted_by(|a, b| a < b))
    }

    /// The key in a cell, if it is an intact one of the table `rows`. Reads report damaged keys.
    fn key(&self, page: &[u8], cell: usize) -> io::Result<Option<Bytes>> {
        let child_bytes = match page[0] {
            _ if Some(cell) >= number(page, 3, 2) => return Ok(None),
            INDEX_INTERIOR => WORD,
            INDEX_LEAF => 0,
            _ => return Ok(None),
        };
        let Some(start) = number(page, 8 + child_bytes + 2 * cell, 2) else { return Ok(None) };
        let row = self.row(page, start + child_bytes)?;
        Ok(row.filter(RowRecord::has_intact_key).map(|row| row.key))
    }
}
