//! The stored form of a point: one measurement of its series' device.
//!
//! ```text
//! ups,host=pi load=12.5,mode="online" 1700000000123000045
//!
//! "type":"influx","time":"2023-11-14T22:13:20.123Z","tidegate_Nanoseconds":45,
//! "ups":{"load":{"value":12.5},"mode":{"state":"online"}}
//! ```
//!
//! A number is an ordinary value, and the catalog knows its type. Strings and booleans are stored with every point,
//! because the gateway's own on/off and text values keep only their changes. The nanoseconds are left out if they
//! are 0.
//!
//! A device has at most one such measurement for each nanosecond. Within a millisecond, they can be in any order.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};
use std::ops::Range;

use tidegate_base::json::{self, JsonField};
use tidegate_base::time::timestamps;
use tidegate_core::device_data::object::SERVER_FIELDS;
use tidegate_influxql::FieldType;

use crate::line_protocol::Field;

/// The `type` of the measurements.
pub(crate) const POINT_TYPE: &str = "influx";
/// The field with the nanoseconds within the millisecond.
pub(crate) const NANOSECONDS_FIELD: &str = "tidegate_Nanoseconds";
/// Stands in place of `value` for a string or boolean.
pub(crate) const STATE_FIELD: &str = "state";
pub(crate) const NS_PER_MS: i64 = 1_000_000;

/// The fragment that holds the fields of a measurement. Home Assistant names measurements after units such as `km/h`,
/// and a slash would split the address `DEVICE/VALUE` at the wrong point.
pub(crate) fn fragment_name(measurement: &str) -> Cow<'_, str> {
    if measurement.contains('/') {
        return avoid_reserved(&measurement.replace('/', "_")).into_owned().into();
    }
    avoid_reserved(measurement)
}

/// Adds an underscore to a name that has another meaning in a measurement's body.
pub(crate) fn avoid_reserved(name: &str) -> Cow<'_, str> {
    let is_reserved =
        matches!(name, "source" | "type" | "time") || SERVER_FIELDS.contains(&name) || name.starts_with("tidegate_");
    if is_reserved { format!("{name}_").into() } else { name.into() }
}

/// The `NewObject::series_hash` of a point, without parsing its body.
pub(crate) fn series_hash(fragment: &str, fields: &[Field<'_>]) -> u64 {
    let mut hasher = foldhash::quality::FixedState::default().build_hasher();
    let mut has_numbers = false;
    for field in fields.iter().filter(|field| field.field_type.is_numeric()) {
        (fragment, &*field.key).hash(&mut hasher);
        has_numbers = true;
    }
    if has_numbers { hasher.finish().max(1) } else { 0 }
}

/// The millisecond that contains a time.
pub(crate) fn to_ms(time_ns: i64) -> i64 {
    time_ns.div_euclid(NS_PER_MS)
}

/// Fails for a time that the gateway cannot store, or that retention would delete at once.
pub(crate) fn check_time(time_ms: i64, expired_ms: &[Range<i64>]) -> Result<(), String> {
    if !(0..timestamps::END_MS).contains(&time_ms) {
        return Err("time outside range, which is the years 1970 to 2261; check the sender's clock".to_owned());
    }
    if expired_ms.iter().any(|range| range.contains(&time_ms)) {
        return Err(format!(
            "points beyond retention policy: history of {} is not kept; check the precision and the sender's clock, or \
             use `tidegate retention update`",
            timestamps::format_ms(time_ms)
        ));
    }
    Ok(())
}

/// Writes the body of a point, without the braces. A `unit` that is not empty applies to all fields.
pub(crate) fn encode(time_ns: i64, fragment: &str, fields: &[Field<'_>], unit: &str) -> Vec<u8> {
    const HEAD_BYTES: usize = 88;
    const FIELD_BYTES: usize = 16;
    let field_bytes: usize = fields.iter().map(|field| FIELD_BYTES + field.key.len() + field.value.len()).sum();
    let mut body = Vec::with_capacity(HEAD_BYTES + fragment.len() + field_bytes);
    json::write_string_field("type", POINT_TYPE, &mut body);
    body.extend_from_slice(b",\"time\":\"");
    timestamps::write(to_ms(time_ns), &mut body);
    body.push(b'"');
    let nanoseconds = time_ns.rem_euclid(NS_PER_MS);
    if nanoseconds != 0 {
        json::write_field(NANOSECONDS_FIELD, itoa::Buffer::new().format(nanoseconds), &mut body);
    }
    body.push(b',');
    json::write_string(fragment, &mut body);
    body.extend_from_slice(b":{");
    for (index, field) in fields.iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        encode_field(field, unit, &mut body);
    }
    body.push(b'}');
    body
}

fn encode_field(field: &Field<'_>, unit: &str, body: &mut Vec<u8>) {
    json::write_string(&field.key, body);
    body.extend_from_slice(b":{\"");
    body.extend_from_slice(if field.field_type.is_numeric() { "value" } else { STATE_FIELD }.as_bytes());
    body.extend_from_slice(b"\":");
    if field.field_type == FieldType::String {
        json::write_string(&field.value, body);
    } else {
        body.extend_from_slice(field.value.as_bytes());
    }
    if !unit.is_empty() {
        json::write_string_field("unit", unit, body);
    }
    body.push(b'}');
}

/// The exact time of a stored point, from its millisecond and its body.
pub(crate) fn time_ns(time_ms: i64, body: &[u8]) -> i64 {
    time_ms.wrapping_mul(NS_PER_MS).wrapping_add(nanoseconds(body).unwrap_or(0))
}

fn nanoseconds(body: &[u8]) -> Option<i64> {
    const FIELD_OFFSET: usize = r#""type":"influx","time":"2023-11-14T22:13:20.123Z",""#.len();
    let rest = body.get(FIELD_OFFSET..)?.strip_prefix(NANOSECONDS_FIELD.as_bytes())?.strip_prefix(b"\":")?;
    let digits = rest.split(|byte| *byte == b',').next()?;
    str::from_utf8(digits).ok()?.parse().ok().filter(|nanoseconds| (0..NS_PER_MS).contains(nanoseconds))
}

/// Merges two bodies of the same device and time. The result has the fields of both, and `newer` wins.
pub(crate) fn merge(older: &[u8], newer: &[u8]) -> Vec<u8> {
    if older == newer {
        return older.to_vec();
    }
    let [older, newer] = [older, newer].map(|body| ["{", &String::from_utf8_lossy(body), "}"].concat());
    let mut added: Vec<_> = fields_of(&newer).into_iter().map(Some).collect();
    let indexes: HashMap<_, _> = added.iter().flatten().map(|field| field.name.clone()).zip(0_usize..).collect();
    let mut merged = Vec::with_capacity(older.len() + newer.len());
    for JsonField { name, raw } in fields_of(&older) {
        let twin = indexes.get(&name).and_then(|index| added[*index].take());
        match twin {
            Some(twin) if twin.raw.starts_with('{') => {
                json::write_field(&name, &merge_fragments(raw, twin.raw), &mut merged);
            }
            _ => json::write_field(&name, raw, &mut merged),
        }
    }
    for JsonField { name, raw } in added.into_iter().flatten() {
        json::write_field(&name, raw, &mut merged);
    }
    merged
}

/// Merges many results of [`encode`] as repeated calls of [`merge`] would, but parses each only once.
#[derive(Default)]
pub(crate) struct BodyMerger {
    /// The type and the time.
    head: Vec<u8>,
    /// In the order of their first appearance.
    fragments: Vec<MergedFragment>,
    indexes: HashMap<String, usize>,
    /// The length of the result.
    bytes: usize,
}

struct MergedFragment {
    /// The JSON before its first field.
    start: Vec<u8>,
    /// The JSON of each field, by its key.
    fields: BTreeMap<String, Vec<u8>>,
}

impl BodyMerger {
    /// Adds a body, unless the result would exceed `max_bytes`. Returns whether it has.
    pub(crate) fn try_add(&mut self, body: &[u8], max_bytes: usize) -> bool {
        let object = ["{", &String::from_utf8_lossy(body), "}"].concat();
        let mut head = fields_of(&object);
        let fragment = head.pop().expect("invariant: an encoded point ends with its fragment");
        if self.head.is_empty() {
            for JsonField { name, raw } in head {
                json::write_field(&name, raw, &mut self.head);
            }
            self.bytes = self.head.len();
        }
        let mut start = vec![b','];
        json::write_string(&fragment.name, &mut start);
        start.extend_from_slice(b":{");
        let index = self.indexes.get(&*fragment.name).copied();
        let mut bytes = self.bytes + if index.is_some() { 0 } else { start.len() };
        let mut fields = Vec::new();
        for JsonField { name, raw } in fields_of(fragment.raw) {
            let mut encoded = Vec::new();
            json::write_field(&name, raw, &mut encoded);
            // A comma or the closing brace follows each field.
            bytes += encoded.len() + 1;
            if let Some(replaced) = index.and_then(|index| self.fragments[index].fields.get(&*name)) {
                bytes -= replaced.len() + 1;
            }
            fields.push((name.into_owned(), encoded));
        }
        if bytes > max_bytes {
            return false;
        }
        self.bytes = bytes;
        if let Some(index) = index {
            self.fragments[index].fields.extend(fields);
        } else {
            self.indexes.insert(fragment.name.into_owned(), self.fragments.len());
            self.fragments.push(MergedFragment { start, fields: fields.into_iter().collect() });
        }
        true
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        let mut body = self.head;
        body.reserve_exact(self.bytes - body.len());
        for MergedFragment { start, fields } in self.fragments {
            body.extend(start);
            body.extend(Vec::from_iter(fields.into_values()).join(&b','));
            body.push(b'}');
        }
        body
    }
}

/// The number of fields in all fragments of a body.
pub(crate) fn count_fields(body: &[u8]) -> usize {
    let object = ["{", &String::from_utf8_lossy(body), "}"].concat();
    fields_of(&object).iter().filter(|field| field.raw.starts_with('{')).map(|field| fields_of(field.raw).len()).sum()
}

fn merge_fragments(older: &str, newer: &str) -> String {
    let mut fields = fields_of(newer);
    fields.extend(fields_of(older));
    fields.sort_by(|a, b| a.name.cmp(&b.name));
    fields.dedup_by(|a, b| a.name == b.name);
    let mut merged = Vec::with_capacity(older.len() + newer.len());
    for JsonField { name, raw } in fields {
        json::write_field(&name, raw, &mut merged);
    }
    ["{", &String::from_utf8_lossy(&merged), "}"].concat()
}

fn fields_of(object: &str) -> Vec<JsonField<'_>> {
    let mut fields = Vec::new();
    // Another API can store a value that is not an object under a fragment's name. That has no fields.
    let _ = json::for_each_field(object, |name, raw| {
        fields.push(JsonField { name, raw });
        Ok(())
    });
    fields
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::line_protocol::{Precision, parse_line};

    fn body(line: &str) -> Vec<u8> {
        let line = parse_line(line.as_bytes(), Precision::NANOSECONDS).unwrap();
        encode(line.time_ns.unwrap(), &fragment_name(&line.measurement), &line.fields, "")
    }

    #[test]
    fn the_stored_form_does_not_change() {
        assert_eq!(
            String::from_utf8(body("time on=t,load=12.5,mode=\"a\nb\" 1700000000123000045")).unwrap(),
            concat!(
                r#""type":"influx","time":"2023-11-14T22:13:20.123Z","tidegate_Nanoseconds":45,"#,
                r#""time_":{"load":{"value":12.5},"mode":{"state":"a\nb"},"on":{"state":true}}"#
            )
        );
    }

    #[test]
    fn every_time_is_read_back() {
        for time in [1 - i64::MAX, -1, 0, 999_999, 1_700_000_000_000_000_000, i64::MAX - 1] {
            assert_eq!(time_ns(to_ms(time), &body(&format!("tidegate_Nanoseconds f=1 {time}"))), time);
        }
    }

    #[test]
    fn the_merger_equals_repeated_merging_and_knows_its_size() {
        let lines = ["m c=3,b=\"old\" 5", "é\"q z=t 5", "m a\"=1,b=\"\u{1}\" 5", "m b=\"longer\" 5", "m b=\"\" 5"];
        let mut merger = BodyMerger::default();
        let mut expected = body(lines[0]);
        for line in lines {
            expected = merge(&expected, &body(line));
            assert!(!merger.try_add(&body(line), expected.len() - 1), "{line}");
            assert!(merger.try_add(&body(line), expected.len()), "{line}");
        }
        assert_eq!(String::from_utf8(merger.finish()), String::from_utf8(expected));
    }

    #[test]
    fn merging_equals_writing_one_line() {
        let whole = body("m a=1,b=\"x y\",c=3 5");
        assert_eq!(merge(&body("m c=3,b=\"old\" 5"), &body("m b=\"x y\",a=1 5")), whole);
        assert_eq!(merge(&whole, &body("m c=3 5")), whole);
    }
}
