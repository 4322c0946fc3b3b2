#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;
use serde_json::Value;

use super::*;

fn parse(body: &str) -> Result<JsonFields<'_>, InvalidInput> {
    JsonFields::parse(body.as_bytes(), &JsonLimits::default())
}

fn parse_error(body: &str) -> String {
    parse(body).unwrap_err().to_string()
}

fn to_one_line(raw: &str) -> String {
    let mut out = Vec::new();
    write_one_line(raw, &mut out);
    String::from_utf8(out).unwrap()
}

fn literal(text: &str) -> String {
    let mut out = Vec::new();
    write_string(text, &mut out);
    String::from_utf8(out).unwrap()
}

/// Whether Python's `str.splitlines` would split the text.
fn splits_lines(text: &str) -> bool {
    text.contains(|c: char| {
        matches!(c, '\n' | '\r' | '\x0b' | '\x0c' | '\x1c'..='\x1e' | '\u{85}' | '\u{2028}' | '\u{2029}')
    })
}

#[test]
fn syntax_error_names_its_line_and_cause() {
    for (body, line, cause) in [
        ("// pump\n{}", "line 1", "JSON does not allow comments"),
        ("\r\n\r\n# pump\r\n{}", "line 3", "JSON does not allow comments"),
        ("{\n\"a\": 1, /* ä */\n\"b\": 2}", "line 2", "JSON does not allow comments"),
        ("{\"a\": 1,\n}", "line 2", "a comma before a closing bracket"),
        ("{}\n// end", "line 2", "JSON does not allow comments"),
        ("{\"a\":1}\0", "line 1", "control character U+0000"),
        ("\x1b[0m{}", "line 1", "control character U+001B"),
        ("{\"a\":\n{\"value\":21,5}}", "line 2", "not a decimal comma"),
    ] {
        let error = parse(body).unwrap_err();
        assert!(error.is_unreadable, "{body:?}");
        assert!(error.reason.contains(line) && error.reason.contains(cause), "{body:?}: {error}");
    }
}

#[test]
fn fields_keep_order_and_raw_values() {
    let fields = parse(" {\"b\" : 1.50 , \"a\\u0062\":{ \"x\": [1, 2] },\"n\":null}\n").unwrap();
    let seen: Vec<_> = fields.iter().map(|m| (&*m.name, m.raw)).collect();
    assert_eq!(seen, [("b", "1.50"), ("ab", "{ \"x\": [1, 2] }"), ("n", "null")]);
    assert_eq!(fields.get("b"), Some("1.50"));
    assert_eq!((fields.get("n"), fields.get("z")), (None, None));
    assert!(matches!(fields.0[0].name, Cow::Borrowed(_)));
}

#[test]
fn invalid_bodies_are_rejected_with_a_position() {
    for (body, reason) in [
        ("", "must be a JSON object"),
        ("[1]", "must be a JSON object"),
        ("\"long text\"", "must be a JSON object"),
        ("{\"a\":1", "line 1 column 6"),
        ("{\"a\":1}x", "trailing characters at line 1 column 8"),
        ("{\"a\":1}{}", "trailing characters"),
        ("{\"a\":\n01}", "line 2 column 2"),
        ("{\"a\":\"\x0b\"}", "control character"),
        ("{\"a\":[{\"b\":\"\\ud800\"}]}", "unpaired surrogate"),
        ("{\"a\":{\"\\udc00\":1}}", "unpaired surrogate"),
        ("{\"a\":1,\"\\u0061\":2}", "a: occurs twice"),
    ] {
        let error = parse_error(body);
        assert!(error.contains(reason), "{body:?} gave {error:?}");
    }
    let not_utf8 = JsonFields::parse(b"{\"a\":\"\xff\"}", &JsonLimits::default()).unwrap_err();
    assert_eq!(not_utf8.to_string(), "invalid UTF-8 after byte 6");
}

#[test]
fn surrogate_pairs_and_escaped_quotes_pass() {
    parse(r#"{"a":"\ud83d\ude00","b":"\\\"]}","c":{"\"":"\\"}}"#).unwrap();
}

#[test]
fn depth_is_limited() {
    let nested = |depth: usize| format!("{{\"a\":{}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1));
    assert!(parse(&nested(64)).is_ok());
    assert_eq!(parse_error(&nested(65)), "nested deeper than 64 levels");
    assert_eq!(parse_error(&nested(100_000)), "nested deeper than 64 levels");
    let flat = format!("{{\"a\":[{}[]],\"b\":\"{}\"}}", "[],".repeat(99), "[".repeat(99));
    assert!(parse(&flat).is_ok(), "sibling brackets do not add depth");
}

#[test]
fn field_count_is_limited() {
    let wide = |count: usize| {
        let fields: Vec<_> = (0..count).map(|n| format!("\"m{n}\":{n}")).collect();
        format!("{{{}}}", fields.join(","))
    };
    assert!(parse(&wide(1000)).is_ok());
    assert_eq!(parse_error(&wide(1001)), "has more than 1000 fields");
    let duplicated = wide(100).replace("\"m99\"", "\"m7\"");
    assert_eq!(parse_error(&duplicated), "m7: occurs twice");
}

#[test]
fn errors_truncate_long_names() {
    let name = "ä".repeat(5000);
    let error = parse_error(&format!("{{\"{name}\":1,\"{name}\":2}}"));
    assert!(error.len() < 200 && error.ends_with("…: occurs twice"), "{error}");
}

#[test]
fn within_prefixes_the_path() {
    let inner = InvalidInput::new("value", "is missing").within("T").within("c8y_Temp");
    assert_eq!(inner.to_string(), "c8y_Temp.T.value: is missing");
    assert_eq!(InvalidInput::new("", "is wrong").within("a[3]").to_string(), "a[3]: is wrong");
}

#[test]
fn elements_come_in_order_and_stop_at_an_error() {
    let mut seen = Vec::new();
    for_each_element(" [1, {\"a\":2},[ ]]", |raw| {
        seen.push(raw);
        Ok(())
    })
    .unwrap();
    assert_eq!(seen, ["1", "{\"a\":2}", "[ ]"]);
    let error = for_each_element("[1,2]", |raw| Err(InvalidInput::new("at", raw))).unwrap_err();
    assert_eq!(error.to_string(), "at: 1");
    assert_eq!(for_each_element("{}", |_| Ok(())).unwrap_err().to_string(), "must be a JSON array");
}

#[test]
fn values_are_read_by_kind() {
    assert_eq!(string(r#""plain""#, "f").unwrap(), "plain");
    assert_eq!(string(r#""a\nb\"""#, "f").unwrap(), "a\nb\"");
    assert_eq!(string("\"\"", "f").unwrap(), "");
    assert_eq!(number("-1.5e3", "f").unwrap(), -1500.0);
    assert!(boolean("true", "f").unwrap() && !boolean("false", "f").unwrap());
    for (error, text) in [
        (string("1", "source.id").unwrap_err(), "source.id: must be a string"),
        (string(r#""\ud800""#, "f").unwrap_err(), "f: must be a valid string"),
        (number("\"1\"", "f").unwrap_err(), "f: must be a number"),
        (number("null", "f").unwrap_err(), "f: must be a number"),
        (number("1e999", "f").unwrap_err(), "f: is out of range"),
        (boolean("1", "f").unwrap_err(), "f: must be true or false"),
    ] {
        assert_eq!(error.to_string(), text);
    }
}

#[test]
fn one_line_keeps_text_and_drops_layout() {
    for (raw, line) in [
        ("{ \"a\" :\r\n\t[ 1.50 , -0e+1,true ] }", "{\"a\":[1.50,-0e+1,true]}"),
        ("\" two  spaces \"", "\" two  spaces \""),
        (r#"{"a\" b":"\\" , "c":"\u2028\/"}"#, r#"{"a\" b":"\\","c":"\u2028\/"}"#),
        ("\"a\u{2028}b\u{2029}\u{85}\u{7f}é😀\"", "\"a\\u2028b\\u2029\\u0085\\u007fé😀\""),
        ("null", "null"),
    ] {
        assert_eq!(to_one_line(raw), line);
    }
}

#[test]
fn fields_are_joined_with_commas() {
    let mut out = Vec::new();
    write_field("a", "{ }", &mut out);
    write_field("b\"", "[1, 2]", &mut out);
    write_string_field("c", "1\\", &mut out);
    assert_eq!(out, br#""a":{},"b\"":[1,2],"c":"1\\"#.iter().chain(b"\"").copied().collect::<Vec<_>>());
}

/// Generates JSON text with arbitrary structure, whitespace and escapes.
fn json_text() -> impl Strategy<Value = String> {
    let blank = "[ \t\r\n]{0,3}";
    let text = prop_oneof![
        any::<String>().prop_map(|s| serde_json::to_string(&s).unwrap()),
        Just("\"\u{2028}\u{85}\\\"\u{2029}\\\\\"".to_owned()),
        Just("\"\\u2028\\ud83d\\ude00\u{9f}\u{7f}\"".to_owned()),
    ];
    let leaf = prop_oneof![
        text.clone(),
        any::<i64>().prop_map(|n| n.to_string()),
        Just("-1.50e+02".to_owned()),
        Just("null".to_owned()),
        Just("true".to_owned())
    ];
    leaf.prop_recursive(4, 32, 5, move |inner| {
        let item = (blank, inner.clone(), blank).prop_map(|(a, v, b)| a + &v + &b);
        let field = (blank, text.clone(), blank, item.clone()).prop_map(|(a, k, b, v)| a + &k + &b + ":" + &v);
        prop_oneof![
            prop::collection::vec(item, 1..5).prop_map(|items| format!("[{}]", items.join(","))),
            prop::collection::vec(field, 1..5).prop_map(|fields| format!("{{{}}}", fields.join(","))),
        ]
    })
}

/// Builds the tree of a text with the scanner alone.
fn scan_to_tree(raw: &str) -> Value {
    match raw.trim_start().as_bytes()[0] {
        b'{' => {
            let mut fields = serde_json::Map::new();
            for_each_field(raw, |name, raw| {
                fields.insert(name.into_owned(), scan_to_tree(raw));
                Ok(())
            })
            .unwrap();
            Value::Object(fields)
        }
        b'[' => {
            let mut elements = Vec::new();
            for_each_element(raw, |raw| {
                elements.push(scan_to_tree(raw));
                Ok(())
            })
            .unwrap();
            Value::Array(elements)
        }
        _ => serde_json::from_str(raw).unwrap(),
    }
}

proptest! {
    #[test]
    fn one_line_preserves_the_value(raw in json_text()) {
        let line = to_one_line(&raw);
        prop_assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), serde_json::from_str::<Value>(&raw).unwrap());
        prop_assert!(!splits_lines(&line), "{}", line);
        prop_assert_eq!(to_one_line(&line), line);
    }

    #[test]
    fn written_strings_round_trip_on_one_line(text in any::<String>()) {
        let written = literal(&text);
        prop_assert_eq!(serde_json::from_str::<String>(&written).unwrap(), text);
        prop_assert!(!splits_lines(&written));
        prop_assert_eq!(to_one_line(&written), written);
    }

    /// Replacing one character makes most texts invalid, so this covers both outcomes.
    #[test]
    fn fast_path_agrees_with_slow_path(
        raw in json_text(),
        at in any::<prop::sample::Index>(),
        other in prop::option::of("[\\[\\]{}:,\" .eE+0-9x\\n\\x01-]"),
    ) {
        let mut text: Vec<char> = format!("{{\"plain\":{raw}}}").chars().collect();
        if let Some(other) = other {
            let at = at.index(text.len());
            text.splice(at..=at, other.chars());
        }
        let text = String::from_iter(text);
        let read = JsonFields::parse_slow(&text, &JsonLimits::default());
        match fast_path::parse_fields(&text, &JsonLimits::default()) {
            Some(fields) => prop_assert!(read.is_ok_and(|read| read.0 == fields), "{}", text),
            None => prop_assert!(read.is_err() || text.contains('\\'), "{}", text),
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(body in prop::collection::vec(any::<u8>(), 0..64)) {
        let _ = JsonFields::parse(&body, &JsonLimits::default());
    }

    #[test]
    fn scanner_agrees_with_serde_json(raw in json_text()) {
        prop_assert_eq!(scan_to_tree(&raw), serde_json::from_str::<Value>(&raw).unwrap());
    }

    #[test]
    fn scanner_terminates_on_any_input(text in "[\\[\\]{}:,\" \\\\1aé]{0,24}") {
        let _ = for_each_field(&text, |_, _| Ok(()));
        let _ = for_each_element(&text, |_| Ok(()));
    }

    #[test]
    fn fields_agree_with_serde_json(raw in json_text()) {
        let tree = serde_json::from_str::<Value>(&raw).unwrap();
        if let (Ok(fields), Value::Object(tree)) = (parse(&raw), tree) {
            prop_assert_eq!(fields.iter().count(), tree.len());
            for field in &fields {
                prop_assert_eq!(&serde_json::from_str::<Value>(field.raw).unwrap(), &tree[&*field.name]);
            }
        }
    }
}

#[test]
fn every_line_break_is_escaped_in_written_strings() {
    let breaks = "\n\r\t\x0b\x0c\x1c\x1e\u{7f}\u{85}\u{2028}\u{2029}\"\\";
    assert_eq!(literal(breaks), r#""\n\r\t\u000b\u000c\u001c\u001e\u007f\u0085\u2028\u2029\"\\""#);
}

#[test]
fn nested_objects_can_be_read_partially() {
    let text = r#"{ "n" : 1 , "a" : { "x" : "}" , "y" : { "z" : [ { } ] } } , "l":[{"x":0}], "e":{},"b\u0062":{"x":2,"y":3},"t":"{" }"#;
    for (max_fields, expected) in
        [(0, "a e bb"), (1, r#"a x="}" e bb x=2"#), (9, r#"a x="}" y={ "z" : [ { } ] } e bb x=2 y=3"#)]
    {
        let mut found = Vec::new();
        let result = for_each_object(text, |name, fields| {
            found.push(name.into_owned());
            for _ in 0..max_fields {
                found.extend(fields.next_field()?.map(|JsonField { name, raw }| format!("{name}={raw}")));
            }
            Ok(())
        });
        assert_eq!((result, &*found.join(" ")), (Ok(()), expected));
    }
}
