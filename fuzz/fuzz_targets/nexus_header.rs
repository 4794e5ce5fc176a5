//! See `everspan_tests::fuzz_text::nexus_header`.

#![no_main]

libfuzzer_sys::fuzz_target!(|raw: &[u8]| everspan_tests::fuzz_text::nexus_header(raw));
