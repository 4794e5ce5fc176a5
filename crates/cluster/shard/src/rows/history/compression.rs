//! Plain and compressed history rows. [`super::sealed`] and [`super::chained`] have the other forms.
//!
//! | first byte | rest |
//! |---|---|
//! | `0x0a` | the rest of an encoded `History` |
//! | `0x02` | one Zstandard frame that names its content's size and contains such a `History` |
//!
//! No protobuf message begins with `0x02`, so no reader mistakes one form for the other.
//!
//! A backup receives these records uncompressed, and a restore compresses them again. The other forms stay as they are.

use std::cell::RefCell;

use bytes::Bytes;
use everspan_types::Result;
use zstd::zstd_safe::{self, CCtx, DCtx};

use super::{EVENT_TAG, decode_error};

/// The first byte of a compressed row.
const COMPRESSED: u8 = 2;
/// Smallest history row that is compressed, in bytes. Smaller ones gain too little for the time.
const PLAIN_BYTES_MIN: usize = 2 << 10;
/// Largest history row that is compressed, in bytes. It bounds what a damaged row can allocate, so it must never
/// shrink.
const PLAIN_BYTES_MAX: usize = 16 << 20;
/// A row stays uncompressed unless compression saves at least its size divided by this.
const GAIN_MIN: usize = 8;
/// The Zstandard level. On English text, level 3 saves 4 % more, and takes a quarter more time.
pub(super) const LEVEL: i32 = 1;

thread_local! {
    // Created at their first use. They grow to about 600 kB and 100 kB, whatever the size of the rows.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// True if a history row is uncompressed, and its size is in the range for which compression is tried.
pub(crate) fn is_worth_compressing(row: &[u8]) -> bool {
    (PLAIN_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&row.len()) && row[0] == EVENT_TAG
}

/// The compressed form of a row. `None` if it should stay as it is, such as a row of encrypted payloads.
pub(crate) fn compress(row: &[u8]) -> Option<Bytes> {
    if !is_worth_compressing(row) {
        return None;
    }
    Some([&[COMPRESSED][..], &frame(row)?].concat().into())
}

/// Compresses a history row into one Zstandard frame. `None` if that saves too little.
pub(super) fn frame(row: &[u8]) -> Option<Vec<u8>> {
    let mut frame = Vec::with_capacity(row.len() - row.len() / GAIN_MIN - 1);
    COMPRESSOR.with_borrow_mut(|zstd| zstd.compress(&mut frame, row, LEVEL)).ok()?;
    Some(frame)
}

/// Decompresses a row to its encoded `History`. A plain row is returned unchanged.
///
/// # Errors
/// If a compressed row is damaged.
pub(super) fn plain(row: &Bytes) -> Result<Bytes> {
    let Some((&COMPRESSED, frame)) = row.split_first() else { return Ok(row.clone()) };
    decompress(frame, &[], PLAIN_BYTES_MAX)
}

/// Decompresses a Zstandard frame with the dictionary `prefix`, which is empty or an encoded `History`.
pub(super) fn decompress(frame: &[u8], prefix: &[u8], bytes_max: usize) -> Result<Bytes> {
    let mut plain = Vec::with_capacity(content_size(frame, bytes_max)?);
    // Zstandard checks that the content has the size that the frame names.
    let read = |zstd: &mut DCtx<'_>| zstd.decompress_using_dict(&mut plain, frame, prefix);
    DECOMPRESSOR.with_borrow_mut(read).map_err(|code| {
        decode_error(&format!("a compressed record: {}", zstd_safe::get_error_name(code)))
    })?;
    Ok(plain.into())
}

/// The length of a history row after [`plain`] has decompressed it, read from its header.
///
/// # Errors
/// If the header of a compressed row is damaged.
pub(super) fn plain_len(row: &[u8]) -> Result<usize> {
    match row.split_first() {
        Some((&COMPRESSED, frame)) => content_size(frame, PLAIN_BYTES_MAX),
        _ => Ok(row.len()),
    }
}

pub(super) fn content_size(frame: &[u8], bytes_max: usize) -> Result<usize> {
    let size = zstd_safe::get_frame_content_size(frame).ok().flatten();
    size.and_then(|size| usize::try_from(size).ok())
        .filter(|size| (1..=bytes_max).contains(size))
        .ok_or_else(|| decode_error("a compressed record: its size is missing or out of range"))
}
