//! Compression, checksums and keys.

use std::{fs, path::PathBuf};

use bytes::Bytes;
use everspan_base::golden::{RecordKind, Rows};
use everspan_objects::{OBJECT_BYTES_MAX, ObjectStore, StoreError, StoreOptions, new_key_line};
use proptest::prelude::*;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::invalid;

/// The bytes 0 to 31.
const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
/// "a body" as object `a` with [`KEY`]. Another implementation made it from the description in envelope.rs.
const ENCRYPTED_V1: &str = "4556534f010100000006000161c0c3b9d7a41e35f66465666768696a6b6c6d6e6f707172737475767778\
    797a7b4a5229e01e142c9f470b0e6e7bce5ebe56aeb26bb2a6b7611fc405fe0106ea08bb111f";

struct Fixture {
    dir: TempDir,
    runtime: Runtime,
}

impl Fixture {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { dir: tempfile::tempdir().unwrap(), runtime }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn open(
        &self,
        keys: Option<&str>,
        allows_unencrypted: bool,
    ) -> Result<ObjectStore, StoreError> {
        let key_file = keys.map(|keys| {
            fs::write(self.path("keys"), keys).unwrap();
            self.path("keys")
        });
        let options = StoreOptions { key_file, allows_unencrypted, ..Default::default() };
        ObjectStore::open(self.dir.path().to_str().unwrap(), &options)
    }

    /// Writes object `a`, and returns its stored bytes.
    fn seal(&self, store: &ObjectStore, body: &[u8]) -> Vec<u8> {
        let size = self.runtime.block_on(store.put("a", Bytes::copy_from_slice(body))).unwrap();
        let stored = fs::read(self.path("a")).unwrap();
        assert_eq!(size, stored.len() as u64);
        stored
    }

    /// Reads these stored bytes as object `a`.
    fn unseal(&self, store: &ObjectStore, stored: &[u8]) -> Result<Bytes, StoreError> {
        fs::write(self.path("a"), stored).unwrap();
        self.runtime.block_on(store.get("a"))
    }
}

fn is_damaged(result: Result<Bytes, StoreError>) -> bool {
    matches!(result, Err(StoreError::Damaged { name, .. }) if name == "a")
}

/// Changes a byte, and corrects the checksum.
fn forge(stored: &[u8], at: usize, mask: u8) -> Vec<u8> {
    let mut forged = stored[..stored.len() - 4].to_vec();
    forged[at] ^= mask;
    forged.extend(crc32fast::hash(&forged).to_be_bytes());
    forged
}

#[test]
fn golden_stored_object_encoding_is_unchanged() {
    let fixture = Fixture::new();
    let store = fixture.open(None, false).unwrap();
    let rows = vec![(b"a".to_vec(), fixture.seal(&store, b"a body"))];
    let kind = RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "object", version: 1 };
    kind.check(&Bytes::from("a body"), &rows, |rows: &Rows| fixture.unseal(&store, &rows[0].1));
    // The salt is random, so an encrypted object can only be read.
    let byte = |at| u8::from_str_radix(&ENCRYPTED_V1[at..at + 2], 16).unwrap();
    let stored: Vec<u8> = (0..ENCRYPTED_V1.len()).step_by(2).map(byte).collect();
    assert_eq!(
        fixture.unseal(&fixture.open(Some(KEY), false).unwrap(), &stored).unwrap(),
        "a body"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..Default::default() })]

    #[test]
    fn any_changed_byte_or_truncation_of_object_is_detected(
        body in prop::collection::vec(0_u8..4, 0..300), mask in 1_u8.., has_key: bool,
    ) {
        let fixture = Fixture::new();
        let store = fixture.open(has_key.then_some(KEY), false).unwrap();
        let stored = fixture.seal(&store, &body);
        prop_assert_eq!(&fixture.unseal(&store, &stored).unwrap()[..], &body[..]);
        prop_assert!(is_damaged(fixture.unseal(&store, &[&stored[..], &[mask]].concat())));
        for at in 0..stored.len() {
            let mut changed = stored.clone();
            changed[at] ^= mask;
            prop_assert!(is_damaged(fixture.unseal(&store, &changed)), "changed at {at}");
            prop_assert!(is_damaged(fixture.unseal(&store, &stored[..at])), "cut at {at}");
        }
        // With a key, a corrected checksum does not hide a change. Without one, nothing panics.
        for at in 0..stored.len() - 4 {
            prop_assert!(fixture.unseal(&store, &forge(&stored, at, mask)).is_err() || !has_key);
        }
    }
}

#[test]
fn renamed_object_is_damaged_and_newer_format_is_reported_separately() {
    let fixture = Fixture::new();
    for keys in [None, Some(KEY)] {
        let store = fixture.open(keys, false).unwrap();
        let stored = fixture.seal(&store, b"1");
        fs::write(fixture.path("b"), &stored).unwrap();
        let error = fixture.runtime.block_on(store.get("b")).unwrap_err();
        assert_eq!(error.to_string(), "object b is damaged: it was written as a");
        assert!(invalid(fixture.unseal(&store, &forge(&stored, 4, 3))).contains("newer release"));
    }
}

#[test]
fn encryption_keys_rotate_without_restart_and_missing_key_is_named() {
    let (fixture, old, new) = (Fixture::new(), new_key_line().unwrap(), new_key_line().unwrap());
    let id = |line: &str| line.rsplit(' ').next().unwrap().to_owned();
    let store = fixture.open(Some(&old), false).unwrap();
    let first = fixture.seal(&store, b"readable");
    assert!(!first.windows(8).any(|bytes| bytes == b"readable"));
    assert_ne!(first, fixture.seal(&store, b"readable"));
    fs::write(fixture.path("keys"), format!("# keys\r\n{new}\r\n\r\n{old}\r\n")).unwrap();
    let second = fixture.seal(&store, b"2");
    assert_eq!(fixture.unseal(&store, &first).unwrap(), "readable");
    fs::write(fixture.path("keys"), &new).unwrap();
    assert_eq!(fixture.unseal(&store, &second).unwrap(), "2");
    assert_eq!(
        invalid(fixture.unseal(&store, &first)),
        format!(
            "object a is encrypted with key {}, but the key file has only {}",
            id(&old),
            id(&new)
        )
    );
    let without = fixture.open(None, false).unwrap();
    assert!(invalid(fixture.unseal(&without, &first)).contains("--key-file"));
    // A lost key file never leads to objects without encryption.
    fs::write(fixture.path("keys"), "").unwrap();
    assert!(invalid(fixture.runtime.block_on(store.put("a", Bytes::new()))).contains("has no key"));
    let message = invalid(fixture.open(Some(&format!("{KEY}\naGlkZGVu")), false));
    assert!(message.contains("line 2 is not 32 bytes") && !message.contains("aGlk"), "{message}");
}

#[test]
fn encrypted_store_reads_unencrypted_object_only_if_allowed() {
    let fixture = Fixture::new();
    let stored = fixture.seal(&fixture.open(None, false).unwrap(), b"1");
    let strict = fixture.open(Some(KEY), false).unwrap();
    assert!(invalid(fixture.unseal(&strict, &stored)).contains("backup.allow_unencrypted"));
    let lenient = fixture.open(Some(KEY), true).unwrap();
    assert_eq!(fixture.unseal(&lenient, &stored).unwrap(), "1");
    assert_eq!(fixture.unseal(&strict, &fixture.seal(&lenient, b"2")).unwrap(), "2");
}

#[test]
fn object_bodies_are_compressed_and_oversized_ones_are_rejected() {
    let fixture = Fixture::new();
    let store = fixture.open(Some(KEY), false).unwrap();
    assert!(fixture.seal(&store, &vec![7; 1 << 20]).len() < 1_000);
    invalid(fixture.runtime.block_on(store.put("a", vec![0; OBJECT_BYTES_MAX + 1].into())));
    fs::File::create(fixture.path("a")).unwrap().set_len(1 << 30).unwrap();
    assert!(is_damaged(fixture.runtime.block_on(store.get("a"))));
}
