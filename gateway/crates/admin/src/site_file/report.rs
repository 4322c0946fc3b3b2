//! The response to a site file that was applied.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_engine::audit::FieldChange;
use tidegate_server::http::open_enum::OpenEnum;

use super::document::ItemKind;
use super::field_errors::FieldError;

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
    pub kind: OpenEnum<ItemKind>,
    /// It can be followed by a topic or device in parentheses.
    pub name: String,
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
    pub kind: OpenEnum<ItemKind>,
    /// It can be followed by a topic or device in parentheses.
    pub name: String,
}
