//! Decides which field each value is imported into.
//!
//! InfluxDB lets a field have another type in each shard, and Tidegate has one. A field keeps the type that it has
//! here, or else gets that of its newest value, because writers continue with that one. A value of another type is
//! converted if that is exact. Otherwise it goes into a field such as `load_string`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use tidegate_influx::import::document::{FieldTypes, ImportedField, ImportedType};
use tidegate_influx::import::is_field_address;

use super::source::survey::{SourceColumn, SourceSeries};

pub(super) struct SeriesPlan {
    pub(super) source: SourceSeries,
    /// The database in the gateway.
    pub(super) database: String,
    /// Sorted by name.
    pub(super) fields: Vec<ImportedField>,
    /// For each column of the source.
    pub(super) routes: Vec<ColumnRoute>,
}

/// Indexes into [`SeriesPlan::fields`].
#[derive(Clone, Copy)]
pub(super) struct ColumnRoute {
    pub(super) field: usize,
    /// Takes the values that cannot be converted, if `field` has another type than the column.
    pub(super) fallback: Option<usize>,
}

impl SeriesPlan {
    /// The address of its device.
    pub(super) fn name(&self) -> String {
        format!("{}:{}", self.database, self.source.key)
    }

    fn new(source: SourceSeries, database: &str, types: &BTreeMap<String, ImportedType>) -> Self {
        let own_names = BTreeSet::from_iter(source.columns.iter().map(|column| &column.field));
        let mut fields = BTreeMap::from_iter(own_names.iter().map(|name| ((*name).clone(), types[*name])));
        let mut fallbacks = Vec::new();
        for SourceColumn { field, field_type, .. } in &source.columns {
            if types[field] == *field_type {
                fallbacks.push(None);
                continue;
            }
            let mut name = format!("{field}_{}", field_type.name());
            while own_names.contains(&name) || types.get(&name).is_some_and(|taken| taken != field_type) {
                name.push('_');
            }
            fields.insert(name.clone(), *field_type);
            fallbacks.push(Some(name));
        }
        let fields = fields.into_iter().map(|(name, field_type)| ImportedField { name, field_type, copy_to: None });
        let fields = Vec::from_iter(fields);
        let index_of = |name: &String| fields.partition_point(|field| field.name < *name);
        let mut routes = Vec::new();
        for (column, fallback) in source.columns.iter().zip(fallbacks) {
            routes.push(ColumnRoute { field: index_of(&column.field), fallback: fallback.as_ref().map(index_of) });
        }
        Self { source, database: database.to_owned(), fields, routes }
    }

    /// A warning for each column whose field has another type.
    pub(super) fn type_warnings(&self) -> impl Iterator<Item = String> {
        self.routes.iter().filter_map(|route| {
            let (field, fallback) = (&self.fields[route.field], &self.fields[route.fallback?]);
            let converts = field.field_type.is_number() && fallback.field_type.is_number();
            Some(format!(
                "the field {} of {}:{} has the type {}, so its {} values {}go into {}",
                field.name,
                self.database,
                self.source.measurement,
                field.field_type.name(),
                fallback.field_type.name(),
                if converts { "are converted, or if that is not exact, " } else { "" },
                fallback.name
            ))
        })
    }
}

/// Plans the series of one database. `types` are those that it has in the gateway.
pub(super) fn plan_database(mut all: Vec<SourceSeries>, database: &str, mut types: FieldTypes) -> Vec<SeriesPlan> {
    all.sort_by(|a, b| a.key.cmp(&b.key));
    let mut newest = BTreeMap::new();
    for series in &all {
        for column in &series.columns {
            let known = newest.entry((&series.measurement, &column.field)).or_insert(column);
            if column.last_ns > known.last_ns {
                *known = column;
            }
        }
    }
    for ((measurement, field), column) in newest {
        types.entry(measurement.clone()).or_default().entry(field.clone()).or_insert(column.field_type);
    }
    let plan = |series: SourceSeries| {
        let types = &types[&series.measurement];
        SeriesPlan::new(series, database, types)
    };
    all.into_iter().map(plan).collect()
}

/// Applies one `--map`, and returns its source and target. Both can contain equals signs, so each one is tried.
pub(super) fn apply_map<'a>(plans: &mut [SeriesPlan], map: &'a str) -> anyhow::Result<(&'a str, &'a str)> {
    let mut splits = map.match_indices('=').map(|(offset, _)| (&map[..offset], &map[offset + 1..]));
    let found = splits.find_map(|(source, target)| Some((source, target, find_field(plans, source)?)));
    let (source, target, (series, index)) = found.with_context(|| {
        format!(
            "--map '{map}' names no listed field; write SERIES/MEASUREMENT.FIELD=DEVICE/VALUE, as in \
             'telegraf:mem,host=pi/mem.used=pi/memory'"
        )
    })?;
    let SeriesPlan { fields, routes, .. } = &mut plans[series];
    ensure!(fields[index].field_type.is_number(), "--map: {source} is not a number");
    ensure!(fields[index].copy_to.is_none(), "--map: {source} is mapped twice; use a second run");
    let fallbacks = routes.iter().filter(|route| route.field == index).filter_map(|route| route.fallback);
    for index in fallbacks.chain([index]) {
        if fields[index].field_type.is_number() {
            fields[index].copy_to = Some(target.to_owned());
        }
    }
    Ok((source, target))
}

fn find_field(plans: &[SeriesPlan], address: &str) -> Option<(usize, usize)> {
    plans.iter().enumerate().find_map(|(index, SeriesPlan { source, database, fields, .. })| {
        let is_named =
            |field: &ImportedField| is_field_address(address, database, &source.key, &source.measurement, &field.name);
        Some((index, fields.iter().position(is_named)?))
    })
}
