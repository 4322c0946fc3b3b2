//! Tenants of NGSI-LD: those of the gateway or, where nobody logs in, whatever the header names.

use std::collections::HashSet;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use sqlx::SqlitePool;

use super::entities::Entities;
use super::error::{Error, Kind};
use super::subscriptions::index::Index;
use crate::access::DEFAULT_TENANT;
use crate::base::message::Tenant;
use crate::line::writer::{Unfinished, Writer};
use crate::store::{Statement, Value};

/// Names the tenant in requests, answers and notifications.
pub(crate) const HEADER: &str = "NGSILD-Tenant";
/// Keeps them apart from the gateway's own tenants, whose names have no colon.
const PREFIX: &str = "ngsi-ld:";
/// Pause between two commits that delete entities.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest name.
const NAME_BYTES: usize = 256;

/// Those that a header has named.
pub(crate) struct Tenants {
    known: RwLock<HashSet<Tenant>>,
    /// Held while one is made, lest several take the last place.
    creating: tokio::sync::Mutex<()>,
    writer: Writer,
    /// `ngsi.tenants`
    limit: usize,
}

impl Tenants {
    /// Those of earlier runs.
    pub(crate) async fn load(store: &SqlitePool, writer: Writer, limit: usize) -> Result<Self, sqlx::Error> {
        let names: Vec<String> = sqlx::query_scalar("SELECT name FROM ngsi_tenant").fetch_all(store).await?;
        let known = names.iter().map(|name| of_name(name)).collect();
        Ok(Self { known: RwLock::new(known), creating: tokio::sync::Mutex::default(), writer, limit })
    }

    /// Whether there is such a tenant.
    pub(crate) fn has(&self, tenant: &Tenant) -> bool {
        named_by_header(tenant).is_none() || self.known.read().unwrap_or_else(PoisonError::into_inner).contains(tenant)
    }

    /// Makes a tenant with its first entity or subscription.
    pub(crate) async fn create(&self, tenant: &Tenant) -> Result<(), Error> {
        let Some(name) = named_by_header(tenant).filter(|_| !self.has(tenant)) else { return Ok(()) };
        let _creating = self.creating.lock().await;
        if !self.has(tenant) && self.known.read().unwrap_or_else(PoisonError::into_inner).len() >= self.limit {
            let reason = format!("there are {} tenants, and no more are allowed (ngsi.tenants)", self.limit);
            return Err(Error::new(Kind::OperationNotSupported, reason));
        }
        let sql = "INSERT OR IGNORE INTO ngsi_tenant(name) VALUES (?)";
        self.writer.commit_rows(vec![Statement { sql, values: vec![Value::Text(name.to_owned())] }]).await?;
        self.known.write().unwrap_or_else(PoisonError::into_inner).insert(tenant.clone());
        Ok(())
    }
}

/// What tenants of the gateway have here, so that it can be deleted with them.
pub struct OfTenants {
    pub(super) entities: Arc<Entities>,
    pub(super) subscriptions: Arc<Index>,
    store: SqlitePool,
    writer: Writer,
}

impl OfTenants {
    /// Nothing yet.
    #[must_use]
    pub fn new(store: SqlitePool, writer: Writer) -> Self {
        let entities = Arc::new(Entities::new(store.clone()));
        Self { entities, subscriptions: Arc::default(), store, writer }
    }

    /// Deletes all of it. Its topics are deleted as all others are.
    ///
    /// # Errors
    /// When it cannot be finished now.
    pub async fn purge(&self, tenant: &Tenant) -> Result<(), Unfinished> {
        let sql = "SELECT EXISTS (SELECT 1 FROM ngsi_type WHERE tenant = ?1)
                     OR EXISTS (SELECT 1 FROM ngsi_entity WHERE tenant = ?1)
                     OR EXISTS (SELECT 1 FROM ngsi_subscription WHERE tenant = ?1)
                     OR EXISTS (SELECT 1 FROM ngsi_context WHERE tenant = ?1)";
        if !sqlx::query_scalar(sql).bind(tenant.as_str()).fetch_one(&self.store).await? {
            return Ok(());
        }
        self.subscriptions.remove_all(tenant);
        while self.entities.delete_some(tenant, &self.writer).await? {
            tokio::time::sleep(PAUSE).await;
        }
        let sql = [
            "DELETE FROM ngsi_subscription WHERE tenant = ?",
            "DELETE FROM ngsi_context WHERE tenant = ?",
            "DELETE FROM ngsi_type WHERE tenant = ?",
        ];
        let statement = |sql| Statement { sql, values: vec![Value::Text(tenant.to_string())] };
        Ok(self.writer.delete_rows(sql.map(statement).into()).await?)
    }
}

/// The tenant that a header names where nobody logs in.
pub(crate) fn of_header(name: &str) -> Result<Tenant, Error> {
    if name.is_empty() || name.len() > NAME_BYTES || name.chars().any(char::is_control) {
        return Err(Error::bad(format!("{HEADER}: must have 1 to {NAME_BYTES} bytes")));
    }
    Ok(if name == DEFAULT_TENANT { DEFAULT_TENANT.into() } else { of_name(name) })
}

fn of_name(name: &str) -> Tenant {
    format!("{PREFIX}{name}").as_str().into()
}

pub(super) fn named_by_header(tenant: &Tenant) -> Option<&str> {
    tenant.as_str().strip_prefix(PREFIX)
}

/// What a tenant is called in headers; the default one is not named.
pub(crate) fn named(tenant: &Tenant) -> Option<&str> {
    let name = named_by_header(tenant).unwrap_or(tenant.as_str());
    (name != DEFAULT_TENANT).then_some(name)
}
