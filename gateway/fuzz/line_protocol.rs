//! Checks that line protocol never panics, and that the series and numbers of an accepted line can be read again.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, unused_imports, reason = "the fuzz target uses only part of the module")]
#[path = "../crates/influx/src/line_protocol/mod.rs"]
mod line_protocol;

use line_protocol::{Lines, Precision, line_length, parse_line, series_key};

fuzz_target!(|text: &[u8]| {
    assert!(line_length(text).is_none_or(|length| text[length] == b'\n'));
    for line in Lines::new(text).filter_map(|(_, line)| parse_line(line, Precision::NANOSECONDS).ok()) {
        let written = format!("{} f=1", series_key(&line.measurement, &line.tags));
        let reparsed = parse_line(written.as_bytes(), Precision::NANOSECONDS).expect("a series key is valid");
        assert_eq!((reparsed.measurement, reparsed.tags), (line.measurement, line.tags));
        for field in line.fields.iter().filter(|field| field.field_type.is_numeric()) {
            assert!(field.value.parse::<f64>().is_ok_and(f64::is_finite), "{field:?}");
        }
    }
});
