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

pub(super) const UTC: &str = "UTC";
const SELECT_TIME_ZONE: &str = "SELECT coalesce(settings ->> 'timeZone', settings ->> 'defaultTimeZone', 'UTC')
    FROM rule_site WHERE tenant = ? AND json_valid(settings)";

/// Where the gateway is, which rules need for local times, sunrise and sunset, and whether it raises alarms by itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(extend("x-suggest" = true))]
pub struct SiteSettings {
    /// The name of the site, such as `north`. In a site file with `[variables]`, `${site.name}` stands for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 80))]
    pub name: Option<String>,
    /// The IANA name of the time zone, such as `Europe/Berlin`. The default is `defaultTimeZone`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The zone that applies without `timeZone`. Each start sets it to the machine's, unless that would move the local
    /// times of a rule. A site that has none uses UTC. Settings that omit this field keep it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_time_zone: Option<String>,
    /// Degrees north, from -90 to 90.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latitude: Option<f64>,
    /// Degrees east, from -180 to 180.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub longitude: Option<f64>,
    /// Whether offline devices, unavailable or stale values and the problems of `tidegate status` raise alarms. At
    /// first `true`. Without this field, the setting stays as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem_alarms: Option<bool>,
}

impl SiteSettings {
    /// Those of a tenant that has stored none.
    pub fn initial() -> Self {
        Self { default_time_zone: machine_zone_name(), ..Self::default() }
    }

    /// The settings after a start. `has_local_times` says whether a rule depends on the zone. Such a site keeps its zone,
    /// also after an upgrade from a version whose default was UTC, and after a restore on another machine.
    #[must_use]
    pub fn after_start(self, has_local_times: bool) -> Self {
        let machine = machine_zone_name();
        let default_time_zone = if has_local_times && self.time_zone.is_none() {
            // Written out, UTC reaches an export.
            self.default_time_zone.or(machine.map(|_| UTC.to_owned()))
        } else {
            machine
        };
        Self { default_time_zone, ..self }
    }

    /// Leaves out a default zone that is the machine's, because nobody has chosen it.
    #[must_use]
    pub fn without_machine_zone(self) -> Self {
        let machine = machine_zone_name();
        Self { default_time_zone: self.default_time_zone.filter(|name| Some(name) != machine.as_ref()), ..self }
    }

    /// Takes `problemAlarms` and `defaultTimeZone` from `current` if they are not set, so that a client or a site file
    /// that does not know them neither silences a phone nor moves a schedule.
    #[must_use]
    pub fn replacing(self, current: &Self) -> Self {
        let default_time_zone = self.default_time_zone.or_else(|| current.default_time_zone.clone());
        Self { problem_alarms: self.problem_alarms.or(current.problem_alarms), default_time_zone, ..self }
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

/// The time zone of the tenant's site.
pub async fn time_zone(app: &App, tenant: &Tenant) -> sqlx::Result<TimeZone> {
    let query = sqlx::query_scalar::<_, Option<String>>(SELECT_TIME_ZONE).bind(tenant.as_str());
    Ok(find_stored(query.fetch_optional(&app.store).await?.flatten()))
}

/// Like [`time_zone`], within a blocking read.
pub(crate) fn read_time_zone(connection: &Connection, tenant: &str) -> rusqlite::Result<TimeZone> {
    let name = connection.prepare_cached(SELECT_TIME_ZONE)?.query_row([tenant], |row| row.get::<_, Option<String>>(0));
    Ok(find_stored(name.optional()?.flatten()))
}

/// `name` is `None` for a tenant that has stored no settings.
fn find_stored(name: Option<String>) -> TimeZone {
    name.map_or_else(|| time_zones::of_machine().clone(), |name| time_zones::find(&name).unwrap_or(TimeZone::UTC))
}

/// `None` for UTC.
fn machine_zone_name() -> Option<String> {
    time_zones::of_machine().iana_name().filter(|name| *name != UTC).map(str::to_owned)
}
