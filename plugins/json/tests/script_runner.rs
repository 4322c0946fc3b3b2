//! LoRaWAN codecs read their data by the rules of `json`, which the script runner has again in JavaScript. The test vectors
//! compare the rules, and this test compares the lists that are too long for them.
#![allow(clippy::unwrap_used, reason = "tests")]

/// Returns the words in the strings of a constant's declaration, in Rust or in JavaScript.
fn words<'a>(source: &'a str, constant: &str) -> Vec<&'a str> {
    let (_, rest) = source.split_once(&format!("const {constant}")).unwrap();
    let (declaration, _) = rest.split_once(";\n").unwrap();
    let strings = declaration.split('"').skip(1).step_by(2);
    strings.flat_map(str::split_whitespace).collect()
}

#[test]
fn the_lists_of_words_and_units_are_equal() {
    let values = (include_str!("../src/values.rs"), include_str!("../../script-runner/values.js"));
    let units = (include_str!("../src/unit_fields.rs"), include_str!("../../script-runner/value-objects.js"));
    let lists = [("IDENTIFIERS", values), ("DESCRIPTIONS", values), ("CODES", values), ("TIME_UNITS", units)];
    for (constant, (rust, javascript)) in lists {
        assert!(!words(rust, constant).is_empty(), "{constant}");
        assert_eq!(words(rust, constant), words(javascript, constant), "{constant}");
    }
    assert_eq!(Vec::from_iter(readings::units::common()), words(values.1, "COMMON_UNITS"));
}
