//! Measurements: `{"source":{"id"},"type","time",FRAGMENT:{SERIES:{"value","unit"}}}`.
//!
//! An object inside a fragment is a series if its `value` is a number. Everything else is stored unchanged. The
//! exception is a string `value`, which is rejected, because numbers sent as strings would never appear in a chart.
//! JSON null counts as absent.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _};

use bytes::Bytes;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonField, JsonFields};
use tidegate_base::reading::for_each_value;
use tidegate_base::time::timestamps;
use tidegate_engine::writer::Change;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_store::ObjectRow;
use tidegate_store::chunk::Position;

use crate::App;
use crate::api::Api;
use crate::device_data::ingestible::Ingestible;
use crate::device_data::object;
use crate::device_data::object::{ApiNames, NewObject};
use crate::device_data::object_kind::{DeviceObject, ObjectKind};
use crate::fields::check_name;

/// The names that the API uses for measurements.
pub const NAMES: ApiNames =
    ApiNames { singular: "measurement", collection: "measurementcollection", plural: "measurements" };
const PATH: &str = "/measurement/measurements/";

/// Parses one measurement.
///
/// # Errors
/// Names the first invalid field, or all missing mandatory fields.
pub fn parse(fields: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
    let mut hasher = foldhash::quality::FixedState::default().build_hasher();
    let mut has_series = false;
    let check = |fragment: &str, raw: &_| {
        check_fragment(fragment, raw, |series| {
            has_series = true;
            (fragment, series).hash(&mut hasher);
        })
    };
    let new = object::parse(fields, &["source", "type", "time"], check)?;
    Ok(NewObject { series_hash: if has_series { hasher.finish().max(1) } else { 0 }, ..new })
}

/// The [`NewObject::series_hash`] of a stored body that has series.
pub fn series_hash(fields: &[u8]) -> u64 {
    let mut hasher = foldhash::quality::FixedState::default().build_hasher();
    // A damaged body has no further series.
    let _ = for_each_value(&String::from_utf8_lossy(&object::with_braces(fields)), |value| {
        (value.name.fragment, value.name.series).hash(&mut hasher);
        Ok(())
    });
    hasher.finish().max(1)
}

/// Validates a fragment, and calls `on_series` with the name of each series.
fn check_fragment(name: &str, raw: &str, mut on_series: impl FnMut(&str)) -> Result<(), InvalidInput> {
    check_name(name)?;
    if !is_object(raw) {
        return Ok(());
    }
    json::for_each_object(raw, |series, fields| {
        check_name(&series)?;
        let mut is_series = false;
        while let Some(JsonField { name, raw }) = fields.next_field()? {
            if name == "value" {
                is_series = is_number(raw).map_err(|error| error.within(&series))?;
            }
        }
        if is_series {
            on_series(&series);
        }
        Ok(())
    })
    .map_err(|error| error.within(name))
}

/// Whether a value is a number. Fails for a string.
fn is_number(raw: &str) -> Result<bool, InvalidInput> {
    match raw.as_bytes() {
        [b'"', ..] => Err(InvalidInput::new("value", "must be a number, not a string")),
        // Fast path: only an exponent or hundreds of digits can make a number overflow.
        [b'-' | b'0'..=b'9', rest @ ..] if rest.len() < 32 && rest.iter().all(|byte| *byte <= b'9') => Ok(true),
        [b'-' | b'0'..=b'9', ..] => json::number(raw, "value").map(|_| true),
        _ => Ok(false),
    }
}

fn is_object(raw: &str) -> bool {
    raw.starts_with('{')
}

/// A stored measurement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measurement {
    /// The measurement id.
    pub id: u64,
    /// The id of the source device.
    pub source: u64,
    /// `type`. It is also in the body.
    pub kind: Box<str>,
    /// The JSON fields, in the format of [`NewObject::body`].
    pub body: Bytes,
}

impl Measurement {
    /// Creates the stored form of a new measurement.
    #[must_use]
    pub(crate) fn new(id: u64, new: NewObject) -> Self {
        Self { id, source: new.source, kind: new.kind, body: new.body }
    }

    /// The measurement's position in a list.
    pub fn position(&self) -> Result<Position, InvalidInput> {
        let object = format!("{{{}}}", String::from_utf8_lossy(&self.body));
        let mut time_ms = None;
        json::for_each_field(&object, |name, raw| {
            if name == "time" {
                time_ms = timestamps::parse(&json::string(raw, "time")?).ok();
            }
            Ok(())
        })?;
        let time_ms = time_ms.ok_or_else(|| InvalidInput::new("time", "is unreadable in a stored measurement"))?;
        Ok(Position { time_ms, id: self.id })
    }

    /// Appends the measurement as one line of JSON, as used in both responses and notifications.
    ///
    /// `base_url` has no trailing slash.
    pub(crate) fn render(&self, base_url: &str, out: &mut Vec<u8>) {
        const OVERHEAD_BYTES: usize = 160;
        out.reserve(self.body.len() + 2 * base_url.len() + OVERHEAD_BYTES);
        object::push_object_start(self.id, base_url, PATH, out);
        object::push_source(self.source, None, base_url, out);
        object::push_object_end(&self.body, out);
    }
}

impl DeviceObject for Measurement {
    const KIND: &'static ObjectKind = &ObjectKind {
        api: Api::Measurements,
        names: NAMES,
        read_role: Role::MeasurementRead,
        admin_role: Role::MeasurementAdmin,
        error_prefix: "measurement",
        delete_sql: "DELETE FROM measurement WHERE id IN (SELECT value FROM json_each(?))",
    };

    fn write_json(&self, _: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(&caller.base_url, out);
    }
}

impl Ingestible for Measurement {
    fn parse(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
        parse(object)
    }

    fn from_new(id: u64, new: NewObject, _: i64) -> Self {
        Self::new(id, new)
    }

    fn rows(change: &mut Change) -> &mut Vec<ObjectRow> {
        &mut change.measurements
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::Value;
    use tidegate_base::json::JsonLimits;

    use super::*;

    const TIME_MS: i64 = 1_630_672_141_664;

    fn body_with(field: &str) -> String {
        format!(r#"{{"source":{{"id":"7"}},"type":"t","time":"2021-09-03T12:29:01.664Z",{field}}}"#)
    }

    fn single(body: &str) -> Result<NewObject, InvalidInput> {
        parse(&JsonFields::parse(body.as_bytes(), &JsonLimits::default())?)
    }

    fn error_text(body: &str) -> String {
        single(body).unwrap_err().to_string()
    }

    fn rest(body: &str) -> String {
        String::from_utf8(single(body).unwrap().body.to_vec()).unwrap()
    }

    #[test]
    fn parses_a_measurement() {
        let body = r#" { "id": "9", "c8y_T" : {"T":{"value": 1.50, "unit":"°C"}}, "self":"x",
            "time": "2021-09-03T14:29:01.664+02:00", "source": {"name":"n","id": 7}, "type":"c8y_T" } "#;
        let measurement = single(body).unwrap();
        assert_eq!((measurement.source, &*measurement.kind), (7, "c8y_T"));
        assert_eq!((&*measurement.time, measurement.time_ms), ("2021-09-03T14:29:01.664+02:00", TIME_MS));
        assert_eq!(
            rest(body),
            r#""c8y_T":{"T":{"value":1.50,"unit":"°C"}},"time":"2021-09-03T14:29:01.664+02:00","type":"c8y_T""#
        );
    }

    #[test]
    fn all_missing_fields_are_named_at_once() {
        for (body, missing) in [
            ("{}", "source,type,time"),
            (r#"{"source":null,"type":"t","time":null}"#, "source,time"),
            (r#"{"source":{"id":"1"},"time":"2021-09-03T12:29:01Z","c":{}}"#, "type"),
        ] {
            assert_eq!(error_text(body), format!("Following mandatory fields should be included: {missing}"));
        }
    }

    #[test]
    fn wrong_fields_are_named() {
        for (body, text) in [
            (r#"{"source":"7"}"#, "source: must be a JSON object"),
            (r#"{"source":{}}"#, "source.id: is missing"),
            (r#"{"source":{"id":null}}"#, "source.id: is missing"),
            (r#"{"source":{"id":"seven"}}"#, "source.id: must be an id of decimal digits"),
            (r#"{"type":{}}"#, "type: must be a string"),
            (r#"{"time":[]}"#, "time: must be a string"),
            (r#"{"time":"1969-01-01T00:00:00Z"}"#, "time: must be in the years 1970 to 2261"),
        ] {
            assert_eq!(error_text(body), text);
        }
        for time in ["1630672141664", "1.5", "\"now\""] {
            let error = error_text(&format!(r#"{{"time":{time}}}"#));
            assert!(error.starts_with("time: must be a date and time"), "{error}");
        }
        let kind = format!(r#"{{"type":"{}"}}"#, "x".repeat(257));
        assert_eq!(error_text(&kind), "type: is longer than 256 characters");
    }

    #[test]
    fn string_and_overflowing_values_are_rejected() {
        for (field, text) in [
            (r#""c8y_Temp":{"T":{"value":"1"}}"#, "c8y_Temp.T.value: must be a number, not a string"),
            (r#""c8y_Temp":{"T":{"value":1e999}}"#, "c8y_Temp.T.value: is out of range"),
            (r#""c8y_Temp":{"":{"value":1}}"#, "c8y_Temp: the name of a fragment or series is empty"),
        ] {
            assert_eq!(error_text(&body_with(field)), text);
        }
        assert!(error_text(&body_with(&format!("\"{}\":1", "x".repeat(257)))).ends_with("longer than 256 characters"));
    }

    #[test]
    fn other_fields_are_kept_unchanged() {
        for field in [
            r#""note":"a b","count":3,"list":[{"value":"x"}],"flag":true"#,
            r#""A+:1":{"A-:1":{"value":-2e3,"unit":"kWh"},"é":{"value":0,"unit":null}}"#,
            r#""c8y_T":{"T":{"value":1,"extra":{"deep":[1]}},"comment":"x","a b":1}"#,
            r#""c8y_T":{"T":{"value":null},"U":{"value":true},"V":{"value":[1]},"W":{"value":{"a":1}},"X":{"unit":"C"},"Y":{}}"#,
            r#""value":{"value":"x","a":{"b":{"value":"x"}}}"#,
            r#""example.some.value":{"example.some.value":{"value":12.0}}"#,
            r#""a ,*[]()@$/~\"b":{"c ,*[]()@$/~\"d":{"value":1}}"#,
            r#""empty":{}"#,
        ] {
            assert!(rest(&body_with(field)).ends_with(field), "{field}");
        }
    }

    #[test]
    fn series_names_are_hashed() {
        let series = |field: &str| single(&body_with(field)).unwrap().series_hash;
        let hash = series(r#""c":{"T":{"value":1,"unit":"C"}}"#);
        assert_eq!(series(r#""note":1,"c":{"x":"y","T":{"value":2.5}},"d":{"T":{"value":null}}"#), hash);
        for other in
            [r#""c":{"U":{"value":1}}"#, r#""d":{"T":{"value":1}}"#, r#""c":{"T":{"value":1},"U":{"value":1}}"#]
        {
            assert_ne!(series(other), hash, "{other}");
        }
        assert_eq!((series(r#""c":{"T":{"value":true}},"n":7"#), hash == 0), (0, false));
    }

    #[test]
    fn null_is_absent() {
        assert_eq!(rest(&body_with(r#""a":null,"bad name":null"#)), r#""type":"t","time":"2021-09-03T12:29:01.664Z""#);
    }

    fn stored(body: &'static [u8]) -> Measurement {
        Measurement { id: 12, source: 7, kind: "t".into(), body: Bytes::from_static(body) }
    }

    #[test]
    fn a_measurement_is_rendered_on_one_line() {
        let mut out = Vec::new();
        stored(br#""type":"t","c":{}"#).render("http://gate:8080", &mut out);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "{\"id\":\"12\",\"self\":\"http://gate:8080/measurement/measurements/12\",\"source\":{\"id\":\"7\",\
             \"self\":\"http://gate:8080/inventory/managedObjects/7\"},\"type\":\"t\",\"c\":{}}"
        );
    }

    #[test]
    fn a_hostile_base_url_cannot_break_the_json() {
        let mut out = Vec::new();
        stored(b"").render("http://a\"b\\", &mut out);
        let parsed: Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(parsed["self"], "http://a\"b\\/measurement/measurements/12");
    }
}
