#![allow(clippy::unwrap_used, reason = "tests")]

use serde::Deserialize;
use serde_json::value::RawValue;

use super::*;

#[derive(Deserialize)]
struct Vector {
    name: String,
    settings: String,
    error: Option<String>,
    #[serde(default)]
    messages: Vec<Message>,
}

#[derive(Deserialize)]
struct Message {
    api: String,
    body: String,
    expected: Option<String>,
    error: Option<String>,
}

fn project(projection: &Projection, api: &str, body: &str) -> Result<String, BodyError> {
    let mut body = body.as_bytes().to_vec();
    projection.project(api, &mut body)?;
    Ok(String::from_utf8(body).unwrap())
}

#[test]
fn vectors() {
    let vectors: Vec<Vector> =
        serde_json::from_str(include_str!("../../../tests/vectors/fragments-to-copy.json")).unwrap();
    for Vector { name, settings, error, messages } in vectors {
        let projection = Projection::parse(&settings);
        assert_eq!(projection.as_ref().err().map(ToString::to_string), error, "{name}");
        assert!(error.is_some() || !messages.is_empty(), "{name}: the case has neither an error nor messages");
        for Message { api, body, expected, error } in messages {
            let expected = expected.ok_or_else(|| error.unwrap());
            let projected = project(projection.as_ref().unwrap(), &api, &body);
            assert_eq!(projected.map_err(|error| error.to_string()), expected, "{name}: {body}");
        }
    }
}

#[test]
fn entries_are_limited() {
    let max_entries = vec![r#""a""#; MAX_FRAGMENTS].join(",");
    assert_eq!(Projection::parse(&format!("[{max_entries}]")), Projection::parse(r#"["a"]"#));
    assert_eq!(Projection::parse(&format!(r#"[{max_entries},"a"]"#)), Err(SettingsError::TooMany));
}

#[test]
fn entry_length_is_limited_in_characters() {
    let max_entry = "ä".repeat(MAX_FRAGMENT_CHARACTERS);
    assert!(Projection::parse(&format!(r#"["{max_entry}"]"#)).is_ok());
    let error = Projection::parse(&format!(r#"["a","{max_entry}a"]"#)).unwrap_err();
    assert_eq!(error, SettingsError::TooLong { entry: 2 });
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let nested = "[".repeat(1 << 20) + &"]".repeat(1 << 20);
    let projection = Projection::parse("[]").unwrap();
    let body = format!(r#"{{"deep":{nested},"id":"1"}}"#);
    assert_eq!(project(&projection, "events", &body).unwrap(), r#"{"id":"1"}"#);
}

#[test]
fn truncated_bodies_are_rejected() {
    let body = r#"{"id":"1","a":{"b":["\"",1.5e3]},"time":null}"#;
    let projection = Projection::parse(r#"["a"]"#).unwrap();
    assert!(project(&projection, "events", body).is_ok());
    for length in 0..body.len() {
        assert!(project(&projection, "events", &body[..length]).is_err(), "{}", &body[..length]);
    }
}

/// Compares the projection of random objects with the result from `serde_json`.
#[test]
fn agrees_with_serde_json() {
    let projection = Projection::parse(r#"["a","\u00e4\"b","c{}"]"#).unwrap();
    let mut generator = JsonGenerator(1);
    for _ in 0..2000 {
        let body = generator.object(3);
        let expected: Vec<_> = fields(&body)
            .into_iter()
            .filter(|(key, _)| ["a", "ä\"b", "c{}", "id", "time"].contains(&key.as_str()))
            .collect();
        let projected = project(&projection, "measurements", &body).unwrap();
        assert_eq!(fields(&projected), expected, "{body}");
    }
}

/// Returns the fields of an object in order, each as its decoded key and its raw value.
fn fields(object: &str) -> Vec<(String, String)> {
    struct FieldsVisitor;

    impl<'de> serde::de::Visitor<'de> for FieldsVisitor {
        type Value = Vec<(String, String)>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut fields = Vec::new();
            while let Some((key, value)) = map.next_entry::<String, &RawValue>()? {
                fields.push((key, value.get().to_owned()));
            }
            Ok(fields)
        }
    }

    let mut deserializer = serde_json::Deserializer::from_str(object);
    let fields = serde::Deserializer::deserialize_map(&mut deserializer, FieldsVisitor).unwrap();
    deserializer.end().unwrap();
    fields
}

/// Generates random JSON. Uses xorshift with a fixed seed, so that failures are reproducible.
struct JsonGenerator(u64);

impl JsonGenerator {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).unwrap() % limit
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }

    fn whitespace(&mut self) -> &'static str {
        self.pick(&["", "", "", " ", "\n\t", "\r\n  "])
    }

    fn string(&mut self) -> &'static str {
        self.pick(&[
            r#""a""#,
            r#""\u0061""#,
            r#""id""#,
            r#""ti\u006de""#,
            r#""\u00e4\"b""#,
            r#""c{}""#,
            r#""c\u007b\u007d""#,
            r#""""#,
            r#""\\""#,
            r#""\\\"}],""#,
            r#""{\"a\":[""#,
            r#""\ud83d\ude00""#,
            r#""other""#,
        ])
    }

    fn object(&mut self, depth: usize) -> String {
        let fields: Vec<String> = (0..self.below(6))
            .map(|_| {
                [self.whitespace(), self.string(), self.whitespace(), ":", &self.value(depth), self.whitespace()]
                    .concat()
            })
            .collect();
        [self.whitespace(), "{", &fields.join(","), self.whitespace(), "}", self.whitespace()].concat()
    }

    fn array(&mut self, depth: usize) -> String {
        let items: Vec<String> = (0..self.below(4)).map(|_| self.value(depth)).collect();
        ["[", &items.join(","), self.whitespace(), "]"].concat()
    }

    fn value(&mut self, depth: usize) -> String {
        let value = match self.below(if depth == 0 { 3 } else { 5 }) {
            0 => self.pick(&["0", "-1.50E+03", "12345678901234567890.123", "1e-7"]).to_owned(),
            1 => self.pick(&["true", "false", "null"]).to_owned(),
            2 => self.string().to_owned(),
            3 => self.object(depth - 1),
            _ => self.array(depth - 1),
        };
        [self.whitespace(), &value].concat()
    }
}
