//! `/user`: the users of the caller's tenant, the current user, and the available roles (Cumulocity OpenAPI, "Users").
//!
//! Only the user fields read by [`UserFields::parse`] are stored. Passwords are never returned.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::ACCEPT;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_broker::TopicPermissions;
use tidegate_core::error::ApiError;
use tidegate_core::paging::MAX_PAGE_SIZE;
use tidegate_core::response::{WriteResponse, read_response};
use tidegate_feature::lock_outs::lock_out;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::accounts::{Account, UserFields, UserTable};
use tidegate_server::access::{AccountId, AuthError, Principal, Role, Roles, UserRow, generate_password, is_guest};
use tidegate_server::http::caller::{Caller, client_connection};
use tidegate_server::http::methods;
use tidegate_server::http::request::{PathParams, encode_path_segment, json_limits, parameter, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::route;
use tidegate_store::Statement;

use crate::support::pagination::ListRequest;

/// POST `/user/{tenant}/users`: creates a user.
pub(crate) async fn create(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = own_tenant(&caller, &tenant)?;
    let (headers, mut fields) = read_user_fields(&app, tenant, request).await?;
    let is_mqtt_only = fields.is_mqtt_only.unwrap_or(false);
    if is_mqtt_only && fields.name.as_deref().is_some_and(is_guest) {
        // Nobody needs to know a guest's password.
        fields.password.get_or_insert_with(generate_password);
    }
    let missing: Vec<_> = [("userName", fields.name.is_none()), ("password", fields.password.is_none())]
        .into_iter()
        .filter_map(|(name, missing)| missing.then_some(name))
        .collect();
    let (Some(name), Some(password)) = (fields.name.take(), fields.password.take()) else {
        let message = format!("Following mandatory fields should be included: {}", missing.join(","));
        return Err(InvalidInput::new("", message).into());
    };
    let hash = app.auth.hash_user_password(password, is_mqtt_only).await?;
    let row = UserRow { id: AccountId::random(), tenant: tenant.clone(), name, hash, roles: Roles::NONE, is_mqtt_only };
    let account = Account::from_row(row)?.with_fields(fields);
    add_users(&app, &caller.principal, vec![(account.clone(), TopicPermissions::default())]).await?;
    let location = Some(self_link(&caller, &account));
    let write_response = WriteResponse { status: StatusCode::CREATED, location, media_name: "user" };
    Ok(write_response.respond(&headers, || render(&caller, &account).to_string().into_bytes()))
}

/// Creates users of the caller's tenant with their valid permissions, all in one commit.
pub async fn add_users(
    app: &Gateway,
    caller: &Principal,
    users: Vec<(Account, TopicPermissions)>,
) -> Result<(), ApiError> {
    if users.is_empty() {
        return Ok(());
    }
    let tenant = &caller.tenant;
    let mut accounts = Vec::new();
    let mut permissions_by_user = Vec::new();
    for (account, permissions) in users {
        check_account_change(caller, None, &account)?;
        permissions_by_user.push((account.row.name.clone(), permissions));
        accounts.push(account);
    }
    let _guard = app.account_locks.lock(tenant.clone()).await;
    check_login(app, caller)?;
    let statements = user_table(app, tenant).add_all(&accounts).await?;
    // Permissions come first, because a device that is retrying subscribes as soon as it can log in, and only once.
    app.broker.add_users(tenant, statements, permissions_by_user).await?;
    for account in accounts {
        activate(app, account);
    }
    Ok(())
}

/// Checks what the role for a route does not cover. Every route that stores an account passes this check, in
/// [`add_users`] or [`store_account`]. `stored` is the account before the change.
pub fn check_account_change(caller: &Principal, stored: Option<&Account>, account: &Account) -> Result<(), AuthError> {
    // A guest opens the listeners that all tenants share.
    if account.is_guest() {
        caller.require(Role::TidegateOperator)?;
    }
    // Even a user without a usable password is a login: a client certificate can name it.
    let is_new_login =
        stored.is_none_or(|stored| stored.row.hash != account.row.hash || (account.is_guest() && !stored.is_guest()));
    if is_new_login { caller.require_password_login() } else { Ok(()) }
}

/// GET `/user/{tenant}/users`: lists a page of users.
pub(crate) async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = own_tenant(&caller, &tenant)?;
    let mut list = ListRequest::parse(&caller, &uri)?;
    let users = user_table(&app, tenant);
    let prefix = parameter(&list.query, "username").unwrap_or_default();
    let accounts = users.list(prefix, list.page.offset(), u64::from(list.page.size)).await?;
    let total = users.count(prefix).await? as usize;
    let rendered = accounts.iter().map(|account| render(&caller, account));
    list.url = format!("{}/user/{tenant}/users", caller.base_url);
    Ok(read_response(&headers, "usercollection", list.render("users", total, rendered)))
}

/// GET `/user/{tenant}/users/{id}` and `/user/{tenant}/userByName/{id}`. They are equivalent, since a user's id is its
/// name.
pub(crate) async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, name)): PathParams<(String, String)>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = own_tenant(&caller, &tenant)?;
    let account = user_table(&app, tenant).get(&name).await?;
    Ok(read_response(&headers, "user", render(&caller, &account).to_string().into_bytes()))
}

/// PUT `/user/{tenant}/users/{id}`. Omitted fields are unchanged.
pub(crate) async fn update(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = own_tenant(&caller, &tenant)?;
    let (headers, fields) = read_user_fields(&app, tenant, request).await?;
    let account = update_user(&app, &caller.principal, &name, fields).await?;
    let write_response = WriteResponse { status: StatusCode::OK, location: None, media_name: "user" };
    Ok(write_response.respond(&headers, || render(&caller, &account).to_string().into_bytes()))
}

/// DELETE `/user/{tenant}/users/{id}`.
pub(crate) async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, name)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = own_tenant(&caller, &tenant)?;
    remove_user(&app, tenant, &name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Deletes a user, and closes its connections.
pub async fn remove_user(app: &Gateway, tenant: &Tenant, name: &str) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let statements = user_table(app, tenant).remove(name).await?;
    app.writer.delete_rows(statements).await?;
    app.auth.remove_user(tenant, name);
    app.broker.remove_user(tenant, name).await;
    Ok(())
}

/// GET `/user/currentUser`: returns the caller with their effective roles.
pub(crate) async fn get_current(
    State(app): GatewayExtractor,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let account = user_table(&app, &caller.principal.tenant).get(&caller.principal.user).await?;
    let (media, body) = render_current(&caller, &headers, &account);
    Ok(read_response(&headers, media, body))
}

/// PUT `/user/currentUser`. Any user may change their own profile.
pub(crate) async fn update_current(
    State(app): GatewayExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let (headers, fields) = read_user_fields(&app, &principal.tenant, request).await?;
    if fields.roles.is_some() {
        return Err(InvalidInput::new("roles", "cannot be changed here").into());
    }
    if fields.is_mqtt_only == Some(true) {
        return Err(InvalidInput::new("mqttOnly", "cannot be changed here").into());
    }
    if fields.password.is_some() {
        return Err(InvalidInput::new("password", "cannot be changed here; use PUT /user/currentUser/password").into());
    }
    let account = update_user(&app, principal, &principal.user, fields).await?;
    let (media_name, body) = render_current(&caller, &headers, &account);
    Ok(WriteResponse { status: StatusCode::OK, location: None, media_name }.respond(&headers, || body))
}

/// PUT `/user/currentUser/password`.
pub(crate) async fn update_own_password(
    State(app): GatewayExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    change_password(&app, &caller.principal, &caller.principal.user, request).await
}

/// PUT `/user/{tenant}/users/{id}/password`.
pub(crate) async fn update_password(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    own_tenant(&caller, &tenant)?;
    change_password(&app, &caller.principal, &name, request).await
}

/// Sets the password of the user `name`, after verifying the caller's own password.
async fn change_password(
    app: &Gateway,
    caller: &Principal,
    name: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let Principal { tenant, user, .. } = caller;
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let peer = client_connection(&extensions)?;
    let body = read_body(app, &headers, body, app.body_limit()).await?;
    let limits = json_limits(&app.config);
    let body_fields = JsonFields::parse(&body, &limits)?;
    let password =
        |name| json::string(body_fields.get(name).ok_or_else(|| InvalidInput::new(name, "is required"))?, name);
    let (current_password, new_password) = (password("currentUserPassword")?, password("newPassword")?);
    let login = format!("{tenant}/{user}");
    match app.auth.login(&login, current_password.as_bytes(), peer).await {
        Err(error @ AuthError::BadCredentials) => {
            let user = app.refused_logins.claimed_user(peer, &login, current_password.as_bytes());
            app.refused_logins.count_user_and_delay(peer, error.reason(), user).await;
            return Err(InvalidInput::new("currentUserPassword", "is not your password").into());
        }
        result => result?,
    };
    let mut fields = UserFields::default();
    fields.password = Some(new_password.into_owned());
    // The password was just verified, so a token in the header does not matter.
    let caller = Principal { uses_token: false, ..caller.clone() };
    update_user(app, &caller, name, fields).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// GET `/user/roles`: lists the roles that the caller's tenant can grant, on a single page.
pub(crate) async fn list_roles(caller: Caller, uri: Uri, headers: HeaderMap) -> Result<Response, ApiError> {
    let mut list = ListRequest::parse(&caller, &uri)?;
    list.page.size = MAX_PAGE_SIZE;
    let roles = Roles::all_for_tenant(&caller.principal.tenant);
    let roles: Vec<_> = roles.iter().map(|role| describe_role(&caller, role)).collect();
    let total = roles.len();
    let page_roles = if list.page.current == 1 { roles } else { Vec::new() };
    Ok(read_response(&headers, "rolecollection", list.render("roles", total, page_roles)))
}

/// GET `/user/roles/{id}`.
pub(crate) async fn get_role(
    caller: Caller,
    PathParams(name): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let role = name.parse().map_err(|_| ApiError::not_found("user", "There is no such role."))?;
    Ok(read_response(&headers, "role", render_role(&caller, role).to_string().into_bytes()))
}

/// Checks that `tenant` is the caller's.
fn own_tenant<'a>(caller: &'a Caller, tenant: &str) -> Result<&'a Tenant, ApiError> {
    let own_tenant = &caller.principal.tenant;
    if own_tenant.as_str() == tenant { Ok(own_tenant) } else { Err(AuthError::OtherTenant.into()) }
}

/// The stored users of a tenant.
pub fn user_table<'a>(app: &'a Gateway, tenant: &'a Tenant) -> UserTable<'a> {
    UserTable { store: &app.store, tenant, limit: app.config.limits.users_per_tenant }
}

async fn read_user_fields(
    app: &Gateway,
    tenant: &Tenant,
    request: Request,
) -> Result<(HeaderMap, UserFields), ApiError> {
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(app, &headers, body, app.body_limit()).await?;
    let fields = UserFields::parse(&body, tenant, &json_limits(&app.config))?;
    Ok((headers, fields))
}

/// Rejects a caller who was removed, or whose password changed, while the request was arriving. Otherwise a client
/// could delay the body of a request and use it to undo the password change that was meant to lock it out.
fn check_login(app: &Gateway, caller: &Principal) -> Result<(), AuthError> {
    if caller.is_internal() {
        return Ok(());
    }
    app.auth.refresh(caller).map(drop).ok_or(AuthError::BadCredentials)
}

/// Updates the user `name` and returns the result.
async fn update_user(
    app: &Gateway,
    caller: &Principal,
    name: &str,
    mut fields: UserFields,
) -> Result<Account, ApiError> {
    let tenant = &caller.tenant;
    if fields.name.as_deref().is_some_and(|new_name| new_name != name) {
        return Err(InvalidInput::new("userName", "cannot be changed").into());
    }
    let is_mqtt_only = fields.is_mqtt_only.unwrap_or_else(|| app.auth.is_mqtt_only(tenant, name));
    let hash = match fields.password.take() {
        Some(password) => {
            // The password's length is checked for this kind of user, even if another request changes it meanwhile.
            fields.is_mqtt_only = Some(is_mqtt_only);
            Some(app.auth.hash_user_password(password, is_mqtt_only).await?)
        }
        None => None,
    };
    let _guard = app.account_locks.lock(tenant.clone()).await;
    check_login(app, caller)?;
    let users = user_table(app, tenant);
    let stored = users.get(name).await?;
    if stored.row.is_mqtt_only && fields.is_mqtt_only == Some(false) && hash.is_none() {
        return Err(InvalidInput::new("password", "is required to turn off mqttOnly; the old one may be weak").into());
    }
    let mut account = stored.clone().with_fields(fields);
    account.row.hash = hash.unwrap_or(account.row.hash);
    let statements = users.update(&account).await?;
    let store = store_account(app, caller, Some(&stored), account.clone(), statements);
    if takes_access_away(&stored.row, &account.row) {
        lock_out(app, store).await?;
    } else {
        store.await?;
    }
    Ok(account)
}

/// Whether a change replaces the password or removes roles, and grants nothing.
fn takes_access_away(before: &UserRow, after: &UserRow) -> bool {
    let grants =
        after.roles.iter().any(|role| !before.roles.contains(role)) || before.is_mqtt_only != after.is_mqtt_only;
    !grants && (before.hash != after.hash || before.roles != after.roles)
}

/// Commits `statements`, then updates the user in the authenticator and the broker. `stored` is the account before the
/// change.
pub async fn store_account(
    app: &Gateway,
    caller: &Principal,
    stored: Option<&Account>,
    account: Account,
    statements: Vec<Statement>,
) -> Result<(), ApiError> {
    check_account_change(caller, stored, &account)?;
    app.writer.commit_rows(statements).await?;
    activate(app, account);
    Ok(())
}

fn activate(app: &Gateway, account: Account) {
    let (tenant, name) = (account.row.tenant.clone(), account.row.name.clone());
    app.auth.put_user(account.row).expect("invariant: the name and the hash were checked");
    app.broker.refresh_user(&tenant, &name);
}

fn self_link(caller: &Caller, account: &Account) -> String {
    format!("{}/user/{}/users/{}", caller.base_url, account.row.tenant, encode_path_segment(&account.row.name))
}

fn render(caller: &Caller, account: &Account) -> Value {
    let references: Vec<_> = account.row.roles.iter().map(|role| json!({"role": render_role(caller, role)})).collect();
    let mut user = render_common_fields(caller, account);
    user["roles"] = json!({"references": references});
    user["groups"] = json!({"references": []});
    user
}

/// Renders the current user and returns it with its media type: a plain user if the client accepts that, and otherwise
/// a user with effective roles.
fn render_current(caller: &Caller, headers: &HeaderMap, account: &Account) -> (&'static str, Vec<u8>) {
    let accept = headers.get(ACCEPT).map_or(&b""[..], |accept| accept.as_bytes());
    if memchr::memmem::find(accept, b"cumulocity.user+json").is_some() {
        return ("user", render(caller, account).to_string().into_bytes());
    }
    let mut user = render_common_fields(caller, account);
    user["self"] = format!("{}/user/currentUser", caller.base_url).into();
    user["effectiveRoles"] = account.row.roles.iter().map(|role| render_role(caller, role)).collect();
    ("currentuser", user.to_string().into_bytes())
}

/// The fields shared by both representations of a user.
fn render_common_fields(caller: &Caller, account: &Account) -> Value {
    let name = &account.row.name;
    let mut user = json!({
        "id": name,
        "self": self_link(caller, account),
        "userName": name,
        "enabled": true,
        "shouldResetPassword": false,
    });
    if account.row.is_mqtt_only {
        user["mqttOnly"] = true.into();
    }
    for (field, text) in &account.profile {
        user[field] = text.as_str().into();
    }
    user
}

fn render_role(caller: &Caller, role: Role) -> Value {
    json!({"id": role.as_str(), "name": role.as_str(), "self": format!("{}/user/roles/{role}", caller.base_url)})
}

fn describe_role(caller: &Caller, role: Role) -> Value {
    let mut rendered = render_role(caller, role);
    rendered["description"] = role.description().into();
    rendered
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        route("/user/currentUser", methods::get(Access::AnyUser, get_current).put(Access::AnyUser, update_current)),
        route("/user/currentUser/password", methods::put(Access::AnyUser, update_own_password)),
        route(
            "/user/{tenant}/users",
            methods::get(Access::Role(Role::UserManagementAdmin), list)
                .post(Access::Role(Role::UserManagementAdmin), create),
        ),
        route(
            "/user/{tenant}/users/{id}",
            methods::get(Access::Role(Role::UserManagementAdmin), get)
                .put(Access::Role(Role::UserManagementAdmin), update)
                .delete(Access::Role(Role::UserManagementAdmin), delete),
        ),
        route(
            "/user/{tenant}/users/{id}/password",
            methods::put(Access::Role(Role::UserManagementAdmin), update_password),
        ),
        route("/user/roles", methods::get(Access::AnyUser, list_roles)).stateless(),
        route("/user/roles/{id}", methods::get(Access::AnyUser, get_role)).stateless(),
        route("/user/{tenant}/userByName/{id}", methods::get(Access::Role(Role::UserManagementAdmin), get)).stateless(),
    ]
}
