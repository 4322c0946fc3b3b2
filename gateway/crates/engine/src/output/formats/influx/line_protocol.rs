//! Converts measurements, events, alarms and states to InfluxDB line protocol.
//!
//! Names have no backslashes (`names.rs`), so every backslash in a written name escapes the separator that follows it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::hash::Hasher as _;

use siphasher::sip::SipHasher13;
use tidegate_base::json;
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_base::reading::MeasurementFragment;
use tidegate_base::time::timestamps;
use tidegate_base::units::Conversion;

use super::names::{self, ALARM_FIELDS, ALARMS, DEVICE_TAG, EVENT_FIELDS, EVENTS, PART_TAG, TYPE_TAG, VALUE_NAME_TAG};
use super::points::{FIRST_PART, InfluxPoints, PointKey};
use super::precision::Precision;
use super::units::DeviceSeries;
use crate::audit::AUDIT;
use crate::output::formats::transforms::OutputTransforms;
use crate::state_message::{STATES, STATES_FRAGMENT, VALUES_FIELD, plain_values};

/// Every line repeats the tags, so the number of fragments and the length of names bound the size of the output.
const BODY_LIMITS: JsonLimits = JsonLimits { depth: 128, fields: 10_000, elements: usize::MAX };

/// The fragment that marks an aggregate of the `window` processor.
const WINDOW_FRAGMENT: &str = "tidegate_Window";

/// Every line repeats them.
const MAX_ROW_TAGS: usize = 16;

/// Escaped field keys with their encoded values.
type FieldSet = BTreeMap<String, String>;

/// Renders one message of an output.
pub(super) struct LineRenderer<'a> {
    pub(crate) precision: Precision,
    pub(crate) points: &'a InfluxPoints,
    /// `None` to convert no units.
    pub(crate) series: Option<&'a DeviceSeries<'a>>,
    /// `None` to write no rows of tables.
    pub(crate) transforms: Option<OutputTransforms<'a>>,
    pub(crate) message_id: i64,
    pub(crate) api: &'a str,
    pub(crate) device: &'a str,
    pub(crate) is_replayed: bool,
    pub(crate) is_overtaken: bool,
}

impl LineRenderer<'_> {
    /// Renders a JSON body as lines, without a final line break. The result is empty if there is nothing to write.
    pub(super) fn render(&self, body: &[u8]) -> Vec<u8> {
        let Ok(body) = JsonFields::parse(body, &BODY_LIMITS) else { return Vec::new() };
        let api = self.api.strip_suffix("WithChildren").unwrap_or(self.api);
        let api = if api == AUDIT { "events" } else { api };
        let mut points = match api {
            "measurements" | "test" => measurement_points(&body, self.series),
            "events" => vec![(EVENTS.to_owned(), string_fields(&body, &EVENT_FIELDS))],
            "alarms" => vec![(ALARMS.to_owned(), string_fields(&body, &ALARM_FIELDS))],
            STATES => return self.render_states(&body),
            _ => return Vec::new(),
        };
        points.retain(|(_, fields)| !fields.is_empty());
        if points.is_empty() {
            return Vec::new();
        }
        let tags = tag_set([(DEVICE_TAG, self.device), (TYPE_TAG, text(&body, "type").as_deref().unwrap_or_default())]);
        // InfluxDB gives a line without a timestamp the time of its arrival.
        let time_ms = self.time(&body, "time");
        let key = time_ms.and_then(|time_ms| self.point_key(api, &body, &tags, time_ms));
        let is_extra = has_window_flag(&body, "late") || (self.is_replayed && has_window_flag(&body, "early"));
        let part = key.map_or(FIRST_PART, |key| self.points.assign_part(key, self.message_id, is_extra));

        let tags = tags + &self.row_tags(&body);
        let mut lines = String::new();
        if let Some(key) = key.filter(|_| api == "alarms") {
            if self.has_outdated_status(&body, key) {
                points.retain_mut(|(_, fields)| {
                    fields.remove("status");
                    !fields.is_empty()
                });
            } else {
                let status = string_fields(&body, &["status"]);
                for (time_ms, part) in self.earlier_occurrences(&body, key) {
                    self.write_line(&mut lines, ALARMS, &tags, part, &status, Some(time_ms));
                }
            }
        }
        for (measurement, fields) in &points {
            self.write_line(&mut lines, measurement, &tags, part, fields, time_ms);
        }
        lines.into_bytes()
    }

    /// Writes a point for each value.
    fn render_states(&self, body: &JsonFields<'_>) -> Vec<u8> {
        let time_ms = self.time(body, "time");
        let row_tags = self.row_tags(body);
        let mut lines = String::new();
        for (name, raw) in plain_values(body, VALUES_FIELD) {
            let (key, boolean) = names::state_field(raw);
            // A transform can return a number.
            let value = boolean.map_or_else(|| quote(&json::string(raw, "").unwrap_or(raw.into())), str::to_owned);
            let tags = tag_set([(DEVICE_TAG, self.device), (VALUE_NAME_TAG, &name)]) + &row_tags;
            let fields = FieldSet::from([(key.to_owned(), value)]);
            self.write_line(&mut lines, STATES_FRAGMENT, &tags, FIRST_PART, &fields, time_ms);
        }
        lines.into_bytes()
    }

    /// A tag `TABLE_COLUMN` for each cell of the rows that `lookup` has added.
    fn row_tags(&self, body: &JsonFields<'_>) -> String {
        let mut tags = BTreeMap::new();
        for row in self.transforms.map(|transforms| transforms.rows(body)).unwrap_or_default() {
            let Ok(cells) = JsonFields::parse(row.raw.as_bytes(), &BODY_LIMITS) else { continue };
            for cell in cells.iter().filter(|cell| !cell.raw.starts_with(['{', '[']) && !json::is_null(cell.raw)) {
                let key = format!("{}_{}", row.name, cell.name);
                if tags.len() < MAX_ROW_TAGS && !names::is_fixed_column(&key) {
                    let value = json::string(cell.raw, "").unwrap_or(cell.raw.into()).into_owned();
                    tags.insert(escape_name(&names::tag_value(&key), ", ="), value);
                }
            }
        }
        tag_set(tags.iter().map(|(key, value)| (key.as_str(), value.as_str())))
    }

    fn time(&self, body: &JsonFields<'_>, name: &str) -> Option<i64> {
        timestamps::parse(&text(body, name)?).ok().map(|time_ms| self.precision.round_down(time_ms))
    }

    /// Returns `None` for an ordinary measurement, which replaces another one with the same time.
    fn point_key(&self, api: &str, body: &JsonFields<'_>, tags: &str, time_ms: i64) -> Option<PointKey> {
        let key = |owner| {
            let mut hasher = SipHasher13::new();
            hasher.write(api.as_bytes());
            hasher.write(tags.as_bytes());
            PointKey { series: hasher.finish().cast_signed(), time_ms, owner }
        };
        if matches!(api, "events" | "alarms") {
            return Some(key(text(body, "id").and_then(|id| id.parse().ok()).unwrap_or(-self.message_id)));
        }
        // A replayed aggregate replaces the one that was sent live, unless it is only a part of its window.
        if self.is_replayed && !has_window_flag(body, "early") {
            return None;
        }
        if body.get(WINDOW_FRAGMENT).is_some() {
            return Some(key(-self.message_id));
        }
        // A late reading that `window` passes on can have the time of its window's aggregate.
        let key = (!self.points.is_empty()).then(|| key(-self.message_id))?;
        self.points.is_taken(key, self.message_id).then_some(key)
    }

    /// A retried dead letter must not reopen an alarm that a later message has acknowledged or cleared.
    fn has_outdated_status(&self, body: &JsonFields<'_>, key: PointKey) -> bool {
        self.is_overtaken
            && text(body, "status").is_some_and(|status| status != "CLEARED")
            && self.points.has_later_message(key, self.message_id)
    }

    /// The times and parts of an alarm's other points, if the message may change their status.
    fn earlier_occurrences(&self, body: &JsonFields<'_>, key: PointKey) -> BTreeMap<i64, i64> {
        let is_new_occurrence = self.points.is_added_by(key, self.message_id);
        let Some(status) = text(body, "status") else { return BTreeMap::new() };
        if is_new_occurrence && status != "CLEARED" {
            return BTreeMap::new();
        }
        let mut occurrences = self.points.earlier_points(key, self.message_id);
        // The first point may be older than the remembered ones.
        if let Some(time_ms) = self.time(body, "firstOccurrenceTime")
            && !self.points.is_taken(PointKey { time_ms, ..key }, self.message_id)
        {
            occurrences.insert(time_ms, FIRST_PART);
        }
        occurrences.remove(&key.time_ms);
        occurrences
    }

    fn write_line(
        &self,
        lines: &mut String,
        measurement: &str,
        tags: &str,
        part: i64,
        fields: &FieldSet,
        time_ms: Option<i64>,
    ) {
        if !lines.is_empty() {
            lines.push('\n');
        }
        lines.extend([measurement, tags]);
        if part != FIRST_PART {
            let _ = write!(lines, ",{PART_TAG}={part}");
        }
        for (index, (key, value)) in fields.iter().enumerate() {
            lines.extend([if index == 0 { " " } else { "," }, key, "=", value]);
        }
        if let Some(time_ms) = time_ms {
            let _ = write!(lines, " {}", self.precision.timestamp(time_ms));
        }
    }
}

fn tag_set<'t>(tags: impl IntoIterator<Item = (&'t str, &'t str)>) -> String {
    let mut text = String::new();
    // InfluxDB refuses an empty tag value.
    for (key, value) in tags.into_iter().filter(|(_, value)| !value.is_empty()) {
        text.extend([",", key, "=", &escape_name(&names::tag_value(value), ", =")]);
    }
    text
}

fn text<'a>(body: &JsonFields<'a>, name: &str) -> Option<Cow<'a, str>> {
    json::string(body.get(name)?, name).ok()
}

/// Whether the body is an aggregate that is marked as `late` or `early`.
fn has_window_flag(body: &JsonFields<'_>, flag: &str) -> bool {
    let window = body.get(WINDOW_FRAGMENT).and_then(|raw| JsonFields::parse(raw.as_bytes(), &BODY_LIMITS).ok());
    window.is_some_and(|window| window.get(flag) == Some("true"))
}

/// The escaped name and the fields of each fragment.
fn measurement_points(body: &JsonFields<'_>, series: Option<&DeviceSeries<'_>>) -> Vec<(String, FieldSet)> {
    let fragments = body.iter().filter_map(|field| MeasurementFragment::from_field(&field.name, field.raw));
    fragments
        .map(|fragment| (escape_name(&names::measurement_name(fragment.name), ", "), series_fields(fragment, series)))
        .collect()
}

/// Numbers keep their digits unless they are converted. Without a suffix they are all floats, so `21` and `21.5` cause no
/// type conflict.
fn series_fields(fragment: MeasurementFragment<'_>, series: Option<&DeviceSeries<'_>>) -> FieldSet {
    let mut fields = FieldSet::new();
    // This fails only for text that is not a valid object, which the caller has excluded.
    let _ = fragment.for_each_value(|value| {
        let conversion = series.map(|series| series.conversion(value.name, &value.unit)).unwrap_or_default();
        let mut key = escape_name(&names::field_name(value.name.series), ", =");
        if conversion == Conversion::Impossible {
            key = format!("{key}_{}", escape_name(&names::tag_value(&value.unit), ", ="));
        }
        for (suffix, number) in value.aggregates() {
            let conversion = if suffix == "count" { Conversion::Identity } else { conversion };
            // A series that is itself called `T_min` wins over the minimum of `T`.
            fields.entry(format!("{key}_{suffix}")).or_insert_with(|| convert(number, conversion));
        }
        fields.insert(key, convert(value.text, conversion));
        Ok(())
    });
    fields
}

fn convert(number: &str, conversion: Conversion) -> String {
    if matches!(conversion, Conversion::Linear { .. })
        && let Ok(parsed) = number.parse()
    {
        return conversion.apply(parsed).to_string();
    }
    number.to_owned()
}

fn string_fields(body: &JsonFields<'_>, names: &[&str]) -> FieldSet {
    let field = |name: &&str| Some(((*name).to_owned(), quote(&json::string(body.get(name)?, name).ok()?)));
    names.iter().filter_map(field).collect()
}

fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for char in text.chars() {
        match char {
            '"' | '\\' => quoted.extend(['\\', char]),
            '\n' | '\r' => quoted.push(' '),
            _ => quoted.push(char),
        }
    }
    quoted.push('"');
    quoted
}

/// Puts a backslash before `separators`.
pub(super) fn escape_name(name: &str, separators: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for char in name.chars() {
        if separators.contains(char) {
            escaped.push('\\');
        }
        escaped.push(char);
    }
    escaped
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use percent_encoding::percent_decode_str;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::{Value, json};
    use tidegate_base::json::MAX_NAME_CHARS;

    use super::*;

    const TIME: &str = "1970-01-01T00:00:01.500Z";

    fn render_lines(body: &[u8], api: &str, device: &str, precision: Precision) -> Vec<u8> {
        LineRenderer {
            precision,
            points: &InfluxPoints::new(1),
            series: None,
            transforms: None,
            message_id: 1,
            api,
            device,
            is_replayed: false,
            is_overtaken: false,
        }
        .render(body)
    }

    fn render(body: &Value, api: &str, device: &str) -> String {
        String::from_utf8(render_lines(body.to_string().as_bytes(), api, device, Precision::Milliseconds)).unwrap()
    }

    #[test]
    fn retried_alarm_keeps_its_status_unless_a_later_message_has_changed_it() {
        let points = InfluxPoints::new(1);
        let render = |message_id, alarm: &str, status: &str, is_overtaken| {
            let body = json!({"id": alarm, "type": alarm, "time": TIME, "text": "Hot", "status": status});
            let renderer = LineRenderer {
                precision: Precision::Seconds,
                points: &points,
                series: None,
                transforms: None,
                message_id,
                api: "alarms",
                device: "",
                is_replayed: false,
                is_overtaken,
            };
            String::from_utf8(renderer.render(body.to_string().as_bytes())).unwrap()
        };
        render(1, "7", "ACTIVE", false);
        render(2, "8", "ACTIVE", false);
        render(3, "7", "CLEARED", false);
        assert_eq!(render(1, "7", "ACTIVE", true), format!(r#"{ALARMS},type=7 text="Hot" 1"#));
        assert!(render(2, "8", "ACTIVE", true).contains(r#"status="ACTIVE""#));
    }

    /// Renders messages in order and then again, as after a failure. Returns the lines of each.
    fn render_all(api: &str, bodies: &[Value]) -> Vec<String> {
        let points = InfluxPoints::new(1);
        let render = |(message_id, body): (i64, &Value)| {
            let renderer = LineRenderer {
                precision: Precision::Seconds,
                points: &points,
                series: None,
                transforms: None,
                message_id,
                api,
                device: "",
                is_replayed: false,
                is_overtaken: false,
            };
            String::from_utf8(renderer.render(body.to_string().as_bytes())).unwrap()
        };
        let lines: Vec<_> = (1..).zip(bodies).map(render).collect();
        assert_eq!(Vec::from_iter((1..).zip(bodies).map(render)), lines, "a repetition adds nothing");
        lines
    }

    #[test]
    fn only_the_first_aggregate_of_a_window_has_the_plain_tags() {
        let reading = json!({"time": TIME, "a": {"T": {"value": 1}}});
        let aggregate = |window: Value| json!({"time": TIME, "a": reading["a"], WINDOW_FRAGMENT: window});
        let [early, rest, late] = [json!({"early": true}), json!({}), json!({"late": true})].map(aggregate);
        let expected = ["", ",tidegate_part=2", ",tidegate_part=3", ",tidegate_part=4", ",tidegate_part=5"];
        assert_eq!(
            render_all("measurements", &[early, rest.clone(), late.clone(), late, reading.clone()]),
            expected.map(|tag| format!("a{tag} T=1 1"))
        );
        assert_eq!(render_all("measurements", &[reading.clone(), reading, rest]), ["a T=1 1"; 3]);
    }

    #[test]
    fn status_of_an_alarm_reaches_all_of_its_points() {
        let alarm = |id: &str, first: u32, second: u32, status: &str| {
            let [first, time] = [first, second].map(|second| format!("1970-01-01T00:00:0{second}Z"));
            json!({"id": id, "firstOccurrenceTime": first, "time": time, "status": status})
        };
        let alarms = [("7", 1, 2, "ACTIVE"), ("7", 1, 3, "ACTIVE"), ("7", 1, 3, "CLEARED"), ("8", 3, 3, "ACTIVE")];
        assert_eq!(
            render_all("alarms", &alarms.map(|(id, first, second, status)| alarm(id, first, second, status))),
            [
                "alarms status=\"ACTIVE\" 2",
                "alarms status=\"ACTIVE\" 3",
                "alarms status=\"CLEARED\" 1\nalarms status=\"CLEARED\" 2\nalarms status=\"CLEARED\" 3",
                "alarms,tidegate_part=2 status=\"ACTIVE\" 3",
            ]
        );
    }

    #[test]
    fn each_fragment_with_a_series_becomes_a_line() {
        let body = br#"{"id":"7","source":{"id":"1","x":{"value":1}},"type":"t","time":"1970-01-01T01:00:01.5+01:00",
            "a":{"T":{"value":21,"unit":"C"},"U":{"value":-1.50E+3},"note":"x","huge":{"value":1e999}},
            "none":{"S":{"value":"1","min":1},"R":{}},"list":[{"value":1}],"b":{"V":{"value":0.1}}}"#;
        for api in ["measurements", "measurementsWithChildren", "test"] {
            let lines = String::from_utf8(render_lines(body, api, "d", Precision::Milliseconds)).unwrap();
            assert_eq!(lines, "a,device=d,type=t T=21,U=-1.50E+3 1500\nb,device=d,type=t V=0.1 1500");
        }
        assert_eq!(render(&json!({"a": {"T": {"value": 1}}, "type": "", "time": "soon"}), "measurements", ""), "a T=1");
    }

    #[test]
    fn aggregates_get_their_own_fields() {
        let body = br#"{"a":{"T_min":{"value":7},"T":{"value":2,"min":1,"max":3,"count":6},"T_max":{"value":8}},
            "tidegate_Window":{"seconds":60,"late":false}}"#;
        assert_eq!(render_lines(body, "measurements", "", Precision::Seconds), b"a T=2,T_count=6,T_max=8,T_min=7");
    }

    #[test]
    fn events_and_alarms_have_string_fields() {
        let body = json!({"type": "t", "time": TIME, "text": "a \"b\"\nc\\", "severity": "MAJOR", "status": "ACTIVE"});
        assert_eq!(render(&body, "eventsWithChildren", "d"), r#"events,device=d,type=t text="a \"b\" c\\" 1500"#);
        let alarm = r#"alarms,device=d,type=t severity="MAJOR",status="ACTIVE",text="a \"b\" c\\" 1500"#;
        assert_eq!(render(&body, "alarms", "d"), alarm);
    }

    #[test]
    fn other_messages_give_nothing() {
        let series = json!({"a": {"T": {"value": 1}}});
        for (body, api) in [(&series, "managedobjects"), (&series, "events"), (&json!([series]), "measurements")] {
            assert_eq!(render(body, api, "d"), "", "{api}");
        }
        assert_eq!(render_lines(br#"{"a":{"T":{"value":1"#, "measurements", "d", Precision::Seconds), b"");
    }

    #[test]
    fn awkward_names_are_escaped_or_replaced() {
        for (name, line) in [
            ("a b,c=d\"", r#"a\ b\,c=d",device=a\ b\,c\=d" a\ b\,c\=d"=1"#),
            ("a\\", "a%5C,device=a%5C a%5C=1"),
            ("a%5C 5%", r"a%255C\ 5%,device=a%255C\ 5% a%255C\ 5%=1"),
            ("\ta\r\n", "%09a%0D%0A,device=%09a%0D%0A %09a%0D%0A=1"),
            ("#°#", "%23°#,device=#°# #°#=1"),
            ("", "_ _=1"),
            ("time", "time,device=time time_=1"),
            ("device", "device,device=device device_=1"),
            ("events", "events_,device=events events=1"),
        ] {
            assert_eq!(render(&json!({name: {name: {"value": 1}}}), "measurements", name), line);
        }
    }

    #[test]
    fn names_and_fragments_are_limited() {
        let line = render(&json!({"a": {"T": {"value": 1}}}), "measurements", &"é".repeat(MAX_NAME_CHARS + 1));
        assert_eq!(line, format!("a,device={} T=1", "é".repeat(MAX_NAME_CHARS)));
        for (fragments, lines) in [(BODY_LIMITS.fields, BODY_LIMITS.fields), (BODY_LIMITS.fields + 1, 0)] {
            let body: Value = (0..fragments).map(|index| (format!("f{index}"), json!({"T": {"value": 1}}))).collect();
            assert_eq!(render(&body, "measurements", "d").lines().count(), lines);
        }
    }

    /// Splits at each `separator` that no backslash escapes.
    fn split(text: &str, separator: char) -> Vec<&str> {
        let mut is_escaped = false;
        let is_separator = |char| {
            let found = char == separator && !is_escaped;
            is_escaped = char == '\\' && !is_escaped;
            found
        };
        text.split(is_separator).collect()
    }

    fn decode(name: &str) -> String {
        percent_decode_str(&name.replace('\\', "")).decode_utf8().unwrap().into_owned()
    }

    const NAME: &str = r#"[a5C%#,= "\\\n\r\t\x00é]{1,8}"#;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(2_000) })]

        #[test]
        fn names_round_trip_and_add_nothing(fragment in NAME, series in NAME, device in NAME, kind in NAME) {
            let body = json!({"type": kind, "time": TIME, &fragment: {&series: {"value": 1}}});
            let line = render(&body, "measurements", &device);
            prop_assert!(!line.contains(char::is_control) && !line.starts_with(['#', ' ']), "{}", line);
            prop_assert!(line.split('\\').skip(1).all(|rest| rest.starts_with([',', ' ', '='])), "{}", line);
            let sections = split(&line, ' ');
            prop_assert_eq!(&sections[2..], ["1500"]);
            let key = split(sections[0], ',');
            prop_assert_eq!(decode(key[0]), fragment);
            let pairs = key[1..].iter().copied().chain(split(sections[1], ','));
            let pairs: Vec<Vec<_>> = pairs.map(|pair| split(pair, '=').into_iter().map(decode).collect()).collect();
            prop_assert_eq!(pairs, [["device", &*device], ["type", &*kind], [&*series, "1"]]);
        }

        #[test]
        fn text_stays_inside_its_quotes(text in NAME) {
            let line = render(&json!({"text": text}), "events", "");
            let parts = split(&line, '"');
            prop_assert_eq!((parts[0], &parts[2..]), ("events text=", &[""][..]));
            let unescaped = parts[1].replace("\\\\", "\u{1}").replace('\\', "").replace('\u{1}', "\\");
            prop_assert_eq!(unescaped, text.replace(['\n', '\r'], " "));
        }
    }
}
