//! The site's settings, which are stored in the table `rule_site`.
//!
//! A new time zone moves the timers of rules, so the rules commit [`SiteSettings::statement`] together with their state.

use jiff::tz::TimeZone;
use rusqlite::{Connection, OptionalExtension as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::time::time_zones;
use tidegate_store::{Statement, Value};

use crate::App;

const SELECT_TIME_ZONE: &str =
    "SELECT settings ->> 'timeZone' FROM rule_site WHERE tenant = ? AND json_valid(settings)";

/// Where the gateway is, which rules need for local times, sunrise and sunset, and whether it raises alarms by itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(extend("x-suggest" = true))]
pub struct SiteSettings {
    /// The name of the site, such as `north`. In a site file with `[variables]`, `${site.name}` stands for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 80))]
    pub name: Option<String>,
    /// The IANA name of the time zone, such as `Europe/Berlin`. The default is UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Degrees north, from -90 to 90.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latitude: Option<f64>,
    /// Degrees east, from -180 to 180.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub longitude: Option<f64>,
    /// Whether offline devices, unavailable or stale values and the problems of `tidegate status` raise alarms. At
    /// first `false`. Without this field, the setting stays as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem_alarms: Option<bool>,
}

impl SiteSettings {
    /// Takes `problemAlarms` from `current` if it is not set, so that a client or a site file that only knows the time
    /// zone does not silence a phone.
    #[must_use]
    pub fn replacing(self, current: &Self) -> Self {
        Self { problem_alarms: self.problem_alarms.or(current.problem_alarms), ..self }
    }

    /// Stores the settings. It does nothing if the tenant has just been removed.
    pub fn statement(&self, tenant: &Tenant, site_id: u64) -> Statement {
        let sql = "INSERT INTO rule_site(id, tenant, settings) SELECT ?1, ?2, ?3
                   WHERE NOT EXISTS (SELECT 1 FROM tenant WHERE name = ?2 AND removed IS NOT NULL)
                   ON CONFLICT(id) DO UPDATE SET settings = ?3";
        let json = serde_json::json!(self).to_string();
        Statement {
            sql,
            values: vec![Value::Int(site_id.cast_signed()), Value::Text(tenant.to_string()), Value::Text(json)],
        }
    }
}

/// The time zone of the tenant's site, or else UTC.
pub async fn time_zone(app: &App, tenant: &Tenant) -> sqlx::Result<TimeZone> {
    let query = sqlx::query_scalar::<_, Option<String>>(SELECT_TIME_ZONE).bind(tenant.as_str());
    Ok(find_or_utc(query.fetch_optional(&app.store).await?.flatten()))
}

/// Like [`time_zone`], within a blocking read.
pub(crate) fn read_time_zone(connection: &Connection, tenant: &str) -> rusqlite::Result<TimeZone> {
    let name = connection.prepare_cached(SELECT_TIME_ZONE)?.query_row([tenant], |row| row.get::<_, Option<String>>(0));
    Ok(find_or_utc(name.optional()?.flatten()))
}

fn find_or_utc(name: Option<String>) -> TimeZone {
    name.and_then(|name| time_zones::find(&name).ok()).unwrap_or(TimeZone::UTC)
}
