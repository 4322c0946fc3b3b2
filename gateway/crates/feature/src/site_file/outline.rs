//! The kinds of items in a site file, and where the file has them.

use std::borrow::Cow;
use std::fmt;

use arrayvec::ArrayString;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use tidegate_server::access::Role;

const MAX_KIND_BYTES: usize = 24;

/// The kinds of items, in the order in which they are created and updated, except for those of features. Whatever receives
/// messages comes before what sends them, so that no message gets past. Deletions run in the reverse order. Device
/// settings, `[site]` and rules change together with the inputs, and tables together with the plugins that read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "each variant is named after its section")]
pub enum ItemKind {
    Destination,
    Plugin,
    Table,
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
    /// The kind in a feature's section. It is kept as text, so that stored plans can be read without the feature.
    #[serde(untagged)]
    Feature(ArrayString<MAX_KIND_BYTES>),
}

impl ItemKind {
    /// The kind of a feature's items, such as `stream`.
    ///
    /// # Panics
    /// If the name is longer than 24 bytes.
    pub fn of_feature(name: &str) -> Self {
        Self::Feature(name.parse().expect("invariant: the name of a kind is short"))
    }

    /// Sorts the steps of a site file. The items of features may use plugins and tables, and the other items may use them.
    pub fn step_order(self) -> (Self, Self) {
        (if matches!(self, Self::Feature(_)) { Self::Table } else { self }, self)
    }
}

/// Writes the name that the kind has in JSON.
impl fmt::Display for ItemKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

impl JsonSchema for ItemKind {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "ItemKind".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "examples": ["input", "rule", "output", "subscription", "deviceSettings"]})
    }
}

/// How a section holds its items.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SectionShape {
    /// A table for each name.
    Named,
    /// Like `Named`, but its items are pruned only if the site file has the section.
    Optional,
    /// Like `Named`, but several items can have the same name, and are then written as an array.
    Repeatable,
    /// One table of settings, without named items.
    SingleTable,
}

/// What the site file needs to know about a section before it reads the items.
#[derive(Clone, Copy)]
pub struct SectionOutline {
    /// The kind of its items.
    pub kind: ItemKind,
    /// The names that lead to the section.
    pub path: &'static [&'static str],
    /// The role that the kind's own routes require for changes.
    pub role: Role,
    /// How it holds its items.
    pub shape: SectionShape,
}

impl SectionOutline {
    /// The sections of the model that all features share.
    pub(crate) const BUILT_IN: [Self; 14] = [
        Self::new(ItemKind::Plugin, &["plugins"], Role::TidegatePluginAdmin, SectionShape::Named),
        Self::new(ItemKind::Topic, &["topics"], Role::TidegateOperator, SectionShape::Named),
        Self::new(ItemKind::Output, &["outputs"], Role::Notification2Admin, SectionShape::Repeatable),
        Self::new(ItemKind::Subscription, &["subscriptions"], Role::Notification2Admin, SectionShape::Repeatable),
        Self::new(ItemKind::Input, &["inputs"], Role::TidegateInputAdmin, SectionShape::Named),
        Self::new(ItemKind::MqttPermissions, &["mqtt", "permissions"], Role::TidegateMqttAdmin, SectionShape::Named),
        Self::new(ItemKind::Site, &["site"], Role::TidegateRuleAdmin, SectionShape::SingleTable),
        Self::new(ItemKind::Rule, &["rules"], Role::TidegateRuleAdmin, SectionShape::Named),
        Self::new(ItemKind::Bridge, &["bridges"], Role::TidegateMqttAdmin, SectionShape::Named),
        Self::new(ItemKind::Destination, &["destinations"], Role::TidegateOperator, SectionShape::Named),
        Self::new(ItemKind::Retention, &["retention"], Role::TidegateOperator, SectionShape::SingleTable),
        Self::new(ItemKind::Chart, &["charts"], Role::InventoryAdmin, SectionShape::Named),
        Self::new(ItemKind::DeviceSettings, &["devices"], Role::InventoryAdmin, SectionShape::Optional),
        Self::new(ItemKind::Table, &["tables"], Role::TidegatePluginAdmin, SectionShape::Optional),
    ];

    /// Creates an outline.
    pub const fn new(kind: ItemKind, path: &'static [&'static str], role: Role, shape: SectionShape) -> Self {
        Self { kind, path, role, shape }
    }
}
