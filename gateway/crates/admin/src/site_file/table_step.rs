//! The changes of a site file that decide what filters and transforms read: lookup tables, and the subscriptions and
//! outputs whose plugins change with them. They are one commit, and take effect between two messages, so no message meets
//! the new version of one and the old version of the other.
//!
//! New subscriptions and outputs follow in their own steps. Those that the file deletes lose their subscription here, if
//! they can read a table that changes.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::subscription_changes::{PreparedUpdate, change_with_tables};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::tables::{TableEdit, may_read_table};

use crate::AdminState;
use crate::api::tables::retry_after_uploads;

/// The changes that share the commit of the tables. Their plugins may not be stored yet.
#[derive(Default)]
pub(super) struct TableStep<'a> {
    /// Their descriptions.
    pub(super) changes: Vec<String>,
    /// Whether the file uploads a table or may delete one. That is known before the subscriptions are planned.
    pub(super) may_change_tables: bool,
    pub(super) tables: TableEdit,
    /// These do nothing until they are awaited.
    pub(super) updates: Vec<BoxFuture<'a, Result<PreparedUpdate, ApiError>>>,
    /// Whether an updated output sends states, and so must get the current ones again.
    pub(super) resends_states: bool,
    /// The routes of the subscriptions and outputs that the file deletes.
    pub(super) deleted_routes: Vec<Arc<SubscriptionRoute>>,
    /// The routes of those that it would delete, but which must stay. They keep their tables.
    pub(super) leftover_routes: Vec<Arc<SubscriptionRoute>>,
}

impl TableStep<'_> {
    /// Whether the update of a subscription or an output, which changes these fields, belongs in this step.
    pub(super) fn includes_update(&self, fields: &[String]) -> bool {
        self.may_change_tables && fields.iter().any(|field| field == "filters" || field == "transforms")
    }

    /// Call this once the plugins are stored, and under the setup lock.
    pub(super) async fn commit(self, app: &AdminState, tenant: &Tenant) -> Result<(), ApiError> {
        let mut updates = Vec::new();
        for update in self.updates {
            updates.push(update.await?);
        }
        let mut deletions = Vec::new();
        for route in &self.deleted_routes {
            let uploaded = self.tables.uploads.iter().map(|upload| &upload.name);
            if uploaded.chain(&self.tables.deletions).any(|table| may_read_table(route, table)) {
                deletions.push(route.id);
            }
        }
        let previous_tables = app.tables.loaded().list(tenant);
        let tables = app.tables.prepare(tenant, self.tables, app.clock.now_ms()).await?;
        change_with_tables(app, tenant, updates, deletions, &tables).await?;
        drop(tables);
        retry_after_uploads(app, tenant, &previous_tables);
        if self.resends_states {
            app.subscription_index.resend_states(tenant);
        }
        Ok(())
    }
}
