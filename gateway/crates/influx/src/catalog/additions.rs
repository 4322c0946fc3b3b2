//! Decides which new series and fields a batch may add to a catalog. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::message::Tenant;
use tidegate_influxql::{FieldKey, SeriesKey};
use tidegate_server::access::DEFAULT_TENANT;

use super::model::{Catalog, MeasurementSchema, TIME_KEY, Tags};
use crate::line_protocol::Line;
use crate::settings::InfluxConfig;

/// One less than the gateway's limit on names, because a reserved name gets an underscore.
const MAX_NAME_CHARS: usize = 255;
const MAX_TAG_VALUE_BYTES: usize = 4096;
/// Home Assistant writes the attributes of all entities without a unit into one measurement.
const MAX_FIELDS_PER_MEASUREMENT: usize = 5000;
/// The memory for all names, for each series that the tenant may have.
const BYTES_PER_SERIES: usize = 1024;
/// Stands for the device of a new series until that is created.
const NO_DEVICE: u64 = 0;

#[derive(Clone, Copy)]
pub(crate) struct CatalogLimits {
    pub(crate) series: usize,
    values_per_tag: usize,
}

impl CatalogLimits {
    pub(crate) fn of_tenant(config: &InfluxConfig, tenant: &Tenant) -> Self {
        let divisor = if tenant.as_str() == DEFAULT_TENANT { 1 } else { 4 };
        Self { series: config.series_per_tenant / divisor, values_per_tag: config.values_per_tag }
    }

    /// The memory for all names.
    pub(crate) fn bytes(self) -> usize {
        self.series * BYTES_PER_SERIES
    }
}

/// The distinct values of each tag of one measurement.
type TagValues<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// What the lines of one batch add to one database.
pub(super) struct Additions<'a> {
    before: &'a Catalog,
    database: &'a str,
    limits: CatalogLimits,
    /// Collected for the measurements that get a new series.
    tag_values: BTreeMap<&'a str, TagValues<'a>>,
    pub(super) after: Catalog,
    /// Each with its measurement.
    pub(super) series: Vec<(&'a str, Tags)>,
    pub(super) fields: Vec<(&'a str, FieldKey)>,
}

impl<'a> Additions<'a> {
    pub(super) fn new(before: &'a Catalog, database: &'a str, limits: CatalogLimits) -> Self {
        let after = before.clone();
        Self { before, database, limits, tag_values: BTreeMap::new(), after, series: Vec::new(), fields: Vec::new() }
    }

    /// Adds all that is new in a line, or nothing. `check_device` may refuse a new series.
    pub(super) fn add(
        &mut self,
        line: &'a Line<'_>,
        check_device: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        if let Some(known) = self.after.resolve(self.database, line) {
            return known.map(drop);
        }
        check_names(line)?;
        let empty = MeasurementSchema::default();
        let schema = self.after.measurement(self.database, &line.measurement).unwrap_or(&empty);
        let new_fields: Vec<_> = line
            .fields
            .iter()
            .filter(|field| field.key != TIME_KEY && !schema.fields.contains_key(&*field.key))
            .collect();
        if schema.fields.len() + new_fields.len() > MAX_FIELDS_PER_MEASUREMENT {
            return Err(format!(
                "measurement \"{}\" would have more than {MAX_FIELDS_PER_MEASUREMENT} fields; use several measurements",
                line.measurement
            ));
        }
        if self.after.bytes >= self.limits.bytes() {
            return Err("the names of all tags and fields take too much memory; delete the devices of unused series, \
                        or raise influx.series_per_tenant"
                .to_owned());
        }
        if schema.find(&line.tags).is_err() {
            check_device()?;
            self.add_series(line)?;
        }
        for field in new_fields {
            self.after.add_field(self.database, &line.measurement, &field.key, field.field_type);
            self.fields
                .push((&line.measurement, FieldKey { name: field.key.to_string(), field_type: field.field_type }));
        }
        Ok(())
    }

    fn add_series(&mut self, line: &'a Line<'_>) -> Result<(), String> {
        let measurement = &*line.measurement;
        let stored = self.before.measurement(self.database, measurement);
        let tag_values = self.tag_values.entry(measurement).or_insert_with(|| collect_tag_values(stored));
        for (key, value) in &line.tags {
            let is_full = |values: &BTreeSet<&str>| values.len() >= self.limits.values_per_tag;
            if tag_values.get(&**key).is_some_and(|values| is_full(values) && !values.contains(&**value)) {
                return Err(format!(
                    "max-values-per-tag limit exceeded: tag \"{key}\" of measurement \"{measurement}\" has {} values; \
                     write it as a field, or raise influx.values_per_tag",
                    self.limits.values_per_tag
                ));
            }
        }
        if self.after.series_count >= self.limits.series {
            let widest = tag_values.iter().max_by_key(|(_, values)| values.len());
            let cause = widest.map(|(key, values)| {
                format!(", and tag \"{key}\" of measurement \"{measurement}\" has {} values", values.len())
            });
            return Err(format!(
                "max-series limit exceeded: there are {} series{}; delete the devices of unused series, or raise \
                 influx.series_per_tenant",
                self.after.series_count,
                cause.unwrap_or_default()
            ));
        }
        for (key, value) in &line.tags {
            tag_values.entry(key).or_default().insert(value);
        }
        let tags: Tags = line.tags.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        self.after.set_series(self.database, measurement, SeriesKey { id: NO_DEVICE, tags: tags.clone() });
        self.series.push((measurement, tags));
        Ok(())
    }
}

fn collect_tag_values(schema: Option<&MeasurementSchema>) -> TagValues<'_> {
    let mut tag_values = TagValues::new();
    for series in schema.into_iter().flat_map(|schema| &schema.series) {
        for (key, value) in series.tags.iter() {
            tag_values.entry(key).or_default().insert(value);
        }
    }
    tag_values
}

fn check_names(line: &Line<'_>) -> Result<(), String> {
    check_name("measurement", &line.measurement)?;
    for (key, value) in &line.tags {
        check_name("tag key", key)?;
        if key == TIME_KEY {
            return Err("invalid tag key: a tag cannot be called \"time\"".to_owned());
        }
        if value.len() > MAX_TAG_VALUE_BYTES {
            return Err(format!("tag \"{key}\" is longer than {MAX_TAG_VALUE_BYTES} bytes; write it as a field"));
        }
    }
    if line.fields.iter().all(|field| field.key == TIME_KEY) {
        return Err("invalid field name: the only field cannot be called \"time\"".to_owned());
    }
    line.fields.iter().try_for_each(|field| check_name("field key", &field.key))
}

/// SQLite's JSON functions end a name at U+0000.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), String> {
    if name.is_empty() || name.chars().count() > MAX_NAME_CHARS || name.contains('\0') {
        return Err(format!("invalid {kind}: a name has 1 to {MAX_NAME_CHARS} characters, and no U+0000"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::line_protocol::{Precision, parse_line};

    /// Checks that only the last line is refused, within one batch and in a batch of its own, and that it adds nothing.
    fn assert_last_is_refused(max_series: usize, lines: &[impl AsRef<[u8]>], reason: &str) {
        let limits = CatalogLimits { series: max_series, values_per_tag: 3 };
        let lines: Vec<_> =
            lines.iter().map(|line| parse_line(line.as_ref(), Precision::NANOSECONDS).unwrap()).collect();
        let (last, accepted) = lines.split_last().unwrap();
        let empty = Catalog::default();
        let mut same_batch = Additions::new(&empty, "db", limits);
        for line in accepted {
            same_batch.add(line, || Ok(())).unwrap();
        }
        let stored = same_batch.after.clone();
        for mut batch in [same_batch, Additions::new(&stored, "db", limits)] {
            let error = batch.add(last, || Ok(())).unwrap_err();
            assert!(error.contains(reason), "{error}");
            assert_eq!(batch.after.bytes, stored.bytes);
        }
    }

    #[test]
    fn limits_name_the_tag_that_reaches_them() {
        let lines = ["m,id=1,a=x f=1", "m,id=2,a=x f=1", "m,id=3,a=x f=1", "m,id=3,a=y f=1", "m,id=4,a=x g=1"];
        assert_last_is_refused(100, &lines, "max-values-per-tag limit exceeded: tag \"id\"");
        assert_last_is_refused(2, &lines[..3], "there are 2 series, and tag \"id\"");
    }

    #[test]
    fn fields_and_names_have_limits() {
        let fields = |line: usize| (0..1000).map(|index| format!("f{line}_{index}=1")).collect::<Vec<_>>().join(",");
        let lines: Vec<_> = (0..6).map(|line| format!("m {}", fields(line))).collect();
        assert_last_is_refused(1000, &lines, "more than 5000 fields");
        assert_last_is_refused(10, &lines[..2], "too much memory");
        assert_last_is_refused(10, &[255, 256].map(|chars| format!("m {}=1", "é".repeat(chars))), "invalid field key");
        assert_last_is_refused(10, &[4096, 4097].map(|bytes| format!("m,t={} f=1", "a".repeat(bytes))), "tag \"t\"");
        assert_last_is_refused(10, &["a\0 f=1"], "invalid measurement");
        assert_last_is_refused(10, &["m,time=1 f=1"], "invalid tag key");
        assert_last_is_refused(10, &["m time=1,f=1", "m time=1"], "invalid field name");
    }

    #[test]
    fn a_field_has_one_type_in_all_series_of_its_measurement() {
        assert_last_is_refused(10, &["m,a=1 f=1", "n f=1i", "m,a=2 e=1,f=1i"], "is type integer, already exists");
    }
}
