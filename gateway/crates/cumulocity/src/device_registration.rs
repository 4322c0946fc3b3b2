//! `/devicecontrol/newDeviceRequests` and `/devicecontrol/deviceCredentials`: device registration, which gives each
//! device its own user (Cumulocity OpenAPI).
//!
//! ```text
//! an operator registers the device ─▶ WAITING_FOR_CONNECTION
//! the device requests credentials  ─▶ PENDING_ACCEPTANCE
//! an operator accepts it           ─▶ ACCEPTED
//! the device requests them again   ─▶ the user `device_<id>` is created and the request is deleted
//! ```
//!
//! Accepting a device, or readmitting one whose user was removed, decides that it gets a user. So these steps need a
//! login with a password, although they store no user themselves.

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;
use tidegate_api::support::pagination::ListRequest;
use tidegate_api::users::{store_account, user_table};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::fields::scalar_text;
use tidegate_core::response::{WriteResponse, read_response};
use tidegate_engine::audit;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::accounts::{Account, AccountError, LOCKED_OUT, device_user_name};
use tidegate_server::access::{Role, Roles, check_user_name, generate_password, unusable_password_hash};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::methods;
use tidegate_server::http::request::{PathParams, encode_path_segment, json_limits, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::route;
use tidegate_store::{Statement, Value as Bound};

use crate::mqtt::DeviceRegistrar;

const PATH: &str = "/devicecontrol/newDeviceRequests";
/// Keeps the total size of stored requests small.
const MAX_BODY_BYTES: usize = 16 << 10;
/// Besides using the objects it owns, a device may create its own managed object and fetch its firmware.
const DEVICE_ROLES: [Role; 2] = [Role::InventoryCreate, Role::InventoryRead];

const WAITING: &str = "WAITING_FOR_CONNECTION";
const PENDING: &str = "PENDING_ACCEPTANCE";
const ACCEPTED: &str = "ACCEPTED";

/// The registration of a device that has no user yet.
struct NewDeviceRequest {
    id: String,
    status: String,
    token: Option<String>,
    owner: String,
    created_ms: i64,
    body: Value,
}

/// POST: registers a device.
pub(crate) async fn create(
    State(app): GatewayExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let tenant = &principal.tenant;
    let (headers, body) = read_request(&app, request).await?;
    let limits = json_limits(&app.config);
    let fields = JsonFields::parse(&body, &limits)?;
    let id = required_field(&fields, "id")?;
    check_id(&id)?;
    let mut stored_body = Vec::new();
    for name in ["type", "groupId"] {
        if let Some(raw) = fields.get(name) {
            json::write_string_field(name, &scalar_text(raw, name)?, &mut stored_body);
        }
    }
    json::write_field("customProperties", fields.get("customProperties").unwrap_or("{}"), &mut stored_body);
    let stored_body = format!("{{{}}}", String::from_utf8_lossy(&stored_body));

    let _guard = app.account_locks.lock(tenant.clone()).await;
    if find_request(&app, tenant, &id).await?.is_some() {
        let message = format!("id: there is already a request for the device '{id}'");
        return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "devicecontrol/Non Unique Result", message));
    }
    if is_locked_out(&app, tenant, &id).await? {
        principal.require_password_login()?;
    }
    // Each request becomes a user, so the user limit applies.
    let limit = app.config.limits.users_per_tenant;
    if count_requests(&app, tenant).await? >= limit as u64 {
        let what = "new devices at a time in a tenant";
        return Err(AccountError::TooMany { what, key: "limits.users_per_tenant", limit }.into());
    }
    let created_ms = app.clock.now_ms();
    let values = vec![
        text(tenant.as_str()),
        text(&id),
        text(WAITING),
        text(&principal.user),
        Bound::Int(created_ms),
        text(&stored_body),
    ];
    audit::action("create", "registration", &id, || json!({}));
    // Replaces the row of a locked-out device, if there is one.
    let sql = "INSERT OR REPLACE INTO new_device(tenant, id, status, owner, created, body) VALUES (?, ?, ?, ?, ?, ?)";
    commit(&app, sql, values).await?;
    let device = NewDeviceRequest {
        id,
        status: WAITING.to_owned(),
        token: None,
        owner: principal.user.to_string(),
        created_ms,
        body: serde_json::from_str(&stored_body).unwrap_or_default(),
    };
    let write_response = WriteResponse {
        status: StatusCode::CREATED,
        location: Some(self_link(&caller, &device.id)),
        media_name: "newdevicerequest",
    };
    Ok(write_response.respond(&headers, || render(&caller, &device).to_string().into_bytes()))
}

/// GET: lists a page of requests, newest first.
pub(crate) async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let list = ListRequest::parse(&caller, &uri)?;
    let rows = sqlx::query(
        "SELECT id, status, token, owner, created, body FROM new_device WHERE tenant = ? AND status <> ?
         ORDER BY created DESC, id LIMIT ? OFFSET ?",
    )
    .bind(tenant.as_str())
    .bind(LOCKED_OUT)
    .bind(i64::from(list.page.size))
    .bind(list.page.offset().cast_signed())
    .fetch_all(&app.store)
    .await?;
    let devices = rows.iter().map(NewDeviceRequest::from_row).collect::<sqlx::Result<Vec<_>>>()?;
    let total = count_requests(&app, tenant).await? as usize;
    let rendered = devices.iter().map(|device| render(&caller, device));
    let body = list.render("newDeviceRequests", total, rendered);
    Ok(read_response(&headers, "newdevicerequestcollection", body))
}

/// GET: returns one request.
pub(crate) async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let device = find_request(&app, tenant, &id).await?.ok_or_else(request_not_found)?;
    Ok(read_response(&headers, "newdevicerequest", render(&caller, &device).to_string().into_bytes()))
}

/// PUT: accepts a device that has requested credentials.
pub(crate) async fn accept(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    caller.principal.require_password_login()?;
    let (headers, body) = read_request(&app, request).await?;
    let limits = json_limits(&app.config);
    let fields = JsonFields::parse(&body, &limits)?;
    if required_field(&fields, "status")? != ACCEPTED {
        let message = format!("status: can only become {ACCEPTED}");
        return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "devicecontrol/Invalid Data", message));
    }
    let token = optional_field(&fields, "securityToken")?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let mut device = find_request(&app, tenant, &id).await?.ok_or_else(request_not_found)?;
    if device.status != PENDING {
        let message = format!("The device cannot be accepted while its status is {}, only {PENDING}.", device.status);
        return Err(ApiError::not_found("devicecontrol", message));
    }
    if device.token.is_some() && device.token != token {
        return Err(InvalidInput::new("securityToken", "does not match the token that the device sent").into());
    }
    ACCEPTED.clone_into(&mut device.status);
    audit::action("accept", "registration", &id, || json!({}));
    set_status(&app, tenant, &device).await?;
    let write_response = WriteResponse { status: StatusCode::OK, location: None, media_name: "newdevicerequest" };
    Ok(write_response.respond(&headers, || render(&caller, &device).to_string().into_bytes()))
}

/// POST `…/acceptAll`: accepts all pending devices, except those that need a security token.
pub(crate) async fn accept_all(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    caller.principal.require_password_login()?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let pending: Vec<(String, Option<String>)> =
        sqlx::query_as("SELECT id, token FROM new_device WHERE tenant = ? AND status = ? ORDER BY created, id")
            .bind(tenant.as_str())
            .bind(PENDING)
            .fetch_all(&app.store)
            .await?;
    for (id, _) in pending.iter().filter(|(_, token)| token.is_none()) {
        audit::action("accept", "registration", id, || json!({}));
    }
    let sql = "UPDATE new_device SET status = ? WHERE tenant = ? AND status = ? AND token IS NULL";
    commit(&app, sql, vec![text(ACCEPTED), text(tenant.as_str()), text(PENDING)]).await?;
    let render_outcome = |(id, token): (String, Option<String>)| match token {
        None => json!({"id": id, "successful": true}),
        Some(_) => json!({"id": id, "successful": false, "error": "The device has sent a security token."}),
    };
    Ok(ok(&pending.into_iter().map(render_outcome).collect::<Vec<_>>()))
}

/// GET `…/limit`: whether the tenant has reached its user limit.
pub(crate) async fn get_limit(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let is_reached = user_table(&app, tenant).count("").await? >= app.config.limits.users_per_tenant as u64;
    Ok(ok(&json!({"isReached": is_reached})))
}

/// DELETE: removes a request.
pub(crate) async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let device = find_request(&app, tenant, &id).await?.ok_or_else(request_not_found)?;
    let values = vec![text(tenant.as_str()), text(&device.id)];
    app.writer.delete_rows(vec![Statement { sql: DELETE_REQUEST_SQL, values }]).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// POST: a device polls for its credentials and gets 404 until it is accepted. A poll that changes nothing writes
/// nothing.
pub(crate) async fn request_credentials(
    State(app): GatewayExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (_, body) = read_request(&app, request).await?;
    let limits = json_limits(&app.config);
    let fields = JsonFields::parse(&body, &limits)?;
    let (id, token) = (required_field(&fields, "id")?, optional_field(&fields, "securityToken")?);
    let no_credentials = || ApiError::not_found("devicecontrol", "There are no credentials for this device yet.");
    let device = find_request(&app, tenant, &id).await?.ok_or_else(no_credentials)?;
    let is_accepted = |device: &NewDeviceRequest| device.status == ACCEPTED && device.token == token;
    if !is_accepted(&device) {
        if device.status == WAITING || device.status == PENDING && device.token != token {
            let _guard = app.account_locks.lock(tenant.clone()).await;
            // The request may have been accepted or deleted before we got the lock.
            if let Some(device) = find_request(&app, tenant, &id).await?.filter(|device| device.status != ACCEPTED) {
                set_status(&app, tenant, &NewDeviceRequest { status: PENDING.to_owned(), token, ..device }).await?;
            }
        }
        return Err(no_credentials());
    }
    let password = generate_password();
    let hash = app.auth.hash_new_password(password.clone()).await?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let device = find_request(&app, tenant, &id).await?.filter(is_accepted).ok_or_else(no_credentials)?;
    let (users, name) = (user_table(&app, tenant), device_user_name(&device.id));
    let roles: Roles = DEVICE_ROLES.into_iter().collect();
    let (account, mut statements) = match users.get(&name).await {
        // The device was registered before and has lost its password.
        Ok(mut existing) => {
            (existing.row.hash, existing.row.roles) = (hash, roles);
            let statements = users.update(&existing).await?;
            (existing, statements)
        }
        Err(AccountError::NoSuchUser) => {
            let account = Account::new(tenant, name.clone(), hash, roles)?;
            let statements = users.add(&account).await?;
            (account, statements)
        }
        Err(error) => return Err(error.into()),
    };
    statements.push(Statement { sql: DELETE_REQUEST_SQL, values: vec![text(tenant.as_str()), text(&device.id)] });
    store_account(&app, &caller.principal, None, account, statements).await?;
    let url = format!("{}/devicecontrol/deviceCredentials/{}", caller.base_url, encode_path_segment(&device.id));
    let credentials =
        json!({"id": device.id, "self": url, "tenantId": tenant.as_str(), "username": name, "password": password});
    // Always send a body, regardless of `Accept`, because the password cannot be requested again.
    let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
    Ok((StatusCode::CREATED, headers, credentials.to_string()).into_response())
}

const DELETE_REQUEST_SQL: &str = "DELETE FROM new_device WHERE tenant = ? AND id = ?";

fn check_id(id: &str) -> Result<(), InvalidInput> {
    let is_forbidden = |char: char| char.is_whitespace() || r"/\+$:".contains(char);
    if id.is_empty() || id.contains(is_forbidden) || check_user_name(&device_user_name(id)).is_err() {
        return Err(InvalidInput::new("id", r"must be short, without whitespace or any of / \ + $ :"));
    }
    Ok(())
}

impl DeviceRegistrar for Gateway {
    fn register<'a>(&'a self, tenant: &'a Tenant, id: &'a str) -> BoxFuture<'a, Result<(), ApiError>> {
        async move {
            check_id(id)?;
            let _guard = self.account_locks.lock(tenant.clone()).await;
            if is_locked_out(self, tenant, id).await? {
                let message =
                    format!("The user of the device '{id}' was removed. Register the device again to readmit it.");
                return Err(ApiError::new(StatusCode::FORBIDDEN, "security/Forbidden", message));
            }
            let account = Account::new(
                tenant,
                device_user_name(id),
                unusable_password_hash(),
                DEVICE_ROLES.into_iter().collect(),
            )?;
            let mut statements = match user_table(self, tenant).add(&account).await {
                // Another connection created the user first.
                Err(AccountError::NameTaken(_)) => return Ok(()),
                result => result?,
            };
            statements.push(Statement { sql: DELETE_REQUEST_SQL, values: vec![text(tenant.as_str()), text(id)] });
            store_account(self, &Caller::internal(tenant, "").principal, None, account, statements).await
        }
        .boxed()
    }
}

async fn read_request(app: &Gateway, request: Request) -> Result<(HeaderMap, bytes::Bytes), ApiError> {
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(app, &headers, body, app.config.limits.body_bytes.min(MAX_BODY_BYTES).into()).await?;
    Ok((headers, body))
}

fn optional_field(fields: &JsonFields<'_>, name: &str) -> Result<Option<String>, InvalidInput> {
    fields.get(name).map(|raw| Ok(scalar_text(raw, name)?.into_owned())).transpose()
}

fn required_field(fields: &JsonFields<'_>, name: &str) -> Result<String, InvalidInput> {
    optional_field(fields, name)?.ok_or_else(|| InvalidInput::new(name, "is required"))
}

fn request_not_found() -> ApiError {
    ApiError::not_found("devicecontrol", "There is no request for this device.")
}

fn text(value: &str) -> Bound {
    Bound::Text(value.to_owned())
}

async fn commit(app: &Gateway, sql: &'static str, values: Vec<Bound>) -> Result<(), ApiError> {
    let statements = vec![Statement { sql, values }];
    Ok(app.writer.commit_rows(statements).await?)
}

async fn set_status(app: &Gateway, tenant: &Tenant, device: &NewDeviceRequest) -> Result<(), ApiError> {
    let token = device.token.as_deref().map_or(Bound::Null, text);
    let values = vec![text(&device.status), token, text(tenant.as_str()), text(&device.id)];
    commit(app, "UPDATE new_device SET status = ?, token = ? WHERE tenant = ? AND id = ?", values).await
}

async fn find_request(app: &Gateway, tenant: &Tenant, id: &str) -> Result<Option<NewDeviceRequest>, ApiError> {
    Ok(find_including_locked_out(app, tenant, id).await?.filter(|device| device.status != LOCKED_OUT))
}

async fn is_locked_out(app: &Gateway, tenant: &Tenant, id: &str) -> Result<bool, ApiError> {
    Ok(find_including_locked_out(app, tenant, id).await?.is_some_and(|device| device.status == LOCKED_OUT))
}

/// Like `find_request`, but includes locked-out devices.
async fn find_including_locked_out(
    app: &Gateway,
    tenant: &Tenant,
    id: &str,
) -> Result<Option<NewDeviceRequest>, ApiError> {
    let query =
        sqlx::query("SELECT id, status, token, owner, created, body FROM new_device WHERE tenant = ? AND id = ?");
    let row = query.bind(tenant.as_str()).bind(id).fetch_optional(&app.store).await?;
    Ok(row.as_ref().map(NewDeviceRequest::from_row).transpose()?)
}

async fn count_requests(app: &Gateway, tenant: &Tenant) -> Result<u64, ApiError> {
    let query = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM new_device WHERE tenant = ? AND status <> ?");
    Ok(query.bind(tenant.as_str()).bind(LOCKED_OUT).fetch_one(&app.store).await?.cast_unsigned())
}

fn self_link(caller: &Caller, id: &str) -> String {
    format!("{}{PATH}/{}", caller.base_url, encode_path_segment(id))
}

fn render(caller: &Caller, device: &NewDeviceRequest) -> Value {
    let mut rendered = device.body.clone();
    rendered["id"] = device.id.as_str().into();
    rendered["self"] = self_link(caller, &device.id).into();
    rendered["status"] = device.status.as_str().into();
    rendered["tenantId"] = caller.principal.tenant.as_str().into();
    rendered["owner"] = device.owner.as_str().into();
    rendered["creationTime"] = timestamps::format_ms(device.created_ms).into();
    rendered
}

impl NewDeviceRequest {
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        Ok(Self {
            id: row.try_get("id")?,
            status: row.try_get("status")?,
            token: row.try_get("token")?,
            owner: row.try_get("owner")?,
            created_ms: row.try_get("created")?,
            body: serde_json::from_str(row.try_get("body")?).unwrap_or_default(),
        })
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        route(
            "/devicecontrol/newDeviceRequests",
            methods::get(Access::Role(Role::DeviceControlRead), list)
                .post(Access::Role(Role::DeviceControlAdmin), create),
        ),
        route(
            "/devicecontrol/newDeviceRequests/acceptAll",
            methods::post(Access::Role(Role::DeviceControlAdmin), accept_all),
        ),
        route("/devicecontrol/newDeviceRequests/limit", methods::get(Access::Role(Role::DeviceControlRead), get_limit)),
        route(
            "/devicecontrol/newDeviceRequests/{id}",
            methods::get(Access::Role(Role::DeviceControlRead), get)
                .put(Access::Role(Role::DeviceControlAdmin), accept)
                .delete(Access::Role(Role::DeviceControlAdmin), delete),
        ),
        route(
            "/devicecontrol/deviceCredentials",
            methods::post(Access::Role(Role::DeviceBootstrap), request_credentials),
        ),
    ]
}
