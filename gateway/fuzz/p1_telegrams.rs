//! Checks the framing and decoding of P1 telegrams. `plugins/p1/telegrams` has seeds.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| p1::fuzz(data));
