//! Reads and writes the catalog's tables, and creates the devices of new series.

use std::collections::BTreeSet;

use futures_util::TryStreamExt as _;
use serde_json::json;
use siphasher::sip::SipHasher13;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::devices::external_id_index::SERIES_ID_TYPE;
use tidegate_core::devices::{creation, managed_object};
use tidegate_core::error::ApiError;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_influxql::{FieldType, PolicyNames, SeriesKey};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;
use tidegate_store::{Statement, Value};

use super::additions::Additions;
use super::model::Catalog;
use crate::access::SeriesCreator;
use crate::line_protocol::series_key;
use crate::settings::InfluxConfig;

/// Leaves space within the limit on external ids for a hash and a number.
const MAX_ADDRESS_CHARS: usize = 220;
const FIELD_TYPES: [FieldType; 5] =
    [FieldType::Float, FieldType::Integer, FieldType::Unsigned, FieldType::Boolean, FieldType::String];

/// Leaves out damaged rows. The next write adds their series or field again.
pub(super) async fn load(app: &App, tenant: &Tenant) -> sqlx::Result<Catalog> {
    let mut catalog = Catalog::default();
    let mut snapshot = app.store.begin().await?;
    catalog.set_database(&app.config.section::<InfluxConfig>().own_database, PolicyNames::default());
    let sql = "SELECT name, policy_names FROM influx_database WHERE tenant = ?";
    let query = sqlx::query_as::<_, (String, String)>(sql).bind(tenant.as_str());
    for (database, names) in query.fetch_all(&mut *snapshot).await? {
        catalog.set_database(&database, PolicyNames::new(serde_json::from_str(&names).unwrap_or_default()));
    }

    let sql = "SELECT device, db, measurement, tags FROM influx_series WHERE tenant = ?";
    let mut rows = sqlx::query_as::<_, (u64, String, String, String)>(sql).bind(tenant.as_str()).fetch(&mut *snapshot);
    while let Some((id, database, measurement, tags)) = rows.try_next().await? {
        if let Ok(tags) = serde_json::from_str::<Vec<(String, String)>>(&tags) {
            catalog.set_series(&database, &measurement, SeriesKey { id, tags: tags.into() });
        }
    }
    drop(rows);

    let sql = "SELECT db, measurement, name, type FROM influx_field WHERE tenant = ?";
    let mut rows =
        sqlx::query_as::<_, (String, String, String, String)>(sql).bind(tenant.as_str()).fetch(&mut *snapshot);
    while let Some((database, measurement, name, type_name)) = rows.try_next().await? {
        if let Some(field_type) = FIELD_TYPES.into_iter().find(|field_type| field_type.name() == type_name) {
            catalog.add_field(&database, &measurement, &name, field_type);
        }
    }
    Ok(catalog)
}

pub(super) fn save_database(tenant: &Tenant, name: &str, policy_names: &PolicyNames) -> Statement {
    let sql = "INSERT OR REPLACE INTO influx_database(tenant, name, policy_names) VALUES (?, ?, ?)";
    Statement { sql, values: texts(&[tenant.as_str(), name, &json!(policy_names.as_slice()).to_string()]) }
}

/// Commits new fields, series and their devices together, and returns the catalog that has them.
pub(super) async fn commit(
    app: &App,
    caller: &Caller,
    database: &str,
    additions: Additions<'_>,
) -> Result<Catalog, ApiError> {
    let Additions { mut after, series, fields, .. } = additions;
    let tenant = &caller.principal.tenant;
    let mut statements = Vec::new();
    for (measurement, field) in fields {
        statements.push(Statement {
            sql: "INSERT OR REPLACE INTO influx_field(tenant, db, measurement, name, type) VALUES (?, ?, ?, ?, ?)",
            values: texts(&[tenant.as_str(), database, measurement, &field.name, field.field_type.name()]),
        });
    }
    if series.is_empty() {
        app.writer.commit_rows(statements).await?;
        return Ok(after);
    }

    let creator = SeriesCreator::new(caller);
    let mut devices = Vec::new();
    let mut addresses = BTreeSet::new();
    for (measurement, tags) in &series {
        let is_taken = |address: &str| {
            addresses.contains(address) || app.inventory.find_external_id(tenant, SERIES_ID_TYPE, address).is_some()
        };
        let address = free_address(database, &series_key(measurement, tags), is_taken);
        let external_ids = [json!({"type": SERIES_ID_TYPE, "externalId": address})];
        let body = json!({"name": address, "type": SERIES_ID_TYPE, "c8y_IsDevice": {}, "externalIds": external_ids});
        devices.push(managed_object::parse(body.to_string().as_bytes(), &creator.owner, &json_limits(&app.config))?);
        addresses.insert(address);
    }
    let with_series = |first_id: u64| {
        for (id, (measurement, tags)) in (first_id..).zip(&series) {
            let mut values = texts(&[tenant.as_str(), database, measurement, &json!(**tags).to_string()]);
            values.push(Value::Int(id.cast_signed()));
            let sql = "INSERT INTO influx_series(tenant, db, measurement, tags, device) VALUES (?, ?, ?, ?, ?)";
            statements.push(Statement { sql, values });
        }
        statements
    };
    let mode = ProcessingOptions::skipping_full_topics();
    let (devices, _) = creation::create_within_share(app, &creator.caller, mode, devices, with_series).await?;
    for (device, (measurement, tags)) in devices.iter().zip(series) {
        after.set_series(database, measurement, SeriesKey { id: device.id, tags });
    }
    Ok(after)
}

/// The external id of a series' device, such as `telegraf:cpu,host=pi`. It is never that of an existing device.
pub(crate) fn free_address(database: &str, series_key: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut wanted = format!("{database}:{series_key}").replace(char::is_control, "?");
    if let Some((end, _)) = wanted.char_indices().nth(MAX_ADDRESS_CHARS) {
        wanted = format!("{}~{:016x}", &wanted[..end], SipHasher13::new().hash(wanted.as_bytes()));
    }
    let mut address = wanted.clone();
    let mut number = 1;
    while is_taken(&address) {
        number += 1;
        address = format!("{wanted}~{number}");
    }
    address
}

fn texts(texts: &[&str]) -> Vec<Value> {
    texts.iter().map(|text| Value::Text((*text).to_owned())).collect()
}
