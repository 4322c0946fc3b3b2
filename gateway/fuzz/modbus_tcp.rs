//! Checks that only a whole Modbus TCP frame that fits the request counts as its answer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| modbus_client::fuzzing::check_tcp(data));
