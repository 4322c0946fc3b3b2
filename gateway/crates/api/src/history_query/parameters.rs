//! Parses the parameters of a history query.

use std::ops::Range;

use jiff::tz::TimeZone;
use tidegate_base::json::InvalidInput;
use tidegate_base::text::{join_with_or, shorten};
use tidegate_base::time::time_input::{parse_bound, parse_relative};
use tidegate_base::time::time_zones;
use tidegate_base::time::timestamps::{END_MS, format_ms};
use tidegate_core::devices::address::split_value_address;
use tidegate_core::history_query::aggregate::Aggregate;
use tidegate_core::history_query::steps::Steps;
use tidegate_core::parameters::{QueryParameters, parse_flag, reject_unknown_parameters};
use tidegate_server::http::openapi::{Parameter, schema};
use tidegate_server::http::request::parameter;

pub(super) const MAX_VALUES: usize = 200;
const MAX_NAME_BYTES: usize = 1024;
const MAX_ECHO_CHARS: usize = 80;
const PER_VALUE: [&str; 4] = ["value", "device", "fragment", "aggregate"];
const PER_QUERY: [&str; 8] = ["from", "to", "step", "timeZone", "format", "limit", "skipDamaged", "notices"];

#[derive(Debug)]
pub(super) struct RequestedValue {
    pub(super) device: String,
    pub(super) name: String,
    /// If set, `name` is the series within this fragment.
    pub(super) fragment: Option<String>,
    /// Empty for the default.
    pub(super) aggregates: Vec<Aggregate>,
}

#[derive(Debug)]
pub(super) struct HistoryRequest {
    pub(super) values: Vec<RequestedValue>,
    pub(super) from_ms: Option<i64>,
    pub(super) to_ms: Option<i64>,
    pub(super) step_text: Option<String>,
    pub(super) steps: Option<Steps>,
    pub(super) zone: TimeZone,
    pub(super) is_csv: bool,
    pub(super) max_rows: Option<u64>,
    pub(super) skips_damaged: bool,
    /// JSON has the notices in any case.
    pub(super) appends_notices: bool,
}

impl HistoryRequest {
    pub(super) fn parse(query: &QueryParameters<'_>, site_zone: &TimeZone, now_ms: i64) -> Result<Self, InvalidInput> {
        check_parameter_names(query, &[], &PER_QUERY)?;
        let text = |name| parameter(query, name).map(str::trim);
        let invalid = |name: &'static str| move |reason: String| InvalidInput::new(name, reason);

        let zone = text("timeZone").map_or(Ok(site_zone.clone()), time_zones::find).map_err(invalid("timeZone"))?;
        let mut steps = text("step").map(|text| Steps::parse(text, &zone)).transpose().map_err(invalid("step"))?;
        let bound = |name| text(name).map(|text| parse_bound(text, &zone, now_ms)).transpose().map_err(invalid(name));
        let to_ms = bound("to")?;
        let mut from_ms = bound("from")?;
        if let Some(to_ms) = to_ms.filter(|to_ms| *to_ms <= from_ms.unwrap_or(0)) {
            let reason = format!("{} must be after `from`; the period ends just before `to`", format_ms(to_ms));
            return Err(InvalidInput::new("to", reason));
        }
        // Otherwise the first day of `from=7d&step=1d` would be only part of a day.
        if let Some(steps) = &mut steps
            && let Some(time_ms) = text("from").and_then(|text| parse_relative(text, &zone, now_ms))
        {
            from_ms = Some(steps.containing(time_ms).start.max(0));
        }

        let is_csv = match text("format").map(str::to_ascii_lowercase).as_deref() {
            None | Some("json") => false,
            Some("csv") => true,
            Some(_) => return Err(InvalidInput::new("format", "must be json or csv")),
        };
        let max_rows = text("limit").map(str::parse).transpose();
        let max_rows = max_rows.map_err(|_| InvalidInput::new("limit", "must be a number of rows"))?;
        if steps.is_none() && text("aggregate").is_some() {
            return Err(InvalidInput::new("aggregate", "needs a step, such as 1h or 1d"));
        }
        Ok(Self {
            values: parse_values(query, MAX_VALUES)?,
            from_ms,
            to_ms,
            step_text: text("step").map(str::to_owned),
            steps,
            zone,
            is_csv,
            max_rows,
            skips_damaged: parse_flag(query, "skipDamaged")?,
            appends_notices: parse_flag(query, "notices")?,
        })
    }

    pub(super) fn period(&self) -> Range<i64> {
        self.from_ms.unwrap_or(0)..self.to_ms.unwrap_or(END_MS)
    }
}

/// Refuses unknown parameters, and repetitions of those in `per_query`.
pub(super) fn check_parameter_names(
    query: &QueryParameters<'_>,
    more_per_value: &[&str],
    per_query: &[&str],
) -> Result<(), InvalidInput> {
    reject_unknown_parameters(query, &[&PER_VALUE[..], more_per_value, per_query].concat())?;
    match per_query.iter().find(|name| all(query, name).len() > 1) {
        Some(name) => Err(InvalidInput::new(name, "is given more than once")),
        None => Ok(()),
    }
}

pub(super) fn describe_per_value(name: &str, description: &str) -> Parameter {
    let description = format!("{description} Give it once, or once for each value.");
    Parameter::query(name, &description).schema(schema::<Vec<String>>())
}

fn all<'q>(query: &'q QueryParameters<'_>, name: &str) -> Vec<&'q str> {
    query.iter().filter(|(other, _)| other == name).map(|(_, text)| &**text).collect()
}

/// Pairs by index rather than by adjacency, because some clients sort parameters by name.
pub(super) fn per_value<'q>(
    query: &'q QueryParameters<'_>,
    name: &str,
    count: usize,
) -> Result<Vec<&'q str>, InvalidInput> {
    let texts = all(query, name);
    match texts[..] {
        [] => Ok(vec![""; count]),
        [text] => Ok(vec![text; count]),
        _ if texts.len() == count => Ok(texts),
        _ => Err(InvalidInput::new(name, "must be given once for all values, or once for each value")),
    }
}

pub(super) fn parse_values(
    query: &QueryParameters<'_>,
    max_values: usize,
) -> Result<Vec<RequestedValue>, InvalidInput> {
    let invalid = |reason: String| InvalidInput::new("value", reason);
    let texts = all(query, "value");
    if !(1..=max_values).contains(&texts.len()) {
        return Err(invalid(format!(
            "name 1 to {max_values} values, as in value=inside/temperature&value=inside/humidity"
        )));
    }
    let devices = per_value(query, "device", texts.len())?;
    let fragments = per_value(query, "fragment", texts.len())?;
    let aggregates = per_value(query, "aggregate", texts.len())?;
    let mut values = Vec::new();
    for (index, text) in texts.into_iter().enumerate() {
        let (device, name) = match devices[index] {
            "" => split_value_address(text).unwrap_or_default(),
            device => (device, text.to_owned()),
        };
        let fragment = fragments[index];
        let echo = shorten(text, MAX_ECHO_CHARS);
        if device.is_empty() || name.is_empty() {
            return Err(invalid(format!("'{echo}' is not DEVICE/VALUE, as in inside/temperature")));
        }
        if device.len() + fragment.len() + name.len() > MAX_NAME_BYTES {
            return Err(invalid(format!("'{echo}' and its device are longer than {MAX_NAME_BYTES} bytes")));
        }
        values.push(RequestedValue {
            device: device.to_owned(),
            name,
            fragment: (!fragment.is_empty()).then(|| fragment.to_owned()),
            aggregates: parse_aggregates(aggregates[index])?,
        });
    }
    Ok(values)
}

fn parse_aggregates(list: &str) -> Result<Vec<Aggregate>, InvalidInput> {
    let mut aggregates = Vec::new();
    for name in list.split(',').map(str::trim).filter(|name| !name.is_empty()) {
        let Some(aggregate) = Aggregate::ALL.into_iter().find(|known| name.eq_ignore_ascii_case(known.name())) else {
            let known = join_with_or(Aggregate::ALL.into_iter().map(Aggregate::name));
            return Err(InvalidInput::new("aggregate", format!("'{}' is not {known}", shorten(name, MAX_ECHO_CHARS))));
        };
        if !aggregates.contains(&aggregate) {
            aggregates.push(aggregate);
        }
    }
    Ok(aggregates)
}
