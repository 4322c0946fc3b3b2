#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::collection::btree_map;
use proptest::prelude::*;
use tidegate_influxql::FieldType;

use super::*;

fn parse(line: &str) -> Result<Line<'_>, &'static str> {
    parse_line(line.as_bytes(), Precision::NANOSECONDS)
}

fn lines(text: &str) -> Vec<(usize, &str)> {
    Lines::new(text.as_bytes()).map(|(number, line)| (number, str::from_utf8(line).unwrap())).collect()
}

#[test]
fn values_become_json() {
    for (written, field_type, json) in [
        ("21.50", FieldType::Float, "21.50"),
        ("-.5", FieldType::Float, "-0.5"),
        ("007.", FieldType::Float, "7.0"),
        ("1E+300", FieldType::Float, "1e300"),
        ("-9223372036854775808i", FieldType::Integer, "-9223372036854775808"),
        ("-007i", FieldType::Integer, "-7"),
        ("-0i", FieldType::Integer, "0"),
        ("18446744073709551615u", FieldType::Unsigned, "18446744073709551615"),
        ("T", FieldType::Boolean, "true"),
        ("False", FieldType::Boolean, "false"),
        (r#""a\"b\\c\n, d=""#, FieldType::String, r#"a"b\c\n, d="#),
    ] {
        let expected = Field { key: "f".into(), field_type, value: json.into() };
        assert_eq!(parse(&format!("m f=0,f={written}")).unwrap().fields, [expected]);
    }
}

#[test]
fn bad_lines_name_their_fault() {
    let list = |count: usize| (0..count).map(|index| format!("k{index}=1")).collect::<Vec<_>>().join(",");
    for (line, reason) in [
        (",a=b f=1", "missing measurement"),
        ("m", "missing fields"),
        ("m,a f=1", "missing tag value"),
        ("m,a= f=1", "missing tag value"),
        ("m,=b f=1", "missing tag key"),
        ("m,a=b=c f=1", "invalid tag format"),
        ("m,a=1,a=2 f=1", "duplicate tags"),
        ("m f", "invalid field format"),
        ("m f=21,5", "invalid field format"),
        ("m f=", "missing field value"),
        ("m f=1,", "missing field key"),
        ("m f=on", "invalid boolean"),
        ("m f=NaN", "invalid number"),
        ("m f=-inf", "invalid number"),
        ("m f=1e999", "invalid number"),
        ("m f=1.5i", "invalid number"),
        ("m f=-1u", "invalid number"),
        ("m f=9223372036854775808i", "invalid number"),
        ("m f=\"a", "unbalanced quotes"),
        ("m f=\"a\"1", "unbalanced quotes"),
        ("m f=1 1\rm f=2 2", "a line must end with a line feed"),
        ("m f=\"a\rb\" x", "bad timestamp"),
        ("m f=1 1.5", "bad timestamp"),
        ("m f=1 9223372036854775807", "time outside range"),
        (&format!("m,{} f=1", list(101)), "the line has more than 100 tags"),
        (&format!("m {}", list(1001)), "the line has more than 1000 fields"),
        (&format!("m f=\"{}\"", "a".repeat(128 << 10)), "the line is longer"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.starts_with(reason), "{line}: {error}");
    }
    assert_eq!(parse_line(b"\xb0C f=1", Precision::NANOSECONDS), Err("the line is not UTF-8"));
}

#[test]
fn only_a_string_field_continues_a_line() {
    let text = "\u{feff}# a=\"\r\n\r\nm,t=\" f=1\r\nm bad,f=\"a\nm f=2\" 5\n m f=\"open\nm f=3";
    assert_eq!(lines(text), [(3, "m,t=\" f=1"), (4, "m bad,f=\"a\nm f=2\" 5"), (6, "m f=\"open"), (7, "m f=3")]);
    assert_eq!(lines("m s=\"a\nm f=1\nm s=\"b\""), [(1, "m s=\"a"), (2, "m f=1"), (3, "m s=\"b\"")]);
    assert_eq!(line_length(b"m f=\"a\nb"), None);
    assert_eq!(line_length(b"m f=\"a\nb\"\nm"), Some(9));
}

const NAME: &str = "[a-c°][a-c,= \"'#]{0,5}";

proptest! {
    #[test]
    fn a_written_point_is_read_back(
        measurement in NAME,
        tags in btree_map(NAME, NAME, 0..4),
        text in "[a\"\\\\\n ,=é]{0,8}",
        float in proptest::num::f64::NORMAL,
        integer: i64,
        time_ns in -(1_i64 << 62)..1 << 62,
    ) {
        let tags = Vec::from_iter(tags);
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        let written = format!("{} s=\"{quoted}\",i={integer}i,f={float} {time_ns}", series_key(&measurement, &tags));
        let twice = format!("{written}\n{written}\n");
        prop_assert_eq!(lines(&twice).iter().map(|(_, line)| *line).collect::<Vec<_>>(), [&written, &written]);
        let line = parse(&written).unwrap();
        prop_assert_eq!(line.measurement, measurement);
        prop_assert_eq!(Vec::from_iter(line.tags.into_iter().map(|(key, value)| (key.into_owned(), value.into_owned()))), tags);
        prop_assert_eq!(line.fields[0].value.parse(), Ok(float));
        prop_assert_eq!(line.fields[1].value.parse(), Ok(integer));
        prop_assert_eq!(&line.fields[2].value, &text);
        prop_assert_eq!(line.time_ns, Some(time_ns));
    }

    #[test]
    fn every_accepted_number_is_json(text in "(m f=[-0-2.eiu+]{1,5}[,= \"\\\\é]?\n){20}") {
        for line in lines(&text).into_iter().filter_map(|(_, line)| parse(line).ok()) {
            prop_assert!(serde_json::from_str::<f64>(&line.fields[0].value).is_ok(), "{line:?}");
        }
    }
}
