//! See `everspan_tests::fuzz_text::schedule`.

#![no_main]

libfuzzer_sys::fuzz_target!(|raw: &[u8]| everspan_tests::fuzz_text::schedule(raw));
