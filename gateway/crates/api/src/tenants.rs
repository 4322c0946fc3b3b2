//! `/tidegate/v1/tenants`: tenant management, for operators in the default tenant.

use std::borrow::Cow;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CACHE_CONTROL;
use hyper::{HeaderMap, StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::{parameter, reject_unknown_parameters};
use tidegate_core::response::read_response;
use tidegate_core::subscriptions::queues;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::accounts::{Account, TenantRow, TenantTable, check_tenant_name};
use tidegate_server::access::{AuthError, DEFAULT_TENANT, Role, Roles, generate_password};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, to_json};
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::request::{PathParams, json_limits, query, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::{Store, StoreError};

use crate::support::pagination::ListRequest;
use crate::support::rule_targets::{IGNORE_UNCONFIRMED, ignore_unconfirmed_parameter, parse_loss_policy};
use crate::users::store_account;

const ROLE: Role = Role::TenantManagementAdmin;
const TAG: &str = "Tenants";

/// The path of the list of tenants.
pub const TENANTS_PATH: &str = "/tidegate/v1/tenants";

/// The name of a tenant's first administrator if the request specifies none.
pub const DEFAULT_ADMIN_NAME: &str = "admin";

/// A tenant and its first administrator.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewTenant {
    /// The name of the tenant.
    #[schemars(with = "Value", extend("$ref" = "#/components/schemas/TenantName"))]
    pub id: String,
    /// Defaults to `admin`.
    #[schemars(with = "Option<Value>", extend("anyOf" = [component("UserName"), {"type": "null"}]))]
    pub admin_name: Option<String>,
    /// Defaults to a generated password.
    #[schemars(with = "Option<Value>", extend("anyOf" = [component("Password"), {"type": "null"}]))]
    pub admin_password: Option<String>,
}

impl NewTenant {
    fn parse(body: &[u8], limits: &json::JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        const KNOWN_FIELDS: [&str; 3] = ["id", "adminName", "adminPassword"];
        if let Some(unknown) = fields.iter().find(|field| !KNOWN_FIELDS.contains(&&*field.name)) {
            return Err(InvalidInput::new(&unknown.name, "is not a known field of a tenant"));
        }
        let text = |name: &str| fields.get(name).map(|raw| json::string(raw, name).map(Cow::into_owned)).transpose();
        let missing = || InvalidInput::new("", "Following mandatory fields should be included: id");
        let id = text("id")?.ok_or_else(missing)?;
        check_tenant_name(&id)?;
        Ok(Self { id, admin_name: text("adminName")?, admin_password: text("adminPassword")? })
    }
}

/// A tenant.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Tenant")]
pub struct TenantResponse {
    /// The name of the tenant.
    pub id: String,
    #[serde(rename = "self")]
    url: String,
    #[schemars(extend("format" = "date-time"))]
    creation_time: String,
}

impl TenantResponse {
    fn new(caller: &Caller, row: &TenantRow) -> Self {
        Self {
            id: row.name.to_string(),
            url: format!("{}{TENANTS_PATH}/{}", caller.base_url, row.name),
            creation_time: timestamps::format_ms(row.created_ms),
        }
    }
}

/// A new tenant, with its first administrator.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "MadeTenant")]
struct CreatedTenant {
    #[serde(flatten)]
    tenant: TenantResponse,
    admin_name: String,
    /// The generated password. Present only if the request had no password.
    #[serde(skip_serializing_if = "Option::is_none")]
    admin_password: Option<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(TENANTS_PATH).get(Access::Role(ROLE), list, describe_list).post(
            Access::Role(ROLE),
            create,
            describe_create,
        ),
        HttpRoute::new(format!("{TENANTS_PATH}/{{id}}"))
            .parameter(|| Parameter::path("id", "The tenant name.").schema(json!({"type": "string", "minLength": 1})))
            .get(Access::Role(ROLE), get, describe_get)
            .delete(Access::Role(ROLE), delete, describe_delete),
    ]
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Create a tenant and its first administrator")
        .description("If the request has no password, the gateway generates one and returns it in this response only.")
        .body(schema::<NewTenant>())
        .response(201, "The resource was created.", schema::<CreatedTenant>())
        .location_header()
        .errors(&[409, 507])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let NewTenant { id, admin_name, admin_password: password } = NewTenant::parse(&body, &json_limits(&app.config))?;
    let tenant = Tenant::from(id.as_str());
    let admin = admin_name.unwrap_or_else(|| DEFAULT_ADMIN_NAME.to_owned());
    let generated_password = if password.is_none() { Some(generate_password()) } else { None };
    let hash = app.auth.hash_new_password(password.or_else(|| generated_password.clone()).unwrap_or_default()).await?;
    let account = Account::new(&tenant, admin, hash, Roles::all_for_tenant(&tenant))?;
    // The default tenant's lock guards the tenant count.
    let _guard = app.account_locks.lock(DEFAULT_TENANT.into()).await;
    let now_ms = app.clock.now_ms();
    let statements = tenant_table(&app).add(&tenant, &account, now_ms).await?;
    store_account(&app, &caller.principal, None, account.clone(), statements).await?;
    let row = TenantRow { name: tenant, created_ms: now_ms };
    let body = CreatedTenant {
        tenant: TenantResponse::new(&caller, &row),
        admin_name: account.row.name,
        admin_password: generated_password,
    };
    Ok(([(CACHE_CONTROL, "no-store")], created_at(&body.tenant.url, &body)).into_response())
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List tenants, sorted by name")
        .page("One page of results.", "TenantPage", "tenants", schema::<TenantResponse>())
        .vendor_type("tenantcollection")
}

async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let list = ListRequest::parse(&caller, &uri)?;
    let tenants = tenant_table(&app);
    let rows = tenants.list(list.page.offset(), u64::from(list.page.size)).await?;
    let total = tenants.count().await? as usize;
    let items = rows.iter().map(|row| TenantResponse::new(&caller, row));
    let body = list.render("tenants", total, items);
    Ok(read_response(&headers, "tenantcollection", body))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a tenant")
        .response(200, "The tenant.", schema::<TenantResponse>())
        .vendor_type("tenant")
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let row = tenant_table(&app).get(&name.as_str().into()).await?;
    Ok(read_response(&headers, "tenant", to_json(&TenantResponse::new(&caller, &row))))
}

fn describe_delete() -> Operation {
    let purge = "Also deletes the tenant's queues, backlogs and objects shortly afterwards. Works on a tenant that was \
                 already removed, too.";
    let removed = "The tenant's users, inputs, rules and subscriptions were deleted. Consumers that have a token can \
                   still receive their backlog, unless it is purged. The tenant name can never be reused.";
    Operation::new(TAG, "Remove a tenant")
        .description("The tenant's rules first switch off what they have switched on.")
        .parameter(Parameter::flag("purge", purge))
        .parameter(ignore_unconfirmed_parameter())
        .empty_response(204, removed)
        .errors(&[404, 409, 422, 507])
}

/// With `purge`, a background job deletes the topics and objects later.
async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    require_tenant_manager(&caller)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["purge", IGNORE_UNCONFIRMED])?;
    let purge = match parameter(&query, "purge").map(str::to_ascii_lowercase).as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        // Be strict, since this parameter deletes data.
        Some(_) => return Err(InvalidInput::new("purge", "must be true or false").into()),
    };
    let tenant = Tenant::from(name.as_str());
    let policy = parse_loss_policy(&uri)?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let removal = Box::pin(remove(&app, tenant.clone(), purge));
    if tenant.as_str() == DEFAULT_TENANT {
        // This is refused, so it must switch nothing off.
        removal.await?;
    } else {
        app.rules.secure_removal(&tenant, policy, removal).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn remove(app: &Gateway, tenant: Tenant, purge: bool) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let subscription_guard = app.subscription_lock.lock().await;
    let statements = tenant_table(app).remove(&tenant, purge, app.clock.now_ms()).await?;
    let plugins = app.registry.list(&tenant).await?;
    app.writer.delete_rows(statements).await?;
    app.auth.remove_tenant(&tenant);
    app.bridges.remove_tenant(&tenant).await;
    app.rules.remove_tenant(&tenant);
    app.commands.remove_tenant(&tenant);
    app.inputs.remove_tenant(&tenant);
    app.device_settings.remove_tenant(&tenant);
    app.broker.remove_tenant(&tenant);
    for feature in app.features.iter() {
        feature.remove_tenant(app, &tenant);
    }
    for route in app.routes.list(&tenant) {
        app.deactivate_subscription(&tenant, route.id);
    }
    queues::remove_orphaned(app).await;
    app.plugins.quarantine().remove_tenant(&tenant);
    let released = app.registry.release_resources(&tenant, plugins.values().flatten()).await;
    app.pipeline.remove(&tenant);
    // A site file of another tenant can hold the lock of the tables while it waits for the subscription lock.
    drop(subscription_guard);
    app.tables.remove_tenant(&tenant).await;
    released?;
    Ok(())
}

/// For the data directory of a stopped gateway, where a removal cannot switch equipment off.
pub async fn has_stored_rules(store: &Store, tenant: &str) -> Result<bool, StoreError> {
    let query = sqlx::query_scalar("SELECT EXISTS(SELECT 1 FROM rule WHERE tenant = ?)");
    Ok(query.bind(tenant).fetch_one(&store.readers).await?)
}

/// Only users of the default tenant may manage tenants.
fn require_tenant_manager(caller: &Caller) -> Result<(), ApiError> {
    let principal = caller.require(ROLE)?;
    if principal.tenant.as_str() == DEFAULT_TENANT { Ok(()) } else { Err(AuthError::NotAllowed(ROLE).into()) }
}

pub(crate) fn tenant_table(app: &Gateway) -> TenantTable<'_> {
    TenantTable { store: &app.store, limit: app.config.limits.tenants }
}
