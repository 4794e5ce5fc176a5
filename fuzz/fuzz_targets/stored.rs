//! See `everspan_tests::fuzz::stored_bytes`.

#![no_main]

libfuzzer_sys::fuzz_target!(|raw: &[u8]| everspan_tests::fuzz::stored_bytes(raw));
