//! `/tidegate/v1/tables`: the tables in which plugins look up rows.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::error::ApiError;
use tidegate_core::output_powers::check_table_change;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::prepared_change;
use tidegate_engine::tables::{LookupTable, StoredTable, TableEdit, TableOptions, TableUpload, check_name};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{BodyLimit, PathParams, parameter, query, read_bytes};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::plugins::TAG;

/// The path of the list of tables.
pub const TABLES_PATH: &str = "/tidegate/v1/tables";
/// The last two roles can give plugins to subscriptions and outputs, or to NGSI-LD subscriptions, and so read any table.
const READERS: Access = Access::AnyRole(&[Role::TidegatePluginAdmin, Role::Notification2Admin, Role::InventoryAdmin]);
const FILE_MEDIA_TYPE: &str = "application/octet-stream";

/// A lookup table, without its rows.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TableSummary {
    /// The name by which plugins know the table.
    pub name: String,
    /// `csv` or `json`. Absent if the table is damaged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// The column that has the keys. Absent if the keys are the names in a JSON object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The names of the columns, in the order of the file.
    pub columns: Vec<String>,
    /// The number of rows.
    pub rows: usize,
    /// The bytes that count towards the limits: the size of the file or the size in memory, whichever is larger.
    pub size: usize,
    /// SHA-256 of the file, in hexadecimal.
    pub digest: String,
    /// The user who uploaded the file.
    pub author: String,
    /// When the file was uploaded.
    pub upload_time: String,
    /// Whether the stored file is damaged. Lookups then fail until it is uploaded again.
    pub damaged: bool,
    /// What may not have been read as intended, such as a text in a column of numbers. At most 10.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The lookup tables of a tenant.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TableList {
    /// Sorted by name.
    pub tables: Vec<TableSummary>,
}

impl TableSummary {
    fn new(table: &StoredTable) -> Self {
        let content = table.content.as_ref();
        Self {
            name: table.name.clone(),
            format: content.map(|content| content.format().name().to_owned()),
            key: content.and_then(LookupTable::key_column).map(str::to_owned),
            columns: content.map(|content| content.columns().to_vec()).unwrap_or_default(),
            rows: content.map_or(0, LookupTable::row_count),
            size: table.size(),
            digest: table.digest.clone(),
            author: table.author.clone(),
            upload_time: format_ms(table.uploaded_ms),
            damaged: content.is_none(),
            warnings: content.map(|content| content.warnings().to_vec()).unwrap_or_default(),
        }
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let table = |suffix: &str| {
        GatewayRoute::new(format!("{TABLES_PATH}/{{name}}{suffix}"))
            .parameter(|| Parameter::path("name", "The name of the table."))
    };
    vec![
        HttpRoute::new(TABLES_PATH).get(READERS, list, describe_list),
        table("")
            .get(READERS, get, describe_get)
            .put(Access::Role(Role::TidegatePluginAdmin), upload, describe_upload)
            .delete(Access::Role(Role::TidegatePluginAdmin), delete, describe_delete),
        table("/file").get(READERS, download, describe_download),
        table("/rows/{key}").parameter(|| Parameter::path("key", "The key of the row.")).get(
            READERS,
            get_row,
            describe_get_row,
        ),
    ]
}

fn not_found() -> ApiError {
    ApiError::not_found("table", "There is no such table. `tidegate table list` lists the tables.")
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the lookup tables").response(200, "The tables, sorted by name.", schema::<TableList>())
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let stored = app.tables.loaded().list(&caller.principal.tenant);
    Ok(ok(&TableList { tables: stored.iter().map(|table| TableSummary::new(table)).collect() }))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a lookup table")
        .response(200, "The table, without its rows.", schema::<TableSummary>())
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let table = app.tables.loaded().get(&caller.principal.tenant, &name).ok_or_else(not_found)?;
    Ok(ok(&TableSummary::new(&table)))
}

fn describe_get_row() -> Operation {
    Operation::new(TAG, "Look up a row")
        .response(200, "The row, as a plugin gets it.", json!({"type": "object"}))
        .errors(&[404, 422])
}

async fn get_row(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((name, key)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let table = app.tables.loaded().get(&caller.principal.tenant, &name).ok_or_else(not_found)?;
    let row = table.row(&key).map_err(ApiError::unprocessable)?;
    let row = row.ok_or_else(|| ApiError::not_found("table", "The table has no row with this key."))?;
    Ok(ok_serialized(row.into_bytes()))
}

fn describe_download() -> Operation {
    Operation::new(TAG, "Download a lookup table")
        .empty_response(200, "The uploaded file, byte for byte.")
        .content(FILE_MEDIA_TYPE, json!({}))
        .errors(&[404])
}

async fn download(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let file = app.tables.file(&caller.principal.tenant, &name).await?.ok_or_else(not_found)?;
    Ok(([(CONTENT_TYPE, FILE_MEDIA_TYPE)], file).into_response())
}

fn describe_upload() -> Operation {
    let key = "The column that has the keys. By default, the first column, or the names in a JSON object of objects.";
    let encoding = "The encoding of a file without a byte order mark, such as `windows-1252`. By default, UTF-8.";
    let decimal_mark = "`point` or `comma`: how to read a CSV number such as `1.234`, if the file does not settle it.";
    let row = json!({"type": "object"});
    let rows = json!({"anyOf": [{"type": "array", "items": row}, {"type": "object", "additionalProperties": row}]});
    Operation::new(TAG, "Upload a lookup table")
        .description(
            "Creates or replaces the table. The format is detected from the content. If the upload is refused, the \
             previous table stays in use.",
        )
        .parameter(Parameter::query("key", key))
        .parameter(Parameter::query("encoding", encoding))
        .parameter(Parameter::query("decimalMark", decimal_mark))
        .body(rows)
        .body_as("text/csv", json!({"type": "string", "description": "A header and rows."}))
        .response(200, "The table is in use.", schema::<TableSummary>())
        .errors(&[507])
}

async fn upload(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    check_name(&name)?;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &TableOptions::NAMES)?;
    let options = TableOptions::parse(TableOptions::NAMES.map(|name| parameter(&query, name).map(str::to_owned)))?;
    let file = read_bytes(&app, &headers, body, body_limit(&app)).await?;
    let upload = TableUpload { name: name.clone(), options, author: principal.user.to_string(), file };
    let _setup_guard = app.setup_locks.lock(principal.tenant.clone()).await;
    commit(&app, principal, TableEdit { uploads: vec![upload], deletions: Vec::new() }).await?;
    let table = app.tables.loaded().get(&principal.tenant, &name).ok_or_else(not_found)?;
    Ok(ok(&TableSummary::new(&table)))
}

/// Retries the messages that are set aside if a table is new or differs from `previous_tables`. Plugins may have failed
/// because a table was missing or wrong.
pub fn retry_after_uploads(app: &Gateway, tenant: &Tenant, previous_tables: &[Arc<StoredTable>]) {
    let is_unchanged = |table: &Arc<StoredTable>| previous_tables.iter().any(|previous| Arc::ptr_eq(previous, table));
    if app.tables.loaded().list(tenant).iter().all(is_unchanged) {
        return;
    }
    let routes = app.routes.list(tenant);
    let failing = routes.iter().filter(|route| app.topics.held_statistics(&route.topic, route.id).set_aside > 0);
    let ids: Vec<u64> = failing.map(|route| route.id).collect();
    let pipeline = app.pipeline.clone();
    let tenant = tenant.clone();
    tokio::spawn(async move { pipeline.release(&tenant, ids).await });
}

async fn commit(app: &Gateway, user: &Principal, edit: TableEdit) -> Result<(), ApiError> {
    let tenant = &user.tenant;
    for name in edit.uploads.iter().map(|upload| &upload.name).chain(&edit.deletions) {
        check_table_change(app, user, name)?;
    }
    let previous_tables = app.tables.loaded().list(tenant);
    let mut prepared = app.tables.prepare(tenant, edit, app.clock.now_ms()).await?;
    prepared_change::commit(app, &mut prepared).await?;
    retry_after_uploads(app, tenant, &previous_tables);
    Ok(())
}

fn body_limit(app: &Gateway) -> BodyLimit {
    BodyLimit { bytes: app.tables.limits().table_bytes, setting: Some("the limit of a table with this limits.profile") }
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a lookup table")
        .description("A plugin that still looks up rows in it fails on its messages.")
        .empty_response(204, "The table was deleted.")
        .errors(&[404, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant = &caller.principal.tenant;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    app.tables.loaded().get(tenant, &name).ok_or_else(not_found)?;
    commit(&app, &caller.principal, TableEdit { uploads: Vec::new(), deletions: vec![name] }).await?;
    Ok(StatusCode::NO_CONTENT)
}
