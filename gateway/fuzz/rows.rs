//! Checks that SmartREST rows survive a round trip through the CSV writer and parser.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "the fuzz target uses only part of the module")]
#[path = "../crates/cumulocity/src/mqtt/smartrest/csv.rs"]
mod csv;

fuzz_target!(|payload: &[u8]| {
    for row in csv::rows(payload).filter(|row| row.error.is_none()) {
        let written = csv::write_row("1", &row.fields);
        let mut reparsed_rows = csv::rows(written.as_bytes());
        let reparsed = reparsed_rows.next().expect("the row is not empty");
        assert_eq!((reparsed.error, &reparsed.fields[1..]), (None, &row.fields[..]), "{written:?}");
        assert_eq!(reparsed_rows.next(), None, "{written:?}");
    }
});
