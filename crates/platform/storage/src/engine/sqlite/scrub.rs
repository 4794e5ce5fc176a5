//! Overwrites the unused bytes of the database's file with zeros.
//!
//! SQLite's `secure_delete` is not enough: it misses the copies that stay behind when rows move between pages, and all
//! that an earlier release deleted. `VACUUM` stops all writes, and needs room for a second database.
//!
//! No byte that SQLite reads changes here, so readers continue, and a power cut needs no journal. But the file must be
//! the whole database: the caller empties the write-ahead log, and keeps writers out.

use std::{collections::BTreeSet, fs::File, io, ops::Range, os::unix::fs::FileExt};

use super::page::{PageLayout, WORD, number};

/// Most pages of one step.
const STEP_PAGES: usize = 1024;
/// The first page that can have rows. The schema and a pointer map come before it.
pub(super) const FIRST_PAGE: usize = 3;
/// Bytes of a page's entry in a pointer map: its kind, and its parent.
pub(super) const MAP_ENTRY: usize = 5;
/// Kinds of pages in a pointer map.
pub(super) const ROOT: u8 = 1;
pub(super) const FREE: u8 = 2;
const FIRST_OVERFLOW: u8 = 3;
const LATER_OVERFLOW: u8 = 4;
pub(super) const BTREE: u8 = 5;

/// One step of a scrub.
pub(super) struct ScrubStep<'a> {
    file: &'a File,
    page_bytes: usize,
    page_count: usize,
    first_trunk: usize,
    /// Pages that were left alone, because they contradict themselves or the pointer map.
    pub(super) damaged: usize,
}

/// Reads a number whose place is within the page.
fn word(page: &[u8], at: usize) -> usize {
    number(page, at, WORD).unwrap_or(0)
}

impl<'a> ScrubStep<'a> {
    pub(super) fn new(file: &'a File) -> io::Result<Self> {
        let mut header = [0; 100];
        file.read_exact_at(&mut header, 0)?;
        let page_bytes = number(&header, 16, 2).unwrap_or(0);
        let (has_reserved_bytes, has_maps) = (header[20] > 0, word(&header, 52) > 0);
        if i64::try_from(page_bytes) != Ok(super::PAGE) || has_reserved_bytes || !has_maps {
            return Err(io::Error::other("another program has changed the layout of the pages"));
        }
        let (page_count, first_trunk) = (word(&header, 28), word(&header, 32));
        Ok(Self { file, page_bytes, page_count, first_trunk, damaged: 0 })
    }

    /// Scrubs some pages before `end`, and returns the next step's end. A scrub runs backwards, because SQLite moves
    /// the last pages forward when it shortens the file.
    pub(super) fn run(&mut self, end: Option<usize>) -> io::Result<Option<usize>> {
        let end = end.unwrap_or(usize::MAX).min(self.page_count + 1);
        let pages = end.saturating_sub(STEP_PAGES).max(FIRST_PAGE)..end;
        self.scrub_free_pages(&pages)?;
        for page in pages.clone() {
            if matches!(self.map_entry(page)?, Some((ROOT | BTREE, _))) {
                self.scrub_btree_page(page)?;
            }
        }
        Ok((pages.start > FIRST_PAGE).then_some(pages.start))
    }

    fn scrub_btree_page(&mut self, page: usize) -> io::Result<()> {
        let bytes = self.read(page)?;
        let Some(layout) = PageLayout::of(&bytes) else {
            self.damaged += 1;
            return Ok(());
        };
        self.zero(page, bytes, layout.unused)?;
        layout.overflows.into_iter().try_for_each(|chain| self.scrub_overflow(page, chain))
    }

    /// Scrubs the rest of the last page of a long row.
    fn scrub_overflow(
        &mut self,
        owner: usize,
        (mut page, mut left): (usize, usize),
    ) -> io::Result<()> {
        let capacity = self.page_bytes - WORD;
        if left.is_multiple_of(capacity) {
            return Ok(());
        }
        let mut expected = (FIRST_OVERFLOW, owner);
        while self.map_entry(page)? == Some(expected) {
            let next = word(&self.read(page)?, 0);
            match left.checked_sub(capacity) {
                Some(rest) => (expected, page, left) = ((LATER_OVERFLOW, page), next, rest),
                None if next == 0 => return self.zero_from(page, WORD + left),
                None => break,
            }
        }
        self.damaged += 1;
        Ok(())
    }

    /// A page counts as free only if the list of free pages and the pointer map agree.
    fn scrub_free_pages(&mut self, pages: &Range<usize>) -> io::Result<()> {
        let (mut trunk, mut seen) = (self.first_trunk, BTreeSet::new());
        while trunk != 0 && self.check_free(trunk)? {
            let bytes = self.read(trunk)?;
            let used = word(&bytes, WORD).saturating_add(2).saturating_mul(WORD);
            if used > self.page_bytes || !seen.insert(trunk) {
                self.damaged += 1;
                break;
            }
            for leaf in (2 * WORD..used).step_by(WORD).map(|at| word(&bytes, at)) {
                if pages.contains(&leaf) && self.check_free(leaf)? {
                    self.zero_from(leaf, 0)?;
                }
            }
            if pages.contains(&trunk) {
                self.zero_from(trunk, used)?;
            }
            trunk = word(&bytes, 0);
        }
        Ok(())
    }

    fn check_free(&mut self, page: usize) -> io::Result<bool> {
        let is_free = self.map_entry(page)? == Some((FREE, 0));
        self.damaged += usize::from(!is_free);
        Ok(is_free)
    }

    /// The kind and the parent of a page. `None` for a pointer map, and outside the database.
    fn map_entry(&self, page: usize) -> io::Result<Option<(u8, usize)>> {
        // Each map is followed by the pages that it describes.
        let after_map = page.saturating_sub(2) % (self.page_bytes / MAP_ENTRY + 1);
        if after_map == 0 || page > self.page_count {
            return Ok(None);
        }
        let mut entry = [0; MAP_ENTRY];
        let offset = self.offset(page - after_map, (after_map - 1) * MAP_ENTRY);
        self.file.read_exact_at(&mut entry, offset)?;
        Ok(Some((entry[0], word(&entry, 1))))
    }

    fn offset(&self, page: usize, at: usize) -> u64 {
        (page as u64 - 1) * self.page_bytes as u64 + at as u64
    }

    fn read(&self, page: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.page_bytes];
        self.file.read_exact_at(&mut bytes, self.offset(page, 0)).map(|()| bytes)
    }

    fn zero_from(&self, page: usize, start: usize) -> io::Result<()> {
        self.zero(page, self.read(page)?, std::iter::once(start..self.page_bytes))
    }

    fn zero(
        &self,
        page: usize,
        mut bytes: Vec<u8>,
        unused: impl IntoIterator<Item = Range<usize>>,
    ) -> io::Result<()> {
        let before = bytes.clone();
        for range in unused {
            bytes[range].fill(0);
        }
        if bytes == before { Ok(()) } else { self.file.write_all_at(&bytes, self.offset(page, 0)) }
    }
}
