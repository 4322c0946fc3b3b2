//! The outline of a site file: its sections, and the named items in them.

use std::collections::BTreeMap;

use serde_json::Value;
use tidegate_base::config::Config;
use tidegate_base::json::{MAX_NAME_CHARS, is_too_long};
use tidegate_feature::Features;
use tidegate_feature::site_file::field_errors::{DocumentPath, FieldErrors, Fields};
use tidegate_feature::site_file::{ItemKind, SectionOutline, SectionShape, SiteFileItem};

const BELONGS_IN_CONFIGURATION: &str = "belongs in the configuration file, which `tidegate serve --config` takes";

/// The name of the one item that `[site]` or `[retention]` describes.
pub(super) const SETTINGS_NAME: &str = "settings";

/// Splits a site file into its items, sorted by name. Kinds without items are absent, except for an empty section that is
/// [optional](SectionShape::Optional).
pub(super) fn split(
    features: Features,
    config: &Config,
    document: Value,
    errors: &mut FieldErrors,
) -> BTreeMap<ItemKind, Vec<SiteFileItem>> {
    let mut items = BTreeMap::new();
    split_section(features, config, document, &[], &DocumentPath::default(), errors, &mut items);
    items
}

fn split_section(
    features: Features,
    config: &Config,
    value: Value,
    section: &[&str],
    path: &DocumentPath,
    errors: &mut FieldErrors,
    items: &mut BTreeMap<ItemKind, Vec<SiteFileItem>>,
) {
    let Value::Object(table) = value else { return errors.add(path, "must be a table") };
    let outlines = features.outlines();
    let outline = outlines.iter().copied().find(|outline| outline.path == section);
    if let Some(SectionOutline { kind, shape: SectionShape::SingleTable, .. }) = outline {
        items.insert(kind, vec![SiteFileItem { name: SETTINGS_NAME.to_owned(), path: path.clone(), fields: table }]);
        return;
    }
    if let Some(SectionOutline { kind, shape: SectionShape::Optional, .. }) = outline {
        items.entry(kind).or_default();
    }
    for (name, value) in table {
        // Each table and each error below the name has a copy of it.
        if is_too_long(&name) {
            errors.add(path, format!("has a name that is longer than {MAX_NAME_CHARS} characters"));
            continue;
        }
        let path = path.join(&name);
        let inner = [section, &[name.as_str()]].concat();
        let is_setting = config.has_name(&inner.join("."));
        let Some(SectionOutline { kind, shape, .. }) = outline else {
            if outlines.iter().any(|outline| outline.path.starts_with(&inner)) {
                split_section(features, config, value, &inner, &path, errors, items);
            } else if is_setting {
                errors.add(&path, BELONGS_IN_CONFIGURATION);
            } else if section.is_empty() && !value.is_object() && !value.is_array() {
                errors.add(&path, "is not a section of a site file; give a file of variables with --variables");
            } else {
                let known = Vec::from_iter(outlines.iter().map(|outline| outline.path.join("."))).join(", ");
                errors.add(&path, format!("is not a section of a site file; the sections are {known}"));
            }
            continue;
        };
        if is_setting && !value.is_object() && !value.is_array() {
            errors.add(&path, BELONGS_IN_CONFIGURATION);
            continue;
        }
        let tables: Vec<_> = match value {
            Value::Array(tables) if shape == SectionShape::Repeatable => {
                tables.into_iter().enumerate().map(|(index, table)| (path.join(&index.to_string()), table)).collect()
            }
            table => vec![(path, table)],
        };
        for (path, table) in tables {
            if let Value::Object(fields) = table {
                items.entry(kind).or_default().push(SiteFileItem { name: name.clone(), path, fields });
            } else {
                errors.add(&path, format!("must be a table, as in [{}.NAME]", section.join(".")));
            }
        }
    }
}

/// The tables of a section's named items, also those in arrays.
pub(super) fn tables_mut<'a>(document: &'a mut Value, section: &str) -> impl Iterator<Item = &'a mut Fields> + use<'a> {
    let items = document.get_mut(section).and_then(Value::as_object_mut).into_iter().flatten();
    let tables = items.flat_map(|(_, item)| match item {
        Value::Array(tables) => &mut tables[..],
        table => std::slice::from_mut(table),
    });
    tables.filter_map(Value::as_object_mut)
}

/// Builds a section from named items. Items of the same name become an array, in their given order.
pub(super) fn build_section(shape: SectionShape, items: Vec<(String, Fields)>) -> Value {
    if shape == SectionShape::SingleTable {
        return items.into_iter().flat_map(|(_, fields)| fields).collect();
    }
    let mut by_name: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for (name, fields) in items {
        by_name.entry(name).or_default().push(fields.into());
    }
    let to_value = |mut tables: Vec<Value>| if tables.len() == 1 { tables.remove(0) } else { tables.into() };
    by_name.into_iter().map(|(name, tables)| (name, to_value(tables))).collect()
}
