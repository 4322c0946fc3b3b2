//! NGSI-LD tenants. With authentication they are the gateway's tenants; without it, the tenant header can name any
//! tenant.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::RwLock;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_engine::writer::{BackgroundJobError, Writer};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::access::accounts::RemovedTenant;
use tidegate_store::{Statement, Value};

use super::error::{Error, ErrorKind};
use crate::NgsiApp;
use crate::subscriptions::is_notification_queue;

/// Names the tenant in requests, responses and notifications.
pub const TENANT_HEADER: &str = "NGSILD-Tenant";
/// Separates tenants created by the header from the gateway's own, whose names have no colon.
const TENANT_PREFIX: &str = "ngsi-ld:";
/// The delay between two commits that delete entities.
const DELETE_BATCH_DELAY: Duration = Duration::from_millis(50);
const MAX_NAME_BYTES: usize = 256;

/// The tenants that were created through the tenant header.
pub(crate) struct HeaderTenants {
    tenants: RwLock<HashSet<Tenant>>,
    /// Held while a tenant is created, so that concurrent requests cannot exceed the limit.
    create_lock: tokio::sync::Mutex<()>,
    writer: Writer,
    /// `ngsi.tenants`
    limit: usize,
}

impl HeaderTenants {
    pub(crate) async fn load(store: &SqlitePool, writer: Writer, limit: usize) -> Result<Self, sqlx::Error> {
        let names: Vec<String> = sqlx::query_scalar("SELECT name FROM ngsi_tenant").fetch_all(store).await?;
        let tenants = names.iter().map(|name| prefixed_tenant(name)).collect();
        Ok(Self { tenants: RwLock::new(tenants), create_lock: tokio::sync::Mutex::default(), writer, limit })
    }

    pub(crate) fn exists(&self, tenant: &Tenant) -> bool {
        header_tenant_name(tenant).is_none() || self.tenants.read().contains(tenant)
    }

    /// Creates the tenant unless it exists. Called for its first entity, subscription or context.
    pub(crate) async fn create(&self, tenant: &Tenant) -> Result<(), Error> {
        let Some(name) = header_tenant_name(tenant).filter(|_| !self.exists(tenant)) else { return Ok(()) };
        let _guard = self.create_lock.lock().await;
        if !self.exists(tenant) && self.tenants.read().len() >= self.limit {
            let reason = format!("the limit of {} tenants is reached (ngsi.tenants)", self.limit);
            return Err(Error::new(ErrorKind::OperationNotSupported, reason));
        }
        let sql = "INSERT OR IGNORE INTO ngsi_tenant(name) VALUES (?)";
        self.writer.commit_rows(vec![Statement { sql, values: vec![Value::Text(name.to_owned())] }]).await?;
        self.tenants.write().insert(tenant.clone());
        Ok(())
    }
}

/// Deletes the queues of a removed tenant's subscriptions, and with `purge` its entities, subscriptions and contexts.
pub(crate) async fn clean_up(app: &NgsiApp, tenant: &RemovedTenant) -> Result<(), BackgroundJobError> {
    for queue in app.topics.statistics(Some(&tenant.name)).iter().filter(|queue| is_notification_queue(&queue.key)) {
        for consumer in &queue.consumers {
            app.writer.unsubscribe(queue.key.clone(), &consumer.name).await?;
        }
    }
    if tenant.purge { purge(app, &tenant.name).await } else { Ok(()) }
}

async fn purge(app: &NgsiApp, tenant: &Tenant) -> Result<(), BackgroundJobError> {
    let sql = "SELECT EXISTS (SELECT 1 FROM ngsi_type WHERE tenant = ?1)
                     OR EXISTS (SELECT 1 FROM ngsi_entity WHERE tenant = ?1)
                     OR EXISTS (SELECT 1 FROM ngsi_subscription WHERE tenant = ?1)
                     OR EXISTS (SELECT 1 FROM ngsi_context WHERE tenant = ?1)";
    if !sqlx::query_scalar(sql).bind(tenant.as_str()).fetch_one(&app.store).await? {
        return Ok(());
    }
    app.subscriptions.remove_all(tenant);
    while app.entities.delete_batch(tenant, &app.writer).await? {
        tokio::time::sleep(DELETE_BATCH_DELAY).await;
    }
    let sql = [
        "DELETE FROM ngsi_subscription WHERE tenant = ?",
        "DELETE FROM ngsi_context WHERE tenant = ?",
        "DELETE FROM ngsi_type WHERE tenant = ?",
    ];
    let statement = |sql| Statement { sql, values: vec![Value::Text(tenant.to_string())] };
    Ok(app.writer.delete_rows(sql.map(statement).into()).await?)
}

/// Returns the tenant that a header names when authentication is off.
pub(crate) fn tenant_from_header(name: &str) -> Result<Tenant, Error> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
        return Err(Error::bad_request(format!("{TENANT_HEADER}: must have 1 to {MAX_NAME_BYTES} bytes")));
    }
    Ok(if name == DEFAULT_TENANT { DEFAULT_TENANT.into() } else { prefixed_tenant(name) })
}

fn prefixed_tenant(name: &str) -> Tenant {
    format!("{TENANT_PREFIX}{name}").as_str().into()
}

pub(super) fn header_tenant_name(tenant: &Tenant) -> Option<&str> {
    tenant.as_str().strip_prefix(TENANT_PREFIX)
}

/// The value of the tenant header for a tenant. `None` for the default tenant.
pub(crate) fn header_value(tenant: &Tenant) -> Option<&str> {
    let name = header_tenant_name(tenant).unwrap_or(tenant.as_str());
    (name != DEFAULT_TENANT).then_some(name)
}
