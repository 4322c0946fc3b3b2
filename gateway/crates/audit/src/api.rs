//! `/tidegate/v1/audit`: lists the entries of the caller's tenant. No route changes or deletes them.

use std::sync::Arc;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::time_input::parse_bound;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::site;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{acquire_list_connection, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::entry::{AuditEntry, AuditRow};

/// The path of the log.
pub const AUDIT_PATH: &str = "/tidegate/v1/audit";
/// The largest `limit` of one request.
pub const MAX_LIMIT: usize = 200;
const DEFAULT_LIMIT: i64 = 50;
const FILTERS: [(&str, &str); 8] = [
    ("user", "Only entries of this user."),
    ("action", "Only entries with this action."),
    ("kind", "Only entries about this kind of item."),
    ("name", "Only entries about the item of this name."),
    ("search", "Only entries that contain this text."),
    ("from", "The earliest time, written as in the history query."),
    ("to", "The end of the period, which is not included."),
    ("before", "Only entries that are older than the one with this id."),
];
const SELECT: &str = "SELECT id, time, body FROM audit WHERE tenant = ?1 AND id < ?2 AND time >= ?3 AND time < ?4
    AND (?5 = '' OR ?5 IN (body ->> 'user', tenant || '/' || (body ->> 'user')))
    AND (?6 = '' OR body ->> 'action' = ?6)
    AND (?7 = '' OR body ->> 'kind' = ?7) AND (?8 = '' OR body ->> 'name' = ?8)
    AND (?9 = '' OR EXISTS (SELECT 1 FROM json_tree(body) WHERE instr(lower(atom), lower(?9))))
    ORDER BY id DESC LIMIT ?10";

/// A part of the audit log.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AuditPage {
    /// Newest first.
    pub entries: Vec<AuditEntry>,
    /// Whether older entries match too. To get them, pass the last id as `before`.
    pub has_more: bool,
    /// Set if the whole log lacks the requested `kind` or `action`, which may be misspelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The route of the log.
pub fn routes() -> Vec<HttpRoute<Arc<App>>> {
    vec![HttpRoute::new(AUDIT_PATH).get(Access::Role(Role::TidegateAuditRead), list, describe_list)]
}

fn describe_list() -> Operation {
    let limit = json!({"type": "integer", "minimum": 1, "maximum": MAX_LIMIT, "default": DEFAULT_LIMIT});
    let mut operation = Operation::new("Users", "List the audit log");
    for (name, description) in FILTERS {
        operation = operation.parameter(Parameter::query(name, description));
    }
    operation
        .parameter(Parameter::query("limit", "The maximum number of entries.").schema(limit))
        .response(200, "The newest matching entries of the caller's tenant.", schema::<AuditPage>())
        .errors(&[422])
}

async fn list(State(app): State<Arc<App>>, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &[&FILTERS.map(|(name, _)| name)[..], &["limit"]].concat())?;
    let text = |name: &str| parameter(&query, name).filter(|text| !text.is_empty());
    let zone = site::time_zone(&app, tenant).await?;
    let time = |name: &str| {
        let parsed = text(name).map(|text| parse_bound(text, &zone, app.clock.now_ms()));
        parsed.transpose().map_err(|reason| InvalidInput::new(name, reason))
    };
    let before = text("before").map_or(Ok(i64::MAX), str::parse);
    let before = before.map_err(|_| InvalidInput::new("before", "must be the id of an entry"))?;
    let limit = parameter(&query, "limit").map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
    let limit = limit
        .filter(|limit| (1..=MAX_LIMIT as i64).contains(limit))
        .ok_or_else(|| InvalidInput::new("limit", format!("must be a whole number from 1 to {MAX_LIMIT}")))?;
    let mut select = sqlx::query_as(SELECT)
        .bind(tenant.as_str())
        .bind(before)
        .bind(time("from")?.unwrap_or(i64::MIN))
        .bind(time("to")?.unwrap_or(i64::MAX));
    for name in ["user", "action", "kind", "name", "search"] {
        select = select.bind(text(name).unwrap_or_default());
    }
    let mut store = acquire_list_connection(&app).await?;
    let rows: Vec<AuditRow> = select.bind(limit + 1).fetch_all(&mut *store).await?;
    let has_more = rows.len() > limit as usize;
    let mut hint = None;
    for field in ["action", "kind"] {
        let Some(requested) = text(field).filter(|_| rows.is_empty()) else { continue };
        let select = sqlx::query_scalar("SELECT DISTINCT body ->> ? FROM audit WHERE tenant = ? ORDER BY 1");
        let known: Vec<String> = select.bind(field).bind(tenant.as_str()).fetch_all(&mut *store).await?;
        if !known.is_empty() && known.iter().all(|name| name != requested) {
            hint = Some(format!("No entry has this {field}. The log has: {}.", known.join(", ")));
        }
    }
    let entries = rows.into_iter().take(limit as usize).map(AuditEntry::from).collect();
    Ok(ok(&AuditPage { entries, has_more, hint }))
}
