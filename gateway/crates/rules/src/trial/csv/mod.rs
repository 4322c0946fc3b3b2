//! Finds the values of a rule among the series of a CSV file.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use tidegate_base::units::Conversion;
use tidegate_core::devices::address::split_value_address;
use tidegate_csv::{CsvFile, CsvOptions, CsvTable, Sample, Selection, Series, match_key};
use tidegate_plugin::DeviceValue;

use crate::spec::{Rule, ValueRef};

/// The device that stands for `*` in a series that names none.
const ANY_DEVICE: &str = "device";

pub(super) struct CsvValues {
    pub(super) series: Vec<ValueRef>,
    /// Sorted by time, and never empty.
    pub(super) samples: Vec<Sample>,
    pub(super) warnings: Vec<String>,
}

/// Why a series is taken for a value. Of several series for one value, only those with the first reason count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    Mapped,
    /// Its labels name the device.
    Labelled,
    Named,
}

/// Reads the series that a rule needs.
pub(super) fn parse(
    text: &str,
    options: &CsvOptions,
    rule: &Rule,
    zone: &TimeZone,
    max_samples: usize,
) -> Result<CsvValues, String> {
    let is_value = |name: &str| value_named(name, rule).is_some();
    let file = CsvFile::open(text, options, &is_value)?;
    let mapped = file.mapped()?;
    let (series, indexes): (Vec<_>, Vec<_>) = choose(&file, &mapped, rule)?.into_iter().unzip();
    let selection = Selection {
        series: &indexes,
        default_zone: zone,
        max_samples,
        limit_origin: "limits.bulk_bytes",
        keeps_unavailable: true,
    };
    let CsvTable { mut samples, formats, mut warnings, .. } = file.read(&selection)?;
    convert_units(&mut samples, &series, formats.iter().map(|format| &*format.unit), rule)?;
    for (index, format) in indexes.iter().zip(formats).filter(|(_, format)| format.is_unit_inferred) {
        let name = &file.series()[*index].name;
        warnings.push(format!("{name} is read in {}; for another unit, add --unit '{name}=UNIT'", format.unit));
    }
    let is_unused = |index: &usize| {
        let series = &file.series()[*index];
        series.has_labels() && series.number_count() > 0 && !indexes.contains(index) && !mapped.contains_key(index)
    };
    let unused = file.list((0..file.series().len()).filter(is_unused));
    if !unused.is_empty() {
        warnings.push(format!("ignoring series that match no value of the rule: {unused}; to use one, add --map"));
    }
    if let Some(index) = find_conflict(&samples, series.len()) {
        warnings.push(format!(
            "{} has different numbers at one time; if they are from several sensors, name the column that tells them \
             apart with --group-by",
            series[index]
        ));
    }
    Ok(CsvValues { series, samples, warnings })
}

/// Converts the numbers from the unit of each series to the rule's. A series without a unit is taken to have the rule's.
fn convert_units<'a>(
    samples: &mut [Sample],
    series: &[ValueRef],
    units: impl Iterator<Item = &'a str>,
    rule: &Rule,
) -> Result<(), String> {
    let mut conversions = Vec::new();
    for (value, from) in series.iter().zip(units) {
        let to = rule.unit_of(value).map_or("", |unit| &**unit);
        let conversion = Conversion::between(from, to);
        if conversion == Conversion::Impossible {
            return Err(format!(
                "has {value} in {from}, which cannot be converted to the rule's {to}; correct it with --unit"
            ));
        }
        conversions.push(conversion);
    }
    for sample in samples {
        if let Some(DeviceValue::Number(number)) = &mut sample.value {
            *number = conversions[sample.series].apply(*number);
        }
    }
    Ok(())
}

/// Returns each value with the index of its series, sorted by value so that the order of the columns does not matter.
fn choose(file: &CsvFile<'_>, mapped: &BTreeMap<usize, &str>, rule: &Rule) -> Result<Vec<(ValueRef, usize)>, String> {
    let aliases = Vec::from_iter(rule.reads().map(|(alias, _)| alias));
    let mut candidates = Vec::new();
    for (index, series) in file.series().iter().enumerate() {
        let found = match mapped.get(&index) {
            Some(&"") => None,
            Some(name) => {
                let error = || format!("--map: the rule does not read '{name}'; it has {}", aliases.join(", "));
                Some((value_named(name, rule).ok_or_else(error)?, Reason::Mapped))
            }
            None => find_value(series, rule, file.series().len() == 1),
        };
        candidates.extend(found.map(|(value, reason)| (without_wildcard(value, series), reason, index)));
    }
    candidates.sort();
    candidates.dedup_by(|later, earlier| later.0 == earlier.0 && later.1 > earlier.1);
    file.check_distinct(candidates.iter().map(|(value, _, index)| (*index, value)))?;
    if candidates.is_empty() {
        return Err(format!(
            "has no header that names a value of the rule; expected: time,{}. It has {}; use one with --map '{}={}'",
            aliases.join(","),
            file.list(0..file.series().len()),
            file.series()[0].name,
            aliases.first().unwrap_or(&"ALIAS")
        ));
    }
    Ok(candidates.into_iter().map(|(value, _, index)| (value, index)).collect())
}

fn find_value(series: &Series, rule: &Rule, is_only_series: bool) -> Option<(ValueRef, Reason)> {
    let keys = series.match_keys();
    let own_key = series.quantity().map(|name| match_key("", name));
    let with_key = |is_accepted: &dyn Fn(&String) -> bool| {
        let reads = rule.reads().map(|(_, read)| read).filter(|read| !read.is_wildcard());
        only(reads.filter(|read| is_accepted(&match_key(&read.device, &read.value))))
    };
    if let Some(value) = with_key(&|key| keys.contains(key) && own_key.as_ref() != Some(key)) {
        return Some((value, Reason::Labelled));
    }
    let named = series.headers().into_iter().chain(series.quantity()).find_map(|name| value_named(name, rule));
    // Home Assistant calls the column of every entity `state`, which does not make a temperature `door/state`.
    let is_header_shared = series.quantity().is_none() && series.has_labels() && !is_only_series;
    let named = named.filter(|value| !is_header_shared || value.is_wildcard());
    let value = named.or_else(|| with_key(&|key| own_key.as_ref() == Some(key)));
    Some((value.or_else(|| wildcard_value(series, rule))?, Reason::Named))
}

/// The value that a name means: an alias, `DEVICE/VALUE`, or a name that only one of the values has.
fn value_named(name: &str, rule: &Rule) -> Option<ValueRef> {
    if let Some((device, value)) = split_value_address(name) {
        let named = ValueRef::new(device, &value);
        let is_read = rule.reads().any(|(_, read)| *read == named || (read.is_wildcard() && read.value == named.value));
        return is_read.then_some(named);
    }
    let exact = rule.reads().find(|(alias, _)| *alias == name);
    if let Some((_, read)) = exact.or_else(|| rule.reads().find(|(alias, _)| alias.eq_ignore_ascii_case(name))) {
        return Some(read.clone());
    }
    only(rule.reads().map(|(_, read)| read).filter(|read| read.value.eq_ignore_ascii_case(name)))
}

/// Finds `door/battery` for `*/battery` in a series such as `sensor.door_battery`.
fn wildcard_value(series: &Series, rule: &Rule) -> Option<ValueRef> {
    let proposed = ValueRef::proposed_for(series, None)?;
    rule.reads().filter(|(_, read)| read.is_wildcard()).find_map(|(_, read)| {
        let name = match_key("", &read.value);
        if match_key("", &proposed.value) == name {
            return Some(ValueRef::new(&proposed.device, &read.value));
        }
        let key = match_key(&proposed.device, &proposed.value);
        let device = key.strip_suffix(&name)?.strip_suffix('_')?;
        series.quantity().is_none().then(|| ValueRef::new(device, &read.value))
    })
}

/// Several aliases can read one value.
fn only<'a>(mut values: impl Iterator<Item = &'a ValueRef>) -> Option<ValueRef> {
    let first = values.next()?;
    values.all(|other| other == first).then(|| first.clone())
}

fn without_wildcard(value: ValueRef, series: &Series) -> ValueRef {
    if !value.is_wildcard() {
        return value;
    }
    let proposed = ValueRef::proposed_for(series, None);
    ValueRef::new(proposed.as_ref().map_or(ANY_DEVICE, |proposed| &proposed.device), &value.value)
}

/// Returns a series that has different numbers at one time.
fn find_conflict(samples: &[Sample], series_count: usize) -> Option<usize> {
    let mut previous: Vec<Option<&Sample>> = vec![None; series_count];
    let mut numbers = samples.iter().filter(|sample| matches!(sample.value, Some(DeviceValue::Number(_))));
    let conflict = numbers.find(|sample| {
        let previous = previous[sample.series].replace(sample);
        previous.is_some_and(|previous| previous.time_ms == sample.time_ms && previous.value != sample.value)
    });
    conflict.map(|sample| sample.series)
}
