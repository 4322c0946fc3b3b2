//! The changes of a site file that decide what filters and transforms read: lookup tables, and the subscriptions and
//! outputs whose plugins change with them. They are one commit, and take effect between two messages, so no message meets
//! the new version of one and the old version of the other.
//!
//! New subscriptions and outputs follow in their own steps. Those that the file drops keep the earlier tables from here
//! on. So they work until they are deleted, which is after their successors have begun, after a trial, or never.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_api::tables::retry_after_uploads;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::subscription_changes::{PreparedUpdate, change_with_tables};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::tables::TableEdit;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::Fields;

/// The field by which an item that has kept tables differs from every description of it.
const KEPT_TABLES: &str = "keptTables";

/// Adds to the present fields of a subscription or an output which tables it has kept.
pub(super) fn add_kept_tables(app: &Gateway, tenant: &Tenant, id: u64, fields: &mut Fields) {
    let names = app.tables.loaded().kept_by(tenant, id);
    if !names.is_empty() {
        fields.insert(KEPT_TABLES.to_owned(), names.into());
    }
}

/// The changes that share the commit of the tables. Their plugins may not be stored yet.
#[derive(Default)]
pub(super) struct TableStep<'a> {
    /// Their descriptions.
    pub(super) changes: Vec<String>,
    /// Whether the file uploads a table or may delete one. That is known before the subscriptions are planned.
    pub(super) may_change_tables: bool,
    pub(super) tables: TableEdit,
    /// The sizes of the uploads, by name.
    pub(super) sizes: BTreeMap<String, usize>,
    /// These do nothing until they are awaited.
    pub(super) updates: Vec<BoxFuture<'a, Result<PreparedUpdate, ApiError>>>,
    /// Whether an updated output sends states, and so must get the current ones again.
    pub(super) resends_states: bool,
    /// The routes of the subscriptions and outputs that the file deletes, or that a revision drops.
    pub(super) dropped_routes: Vec<Arc<SubscriptionRoute>>,
    /// The routes of the others that it would delete, but which must stay. Their tables are not deleted.
    pub(super) staying_routes: Vec<Arc<SubscriptionRoute>>,
}

impl TableStep<'_> {
    /// Whether the update of a subscription or an output, which changes these fields, belongs in this step.
    pub(super) fn includes_update(&self, fields: &[String]) -> bool {
        let changes_plugins = fields.iter().any(|field| field == "filters" || field == "transforms");
        (self.may_change_tables && changes_plugins) || fields.iter().any(|field| field == KEPT_TABLES)
    }

    /// Call this once the plugins are stored, and under the setup lock.
    pub(super) async fn commit(self, app: &Gateway, tenant: &Tenant) -> Result<(), ApiError> {
        let mut updates = Vec::new();
        for update in self.updates {
            updates.push(update.await?);
        }
        let dropped = self.dropped_routes.iter().map(|route| route.id).collect();
        let previous_tables = app.tables.loaded().list(tenant);
        let tables = app.tables.prepare(tenant, self.tables, app.clock.now_ms()).await?;
        change_with_tables(app, tenant, updates, dropped, tables).await?;
        retry_after_uploads(app, tenant, &previous_tables);
        if self.resends_states {
            app.subscription_index.resend_states(tenant);
        }
        Ok(())
    }
}
