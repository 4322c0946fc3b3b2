//! Checks that any series of Sparkplug messages gives valid results within the gateway's limits.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sparkplug::testing::fuzz(data));
