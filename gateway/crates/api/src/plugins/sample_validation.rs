//! Validates a sample for `explain` with the code that validates a POST to its API. Nothing is stored.

use axum::body::to_bytes;
use axum::response::IntoResponse as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::{Action, Message};
use tidegate_core::App;
use tidegate_core::alarms::alarm;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_core::api::Api;
use tidegate_core::device_data::ingestible::Ingestible;
use tidegate_core::device_data::object_kind::DeviceObject;
use tidegate_core::device_data::posted_objects::parse_posted;
use tidegate_core::devices::creation::check_new_object;
use tidegate_core::devices::managed_object;
use tidegate_core::error::ApiError;
use tidegate_core::events::event::Event;
use tidegate_core::measurements::measurement::Measurement;
use tidegate_core::operations::operation;
use tidegate_core::operations::storage::check_device;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

/// The error that the API would return for an invalid message.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct ValidationFailure {
    /// The HTTP status.
    #[serde(default)]
    pub status: u16,
    error: String,
    /// What is wrong with the message.
    pub message: String,
}

/// Returns the POST body that a sample represents, or `None` if the sample only describes a notification. That is the
/// case for updates and deletions, whose body differs from the request's, and for samples that override source, type or
/// time, whose body may be incomplete.
pub(super) fn request_body<'a>(sample: &JsonFields<'a>, message: &Message) -> Option<&'a str> {
    let has_overrides = ["source", "type", "time"].into_iter().any(|name| sample.get(name).is_some());
    sample.get("body").filter(|_| message.action == Action::Create && !has_overrides)
}

/// Returns the error with which the API of `message` would refuse `body`, if any. Roles are not checked, since the real
/// sender is not the caller.
///
/// # Errors
/// Fails on a temporary gateway error, which says nothing about the message.
pub(super) async fn validate_sample(
    app: &App,
    caller: &Caller,
    message: &Message,
    body: &str,
) -> Result<Option<ValidationFailure>, ApiError> {
    let api = Api::WITH_STATES.into_iter().find(|api| api.as_str() == message.api.as_str());
    let api = api.expect("invariant: samples name one of these APIs");
    match validate(app, caller, api, body.as_bytes()).await {
        Ok(()) => Ok(None),
        Err(error) if error.is_temporary() => Err(error),
        Err(error) => {
            let (parts, body) = error.into_response().into_parts();
            let body = to_bytes(body, usize::MAX).await.expect("invariant: the body is in memory");
            let refusal = serde_json::from_slice(&body).expect("invariant: errors have an identifier and a message");
            Ok(Some(ValidationFailure { status: parts.status.as_u16(), ..refusal }))
        }
    }
}

async fn validate(app: &App, caller: &Caller, api: Api, body: &[u8]) -> Result<(), ApiError> {
    let (principal, limits) = (&caller.principal, json_limits(&app.config));
    match api {
        Api::Measurements => validate_with_source::<Measurement>(app, caller, body, |fields| {
            Ok(<Measurement as Ingestible>::parse(fields)?.source)
        }),
        Api::Events => {
            validate_with_source::<Event>(app, caller, body, |fields| Ok(<Event as Ingestible>::parse(fields)?.source))
        }
        Api::Alarms => {
            validate_with_source::<Alarm>(app, caller, body, |fields| Ok(alarm::parse(fields)?.object.source))
        }
        Api::Operations => check_device(app, &principal.tenant, operation::parse(body, 0, 0, &limits)?.device),
        // No API accepts states; they come from inputs and rules.
        Api::States | Api::Audit => Ok(()),
        Api::ManagedObjects => {
            check_new_object(app, &principal.tenant, managed_object::parse(body, &principal.user, &limits)?).await
        }
    }
}

/// Validates `body` and checks that its sources exist. `parse` validates one object and returns its source.
fn validate_with_source<T: DeviceObject>(
    app: &App,
    caller: &Caller,
    body: &[u8],
    parse: impl Fn(&JsonFields<'_>) -> Result<u64, InvalidInput>,
) -> Result<(), ApiError> {
    let sources = parse_posted(None, body, &json_limits(&app.config), &T::KIND.names, parse)?;
    T::KIND.check_sources(app, &caller.principal, sources.as_slice().iter().copied())
}
