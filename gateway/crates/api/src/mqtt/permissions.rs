//! `/tidegate/v1/mqtt/permissions`: the topics that the users of the caller's tenant may use.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_broker::TopicPermissions;
use tidegate_core::error::ApiError;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::{MQTT_PATH, ROLE, TAG};
use crate::users::user_table;

/// In a topic filter, `{user}` stands for the user name and `{client}` for the client id. An omitted list is empty.
#[derive(JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only describes what `parse_permissions` accepts")]
struct NewMqttPermissions {
    /// If present, it must be the user in the path.
    user: Option<String>,
    /// The topics that the user may publish to.
    #[schemars(length(max = 100), inner(length(min = 1)))]
    publish: Option<Vec<String>>,
    /// The topics that the user may receive messages from.
    #[schemars(length(max = 100), inner(length(min = 1)))]
    subscribe: Option<Vec<String>>,
    /// The topics that the user may neither publish to nor receive, whatever the other lists allow.
    #[schemars(length(max = 100), inner(length(min = 1)))]
    deny: Option<Vec<String>>,
    /// Lines of a Mosquitto ACL file, such as `pattern read cmnd/%u/#`, for the topics that no other list matches.
    #[schemars(length(max = 2000), inner(length(min = 1)))]
    acl: Option<Vec<String>>,
}

/// The topic filters of a user.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MqttPermissions {
    /// The user name, without the tenant.
    pub user: String,
    /// The topics that the user may publish to.
    pub publish: Vec<String>,
    /// The topics that the user may receive messages from.
    pub subscribe: Vec<String>,
    /// The topics that the user may neither publish to nor receive. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<String>,
    /// Lines of a Mosquitto ACL file. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acl: Vec<String>,
}

impl MqttPermissions {
    fn new(user: &str, TopicPermissions { publish, subscribe, deny, acl }: TopicPermissions) -> Self {
        Self { user: user.to_owned(), publish, subscribe, deny, acl }
    }
}

/// The users that have topic filters.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MqttPermissionList {
    /// Sorted by user name.
    pub permissions: Vec<MqttPermissions>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{MQTT_PATH}/permissions")).get(Access::Role(ROLE), list, describe_list),
        HttpRoute::new(format!("{MQTT_PATH}/permissions/{{user}}"))
            .parameter(|| Parameter::path("user", "The user name, without the tenant."))
            .get(Access::Role(ROLE), get, describe_get)
            .put(Access::Role(ROLE), put, describe_put)
            .delete(Access::Role(ROLE), delete, describe_delete),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the users that have topic permissions, sorted by name").response(
        200,
        "The users with their topic filters.",
        schema::<MqttPermissionList>(),
    )
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let users = app.broker.permissions(&caller.principal.tenant);
    let permissions = users.into_iter().map(|(user, filters)| MqttPermissions::new(&user, filters)).collect();
    Ok(ok(&MqttPermissionList { permissions }))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a user's topic permissions")
        .response(200, "The user's topic filters, which can be empty.", schema::<MqttPermissions>())
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(user): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    user_table(&app, tenant).get(&user).await?;
    let found = app.broker.permissions(tenant).into_iter().find(|(name, _)| **name == user);
    Ok(ok(&MqttPermissions::new(&user, found.map(|(_, permissions)| permissions).unwrap_or_default())))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Replace a user's topic permissions")
        .description(
            "The change also applies to open connections and queued messages. A user with `ROLE_TIDEGATE_MQTT_ADMIN` \
             can use all ordinary topics, regardless of these filters.",
        )
        .body(schema::<NewMqttPermissions>())
        .response(200, "The new permissions.", schema::<MqttPermissions>())
        .errors(&[404, 507])
}

async fn put(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(user): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let permissions = parse_permissions(&body, &user, &json_limits(&app.config))?;
    let rendered = MqttPermissions::new(&user, permissions.clone());
    store_permissions(&app, tenant, &user, permissions).await?;
    Ok(ok(&rendered))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Remove a user's topic permissions")
        .empty_response(204, "The user has no topic filters.")
        .errors(&[404, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(user): PathParams<String>,
) -> Result<Response, ApiError> {
    store_permissions(&app, &caller.principal.tenant, &user, TopicPermissions::default()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Holds the account lock, so that a user who is being removed cannot leave filters to a new user of the same name.
pub async fn store_permissions(
    app: &Gateway,
    tenant: &Tenant,
    user: &str,
    permissions: TopicPermissions,
) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(tenant.clone()).await;
    user_table(app, tenant).get(user).await?;
    Ok(app.broker.set_permissions(tenant, user, permissions).await?)
}

/// An absent or null list is empty. `user` is accepted, so that a response can be edited and sent back.
pub fn parse_permissions(body: &[u8], user: &str, limits: &JsonLimits) -> Result<TopicPermissions, InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    fields.reject_unknown(&["user", "publish", "subscribe", "deny", "acl"])?;
    if fields.get("user").map(|raw| json::string(raw, "user")).transpose()?.is_some_and(|name| name != user) {
        return Err(InvalidInput::new("user", "must be the user in the path, or be omitted"));
    }
    let filters = |name: &str| {
        let parsed = fields.get(name).map_or(Ok(Vec::new()), serde_json::from_str);
        parsed.map_err(|_| InvalidInput::new(name, "must be an array of topic filters, such as [\"hall/#\"]"))
    };
    let acl = filters("acl").map_err(|_| InvalidInput::new("acl", "must be an array of lines"))?;
    let permissions = TopicPermissions {
        publish: filters("publish")?,
        subscribe: filters("subscribe")?,
        deny: filters("deny")?,
        acl,
    };
    permissions.check()?;
    Ok(permissions)
}
