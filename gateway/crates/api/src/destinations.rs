//! `/tidegate/v1/allowed-destinations`: lists, stores and removes the entries of [`AllowedDestinations`].

use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::net::allowed_destinations::{AllowedDestinations, Destination};
use tidegate_base::net::outgoing_connections::{is_private, lookup};
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::{Statement, StoreError, Value};

/// The path of the list of allowed destinations.
pub const DESTINATIONS_PATH: &str = "/tidegate/v1/allowed-destinations";
/// The limit on allowed destinations.
pub const MAX_DESTINATIONS: usize = 1_000;
const TAG: &str = "Operation of the gateway";
const ROLE: Role = Role::TidegateOperator;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The private addresses that the gateway may connect to.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct DestinationList {
    /// Each as `HOST:PORT`.
    pub destinations: Vec<String>,
    /// Whether `push.lock_destinations` is set. The destinations then have no effect.
    pub locked: bool,
    /// The setting `push.allowed_networks`.
    pub configured_networks: Vec<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(DESTINATIONS_PATH).get(Access::Role(ROLE), list, describe_list),
        HttpRoute::new(format!("{DESTINATIONS_PATH}/{{destination}}"))
            .parameter(|| Parameter::path("destination", "`HOST:PORT`, with the host as URIs name it."))
            .put(Access::Role(ROLE), put, describe_put)
            .delete(Access::Role(ROLE), delete, describe_delete),
    ]
}

/// The destinations that operators have allowed.
pub fn allowed(app: &SharedState) -> &AllowedDestinations {
    app.outputs.connector().destinations()
}

/// Activates the stored destinations. Call this before outputs, inputs and bridges start.
pub async fn load(app: &SharedState) -> Result<(), StoreError> {
    let query = sqlx::query_scalar::<_, String>("SELECT destination FROM allowed_destination");
    for text in query.fetch_all(&app.store).await? {
        match text.parse() {
            Ok(destination) => allowed(app).insert(destination),
            Err(reason) => tracing::warn!(destination = text, reason, "ignoring a damaged allowed destination"),
        }
    }
    Ok(())
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the allowed destinations").description("They apply to all tenants.").response(
        200,
        "The destinations.",
        schema::<DestinationList>(),
    )
}

async fn list(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    let settings = &app.config.push;
    let networks = settings.allowed_networks.iter().flat_map(|list| list.split(','));
    Ok(ok(&DestinationList {
        destinations: allowed(&app).list().iter().map(Destination::to_string).collect(),
        locked: settings.lock_destinations,
        configured_networks: networks.map(|network| network.trim().to_owned()).collect(),
    }))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Allow a private destination")
        .description(
            "The gateway may then connect to this host and port at a private or loopback address, with or without TLS. \
             Public, link-local and cloud metadata addresses get 422. With `push.lock_destinations`, the request gets \
             403.",
        )
        .empty_response(204, "The destination is allowed.")
        .errors(&[422, 507])
}

async fn put(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(text): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    allow(&app, &caller, &parse(&text)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Remove an allowed destination")
        .description("Its open connections carry no further data.")
        .empty_response(204, "The destination was removed.")
        .errors(&[404, 422, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(text): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let destination = parse(&text)?;
    if !remove(&app, &destination).await? {
        return Err(ApiError::not_found("general", format!("{destination} is not an allowed destination.")));
    }
    tracing::info!(%destination, user = &*caller.principal.user, "removed an allowed destination");
    Ok(StatusCode::NO_CONTENT)
}

/// Returns whether the destination was allowed.
pub async fn remove(app: &Gateway, destination: &Destination) -> Result<bool, ApiError> {
    let _guard = allowed(app).update_lock.lock().await;
    if allowed(app).get(destination).is_none() {
        return Ok(false);
    }
    let sql = "DELETE FROM allowed_destination WHERE destination = ?";
    audit::action("delete", "destination", &destination.to_string(), || json!({}));
    app.writer.delete_rows(vec![statement(sql, destination)]).await?;
    allowed(app).remove(destination);
    Ok(true)
}

fn parse(text: &str) -> Result<Destination, InvalidInput> {
    text.parse().map_err(|reason| InvalidInput::new("destination", reason))
}

/// Checks a destination and stores it.
pub(crate) async fn allow(app: &Gateway, caller: &Caller, destination: &Destination) -> Result<(), ApiError> {
    check(app, caller, destination).await?;
    store(app, caller, destination).await
}

/// Checks that the caller can allow a destination. The lookup only tells the user early that the entry would not help.
/// It may fail, because each connection checks its own address.
pub(crate) async fn check(app: &Gateway, caller: &Caller, destination: &Destination) -> Result<(), ApiError> {
    caller.require(ROLE)?;
    check_without_lookup(app, destination)?;
    match tokio::time::timeout(LOOKUP_TIMEOUT, lookup(&destination.host, destination.port)).await {
        Ok(Ok(addresses)) if !addresses.iter().any(|address| is_private(address.ip())) => Err(not_private(destination)),
        _ => Ok(()),
    }
}

/// Refuses a destination that can never be allowed, without resolving its name.
pub fn check_without_lookup(app: &Gateway, destination: &Destination) -> Result<(), ApiError> {
    if app.config.push.lock_destinations {
        let message = "push.lock_destinations is set: add the address to push.allowed_networks in the configuration \
                       file, and restart the gateway.";
        return Err(Problem::new(ProblemKind::Forbidden, message).into());
    }
    if destination.may_be_private() { Ok(()) } else { Err(not_private(destination)) }
}

fn not_private(destination: &Destination) -> ApiError {
    ApiError::unprocessable(format!(
        "{destination} is not in a private network. A public address needs TLS, or the setting push.allow_plain. \
         Link-local, cloud metadata and other special addresses need the setting push.allowed_networks."
    ))
}

/// Stores and activates a destination that has been checked.
pub async fn store(app: &Gateway, caller: &Caller, destination: &Destination) -> Result<(), ApiError> {
    let _guard = allowed(app).update_lock.lock().await;
    if allowed(app).get(destination).is_some() {
        return Ok(());
    }
    if allowed(app).count() >= MAX_DESTINATIONS {
        return Err(ApiError::unprocessable(format!(
            "At most {MAX_DESTINATIONS} destinations can be allowed. Remove one, or put the whole network into the \
             setting push.allowed_networks."
        )));
    }
    let sql = "INSERT OR IGNORE INTO allowed_destination(destination) VALUES(?)";
    audit::action("create", "destination", &destination.to_string(), || json!({}));
    app.writer.commit_rows(vec![statement(sql, destination)]).await?;
    allowed(app).insert(destination.clone());
    tracing::info!(%destination, user = &*caller.principal.user, "allowed a destination");
    Ok(())
}

fn statement(sql: &'static str, destination: &Destination) -> Statement {
    Statement { sql, values: vec![Value::Text(destination.to_string())] }
}
