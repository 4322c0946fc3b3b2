//! The response to a site file that was applied.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_engine::audit::FieldChange;
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::site_file::field_errors::FieldError;
use tidegate_server::http::open_enum::OpenEnum;

/// What applying a site file changes.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "SiteReport")]
pub struct SiteFileReport {
    /// The changes, sorted by kind, with the deletions last.
    pub changes: Vec<ReportedChange>,
    /// The number of items that were already as described.
    pub unchanged: usize,
    /// The items that stay although the site file does not describe them.
    pub not_in_file: Vec<UndescribedItem>,
    /// What is valid, but probably a mistake.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<FieldError>,
}

/// A change to one item.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ReportedChange {
    /// What happens to the item.
    pub action: OpenEnum<ChangeAction>,
    /// The kind of the item.
    pub kind: ItemKind,
    /// It can be followed by a topic or device in parentheses.
    pub name: String,
    /// The name alone, for the gateway itself.
    #[serde(skip)]
    pub plain_name: String,
    /// What an update changes.
    pub fields: Vec<String>,
    /// The old and new values of an update, except for secrets and plugins. Only in a dry run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<FieldChange>,
    /// A side effect, such as deleted messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// What a change does.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ChangeAction {
    /// The item is new.
    Create,
    /// The item exists with other fields.
    Update,
    /// The site file does not describe the item.
    Delete,
}

/// An item that the gateway has and keeps, although the site file does not describe it.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SiteItem")]
pub struct UndescribedItem {
    /// The kind of the item.
    pub kind: ItemKind,
    /// It can be followed by a topic or device in parentheses.
    pub name: String,
}

/// The name of an item, and what tells it from others of that name.
#[derive(Clone)]
pub(super) struct ItemLabel {
    pub(super) name: String,
    pub(super) details: Vec<String>,
}

impl ItemLabel {
    pub(super) fn plain(name: &str) -> Self {
        Self { name: name.to_owned(), details: Vec::new() }
    }
}

impl fmt::Display for ItemLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.details.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{} ({})", self.name, self.details.join(", "))
        }
    }
}
