//! The outline of a site file: its sections, and the named items in them.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_base::config::Config;
use tidegate_base::json::{MAX_NAME_CHARS, is_too_long};
use tidegate_server::access::Role;

use super::field_errors::{DocumentPath, FieldErrors, Fields};

const BELONGS_IN_CONFIGURATION: &str = "belongs in the configuration file, which `tidegate serve --config` takes";

/// The name of the one item that `[site]` or `[retention]` describes.
pub(super) const SETTINGS_NAME: &str = "settings";

/// The kinds of items, in the order in which they are created and updated. Whatever receives messages comes before
/// what sends them, so that no message gets past. Deletions run in the reverse order. Device settings, `[site]` and rules
/// change together with the inputs, and tables together with the plugins that read them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
#[expect(missing_docs, reason = "each variant is named after its section")]
pub enum ItemKind {
    Destination,
    Plugin,
    Table,
    Stream,
    Topic,
    Output,
    Subscription,
    DeviceSettings,
    Input,
    MqttPermissions,
    Bridge,
    Chart,
    Retention,
    Site,
    Rule,
}

impl ItemKind {
    pub(super) const ALL: [Self; 15] = [
        Self::Plugin,
        Self::Stream,
        Self::Topic,
        Self::Output,
        Self::Subscription,
        Self::Input,
        Self::MqttPermissions,
        Self::Site,
        Self::Rule,
        Self::Bridge,
        Self::Destination,
        Self::Retention,
        Self::Chart,
        Self::DeviceSettings,
        Self::Table,
    ];

    /// The names that lead to the section.
    pub(super) fn section(self) -> &'static [&'static str] {
        match self {
            Self::Destination => &["destinations"],
            Self::Plugin => &["plugins"],
            Self::Table => &["tables"],
            Self::Stream => &["streams"],
            Self::Topic => &["topics"],
            Self::Output => &["outputs"],
            Self::Subscription => &["subscriptions"],
            Self::DeviceSettings => &["devices"],
            Self::Input => &["inputs"],
            Self::MqttPermissions => &["mqtt", "permissions"],
            Self::Bridge => &["bridges"],
            Self::Chart => &["charts"],
            Self::Retention => &["retention"],
            Self::Site => &["site"],
            Self::Rule => &["rules"],
        }
    }

    /// The role that the kind's own routes require for changes.
    pub(super) fn role(self) -> Role {
        match self {
            Self::Plugin | Self::Table => Role::TidegatePluginAdmin,
            Self::Stream => Role::TidegateStreamAdmin,
            Self::Destination | Self::Retention | Self::Topic => Role::TidegateOperator,
            Self::Output | Self::Subscription => Role::Notification2Admin,
            Self::Input => Role::TidegateInputAdmin,
            Self::MqttPermissions | Self::Bridge => Role::TidegateMqttAdmin,
            Self::Chart | Self::DeviceSettings => Role::InventoryAdmin,
            Self::Site | Self::Rule => Role::TidegateRuleAdmin,
        }
    }

    /// Whether the section is one table of settings, without named items.
    pub(super) fn is_single_table(self) -> bool {
        matches!(self, Self::Retention | Self::Site)
    }

    /// Whether several items can have the same name, and are then written as an array.
    pub(super) fn allows_arrays(self) -> bool {
        matches!(self, Self::Output | Self::Subscription)
    }
}

/// One table of a site file, such as `[inputs.plugs]`.
pub(super) struct SiteFileItem {
    pub(super) name: String,
    pub(super) path: DocumentPath,
    pub(super) fields: Fields,
}

/// Splits a site file into its items, sorted by name. Kinds without items are absent, except for an empty `[devices]`
/// or `[tables]`.
pub(super) fn split(document: Value, errors: &mut FieldErrors) -> BTreeMap<ItemKind, Vec<SiteFileItem>> {
    let mut items = BTreeMap::new();
    split_section(document, &[], &DocumentPath::default(), errors, &mut items);
    items
}

fn split_section(
    value: Value,
    section: &[&str],
    path: &DocumentPath,
    errors: &mut FieldErrors,
    items: &mut BTreeMap<ItemKind, Vec<SiteFileItem>>,
) {
    let Value::Object(table) = value else { return errors.add(path, "must be a table") };
    let kind = ItemKind::ALL.into_iter().find(|kind| kind.section() == section);
    if let Some(kind) = kind.filter(|kind| kind.is_single_table()) {
        items.insert(kind, vec![SiteFileItem { name: SETTINGS_NAME.to_owned(), path: path.clone(), fields: table }]);
        return;
    }
    if let Some(kind @ (ItemKind::DeviceSettings | ItemKind::Table)) = kind {
        // These are pruned only if the site file has their section.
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
        let is_setting = Config::has_name(&inner.join("."));
        let Some(kind) = kind else {
            if ItemKind::ALL.iter().any(|kind| kind.section().starts_with(&inner)) {
                split_section(value, &inner, &path, errors, items);
            } else if is_setting {
                errors.add(&path, BELONGS_IN_CONFIGURATION);
            } else if section.is_empty() && !value.is_object() && !value.is_array() {
                errors.add(&path, "is not a section of a site file; give a file of variables with --variables");
            } else {
                let known = ItemKind::ALL.map(|kind| kind.section().join(".")).join(", ");
                errors.add(&path, format!("is not a section of a site file; the sections are {known}"));
            }
            continue;
        };
        if is_setting && !value.is_object() && !value.is_array() {
            errors.add(&path, BELONGS_IN_CONFIGURATION);
            continue;
        }
        let tables: Vec<_> = match value {
            Value::Array(tables) if kind.allows_arrays() => {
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

/// The tables of a kind's named items, also those in arrays.
pub(super) fn tables_mut(document: &mut Value, kind: ItemKind) -> impl Iterator<Item = &mut Fields> {
    let section = kind.section().iter().try_fold(document, |table, name| table.get_mut(*name));
    let items = section.and_then(Value::as_object_mut).into_iter().flatten();
    let tables = items.flat_map(|(_, item)| match item {
        Value::Array(tables) => &mut tables[..],
        table => std::slice::from_mut(table),
    });
    tables.filter_map(Value::as_object_mut)
}

/// Builds a section from named items. Items of the same name become an array, in their given order.
pub(super) fn build_section(kind: ItemKind, items: Vec<(String, Fields)>) -> Value {
    if kind.is_single_table() {
        return items.into_iter().flat_map(|(_, fields)| fields).collect();
    }
    let mut by_name: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for (name, fields) in items {
        by_name.entry(name).or_default().push(fields.into());
    }
    let to_value = |mut tables: Vec<Value>| if tables.len() == 1 { tables.remove(0) } else { tables.into() };
    by_name.into_iter().map(|(name, tables)| (name, to_value(tables))).collect()
}
