//! Checks the decoders of the driver `opcua`, and whole sessions in which one response is damaged.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| opcua::fuzz(data));
