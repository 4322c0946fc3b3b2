//! Rows of SmartREST read the same after they were written anew.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../src/cumulocity/mqtt/smartrest/csv.rs"]
mod csv;

fuzz_target!(|payload: &[u8]| {
    for row in csv::rows(payload).filter(|row| row.error.is_none()) {
        let written = csv::write_row("1", &row.fields);
        let mut again = csv::rows(written.as_bytes());
        let read = again.next().expect("the row is not empty");
        assert_eq!((read.error, &read.fields[1..]), (None, &row.fields[..]), "{written:?}");
        assert_eq!(again.next(), None, "{written:?}");
    }
});
