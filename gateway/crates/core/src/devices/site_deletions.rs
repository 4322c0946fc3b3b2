//! Records which data of its sites a central gateway's users have deleted, so that a replay does not bring it back.
//!
//! A period ends with the newest data that the site has delivered. So a deletion during an outage does not affect what
//! still waits at the site. A trigger records the deletion of a whole device.

use std::ops::RangeInclusive;

use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_engine::writer::WriteError;
use tidegate_store::{Statement, Value};

use crate::App;

const OF_DEVICE_SQL: &str = "INSERT INTO site_deletion(site, address, kind, first, last)
    SELECT site.id, address, ?1, ?2, min(?3, newest) FROM site_device JOIN site ON site.id = site_device.site
    WHERE device = ?4 AND ?2 <= newest";
const OF_ALL_SQL: &str = "INSERT INTO site_deletion(site, address, kind, first, last)
    SELECT id, '', ?1, ?2, min(?3, newest) FROM site WHERE ?2 <= newest";

/// What a deletion concerns.
#[derive(Clone, Copy)]
pub enum DeletedKind {
    /// Measurements and changes of states.
    Values,
    /// Events.
    Events,
    /// Alarms, by the time of their first occurrence.
    Alarms,
}

impl DeletedKind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Values => "values",
            Self::Events => "events",
            Self::Alarms => "alarms",
        }
    }
}

/// A deletion that a user has asked for. It may cover more than what is deleted.
pub(crate) struct SiteDeletion {
    /// `None` for all devices of the tenant.
    pub(crate) device: Option<u64>,
    pub(crate) kind: DeletedKind,
    pub(crate) times: RangeInclusive<i64>,
}

impl SiteDeletion {
    /// Returns `None` if the tenant has no sites.
    pub(crate) fn statement(&self, app: &App, tenant: &Tenant) -> Option<Statement> {
        if !app.inventory.site_prefixes().has_any(tenant) {
            return None;
        }
        let mut values = vec![Value::Text(self.kind.as_str().to_owned())];
        values.extend([*self.times.start(), *self.times.end()].map(Value::Int));
        values.extend(self.device.map(|device| Value::Int(device.cast_signed())));
        Some(Statement { sql: if self.device.is_some() { OF_DEVICE_SQL } else { OF_ALL_SQL }, values })
    }

    /// Records a deletion that takes several commits, before the first one.
    pub(crate) async fn record(&self, app: &App, tenant: &Tenant) -> Result<(), WriteError> {
        match self.statement(app, tenant) {
            Some(statement) => app.writer.commit_bookkeeping(vec![statement]).await,
            None => Ok(()),
        }
    }
}

/// The recorded deletions of one site.
pub struct DeletedPeriods(Vec<(String, String, i64, i64)>);

impl DeletedPeriods {
    /// Loads those that overlap `times`.
    pub async fn load(store: &SqlitePool, site: u64, times: RangeInclusive<i64>) -> sqlx::Result<Self> {
        let sql = "SELECT address, kind, first, last FROM site_deletion WHERE site = ? AND last >= ? AND first <= ?";
        let query = sqlx::query_as(sql).bind(site.cast_signed()).bind(times.start()).bind(times.end());
        Ok(Self(query.fetch_all(store).await?))
    }

    /// Whether a user has deleted such data. `address` is that at the site.
    pub fn contains(&self, address: &str, kind: DeletedKind, time_ms: i64) -> bool {
        self.0.iter().any(|(deleted_address, deleted_kind, first_ms, last_ms)| {
            (*first_ms..=*last_ms).contains(&time_ms)
                && (deleted_address.is_empty() || deleted_address == address)
                && (deleted_kind.is_empty() || deleted_kind == kind.as_str())
        })
    }
}
