//! See `everspan_tests::fuzz_text::amounts`.

#![no_main]

libfuzzer_sys::fuzz_target!(|raw: &[u8]| everspan_tests::fuzz_text::amounts(raw));
