//! `/tidegate/v1/tenants`: tenant management, for operators in the default tenant.

use std::borrow::Cow;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::CACHE_CONTROL;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::paging::{PageRequest, render_json_page};
use tidegate_core::parameters::{parameter, reject_unknown_parameters};
use tidegate_core::response::read_response;
use tidegate_server::access::accounts::{Account, TenantRow, TenantTable, check_tenant_name};
use tidegate_server::access::{AuthError, DEFAULT_TENANT, Role, Roles, generate_password};
use tidegate_server::http::caller::{Caller, require_password_login};
use tidegate_server::http::json_response::created;
use tidegate_server::http::request::{PathParams, json_limits, query, read_body};
use tidegate_server::http::routes::route;

use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

const ROLE: Role = Role::TenantManagementAdmin;
const PATH: &str = "/tidegate/v1/tenants";

/// The name of a tenant's first administrator if the request specifies none.
pub const DEFAULT_ADMIN_NAME: &str = "admin";

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/tenants", "GET, POST", routing::get(list).post(create)),
        route("/tidegate/v1/tenants/{id}", "GET, DELETE", routing::get(get).delete(delete)),
    ]
}

/// POST `{"id", "adminName", "adminPassword"}`: creates a tenant. Only `id` is required. If there is no password, one
/// is generated and shown only in this response.
pub(crate) async fn create(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let (Parts { headers, .. }, body) = request.into_parts();
    require_password_login(&headers)?;
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let NewTenantRequest { tenant, admin, password } = NewTenantRequest::parse(&body, &json_limits(&app.config))?;
    let generated_password = if password.is_none() { Some(generate_password()) } else { None };
    let hash = app.auth.hash_new_password(password.or_else(|| generated_password.clone()).unwrap_or_default()).await?;
    let account = Account::new(&tenant, admin, hash, Roles::all_for_tenant(&tenant))?;
    // The default tenant's lock guards the tenant count.
    let _guard = app.account_locks.lock(DEFAULT_TENANT.into()).await;
    let now_ms = app.clock.now_ms();
    let statements = tenant_table(&app).add(&tenant, &account, now_ms).await?;
    app.writer.commit_rows(statements).await?;
    app.auth.put_user(account.row.clone()).expect("invariant: the name was checked and the hash is fresh");
    app.broker.refresh_user(&tenant, &account.row.name);
    let row = TenantRow { name: tenant, created_ms: now_ms };
    let mut body = render(&caller, &row);
    body["adminName"] = account.row.name.into();
    if let Some(password) = generated_password {
        body["adminPassword"] = password.into();
    }
    Ok(([(CACHE_CONTROL, "no-store")], created(&body)).into_response())
}

/// GET: lists a page of tenants.
pub(crate) async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let tenants = tenant_table(&app);
    let rows = tenants.list(page.offset(), u64::from(page.size)).await?;
    let rendered = rows.iter().map(|row| render(&caller, row)).collect();
    let url = format!("{}{PATH}", caller.base_url);
    let body = render_json_page(&url, &query, "tenants", page, rendered, tenants.count().await?);
    Ok(read_response(&headers, "tenantcollection", body))
}

/// GET: returns one tenant.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let row = tenant_table(&app).get(&name.as_str().into()).await?;
    Ok(read_response(&headers, "tenant", render(&caller, &row).to_string().into_bytes()))
}

/// DELETE: removes the tenant's users, inputs, rules and subscriptions, which stops logins and new messages. Consumers
/// that have a token still receive their backlog. With `purge`, topics and objects are deleted too; see
/// [`crate::jobs::tenant_cleanup`].
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["purge"])?;
    let purge = match parameter(&query, "purge").map(str::to_ascii_lowercase).as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        // Be strict, since this parameter deletes data.
        Some(_) => return Err(InvalidInput::new("purge", "must be true or false").into()),
    };
    let tenant = Tenant::from(name.as_str());
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let _subscription_guard = app.subscription_lock.lock().await;
    let statements = tenant_table(&app).remove(&tenant, purge, app.clock.now_ms()).await?;
    let plugins = app.registry.list(&tenant).await?;
    app.writer.delete_rows(statements).await?;
    app.auth.remove_tenant(&tenant);
    app.bridges.remove_tenant(&tenant).await;
    app.rules.remove_tenant(&tenant);
    app.commands.remove_tenant(&tenant);
    app.inputs.remove_tenant(&tenant);
    app.broker.remove_tenant(&tenant);
    app.ngsi.subscriptions.remove_all(&tenant);
    for route in app.routes.list(&tenant) {
        app.deactivate_subscription(&tenant, route.id);
    }
    for (_, plugin, _) in app.plugins.quarantine().list(Some(&tenant)) {
        app.plugins.quarantine().lift(&tenant, &plugin);
    }
    app.registry.release_resources(&tenant, plugins.values().flatten()).await?;
    app.pipeline.remove(&tenant);
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The body of a request to create a tenant.
struct NewTenantRequest {
    tenant: Tenant,
    admin: String,
    password: Option<String>,
}

impl NewTenantRequest {
    fn parse(body: &[u8], limits: &json::JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        const KNOWN_FIELDS: [&str; 3] = ["id", "adminName", "adminPassword"];
        if let Some(unknown) = fields.iter().find(|field| !KNOWN_FIELDS.contains(&&*field.name)) {
            return Err(InvalidInput::new(&unknown.name, "is not a known field of a tenant"));
        }
        let text = |name: &str| fields.get(name).map(|raw| json::string(raw, name)).transpose();
        let missing = || InvalidInput::new("", "Following mandatory fields should be included: id");
        let tenant = text("id")?.ok_or_else(missing)?;
        check_tenant_name(&tenant)?;
        Ok(Self {
            tenant: Tenant::from(&*tenant),
            admin: text("adminName")?.map_or_else(|| DEFAULT_ADMIN_NAME.to_owned(), Cow::into_owned),
            password: text("adminPassword")?.map(Cow::into_owned),
        })
    }
}

/// Only users of the default tenant may manage tenants.
fn require_tenant_manager(caller: &Caller) -> Result<(), ApiError> {
    let principal = caller.require(ROLE)?;
    if principal.tenant.as_str() == DEFAULT_TENANT { Ok(()) } else { Err(AuthError::NotAllowed(ROLE).into()) }
}

pub(crate) fn tenant_table(app: &AdminState) -> TenantTable<'_> {
    TenantTable { store: &app.store, limit: app.config.limits.tenants }
}

fn render(caller: &Caller, row: &TenantRow) -> Value {
    json!({
        "id": row.name.as_str(),
        "self": format!("{}{PATH}/{}", caller.base_url, row.name),
        "creationTime": timestamps::format_ms(row.created_ms),
    })
}
