//! A feature's section of the site file.
//!
//! The feature validates, lists, stores and deletes single items. The site file does the rest: it checks the role, compares,
//! prunes, hides secrets, resolves plugins, and finishes an interrupted file.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_server::http::caller::Caller;

use super::field_errors::{DocumentPath, FieldErrors, Fields};
use super::outline::SectionOutline;
use crate::Gateway;

/// A section whose items are named tables, such as `[streams.NAME]`.
pub trait Section: Sync {
    /// Its path has one name.
    fn outline(&self) -> SectionOutline;

    /// The JSON Schema of an item. `api` has the schemas of the OpenAPI document, by name.
    fn item_schema(&self, api: &Value) -> Value;

    /// Whether its items are subscriptions with their own queues. They then have `filters`, `transforms`, `metadata`,
    /// `quotaBytes` and `ttlSeconds`, which the other methods do not see. They cannot have processors.
    fn has_subscriptions(&self) -> bool {
        false
    }

    /// The items that exist.
    fn stored_items<'a>(
        &self,
        app: &'a Gateway,
        tenant: &'a Tenant,
    ) -> BoxFuture<'a, Result<Vec<StoredItem>, ApiError>>;

    /// Validates an item, and changes nothing. It must detect every refusal that storing the item could return. It returns
    /// `None` only after it has added an error.
    fn plan<'p, 'a: 'p>(
        &self,
        plan: &'p mut SectionPlan<'a>,
        item: SiteFileItem,
    ) -> BoxFuture<'p, Result<Option<PlannedItem<'a>>, ApiError>>;

    /// Deletes an item, if it still exists.
    fn delete<'a>(&self, app: &'a Gateway, tenant: &'a Tenant, name: String) -> BoxFuture<'a, Result<(), ApiError>>;

    /// Returns the reason why the caller's input or output cannot use an item, if there is one. `planned` is the item as the
    /// site file describes it.
    fn refuse_use(
        &self,
        _app: &Gateway,
        _caller: &Caller,
        _name: &str,
        _planned: Option<&Fields>,
    ) -> Result<Option<String>, ApiError> {
        Ok(None)
    }
}

/// One table of a site file, such as `[inputs.plugs]`.
pub struct SiteFileItem {
    /// The last name of the table.
    pub name: String,
    /// Where the table is, for errors.
    pub path: DocumentPath,
    /// What the table contains.
    pub fields: Fields,
}

/// An item that exists.
#[derive(Default)]
pub struct StoredItem {
    /// Its name in the section.
    pub name: String,
    /// Its table in an export, with the secrets.
    pub fields: Fields,
    /// The same with `***` for each secret, if it can have any.
    pub masked_fields: Option<Fields>,
    /// The route that runs its plugins.
    pub route: Option<Arc<SubscriptionRoute>>,
    /// Whether it also serves others, so that this tenant's site file must not delete it.
    pub is_shared: bool,
    /// The data that a deletion would take along, such as `its records`. A revision keeps such an item.
    pub data: Option<String>,
}

/// What the items of a section are planned with.
pub struct SectionPlan<'a> {
    /// The gateway.
    pub app: &'a Gateway,
    /// The user who applies the site file.
    pub caller: &'a Caller,
    /// Whether a change must be skipped if it would delete data, as during the trial of a revision.
    pub keeps_data: bool,
    /// The items that exist, and the new ones that have been planned.
    pub item_count: usize,
    /// The errors of the site file.
    pub errors: FieldErrors,
    /// Why the item may not connect to its endpoint. It is no error if the site file allows that destination.
    pub connection_error: Option<InvalidInput>,
    /// What is valid, but probably a mistake.
    pub warnings: FieldErrors,
}

/// Stores an item with the plugins of this extension.
type StoreItem<'a> = Box<dyn FnOnce(SubscriptionExtension) -> BoxFuture<'a, Result<(), ApiError>> + Send + 'a>;

/// A valid item of the site file.
pub struct PlannedItem<'a> {
    /// The item that exists, in a form that can be compared with `desired`.
    pub current: Option<Fields>,
    /// The item as the site file describes it, with its defaults written in one way.
    pub desired: Fields,
    /// It is called only if the item differs.
    pub store: StoreItem<'a>,
}
