//! The API errors for subscriptions.

use hyper::{StatusCode, Uri};
use tidegate_engine::pipeline::OrphanedState;
use tidegate_engine::protocol_subscription::ProtocolSubscription;
use tidegate_server::access::AuthError;
use tidegate_server::http::request::{parameter, query};

use super::subscription_changes::SubscriptionError;
use crate::error::ApiError;

/// The part of an error that a command replaces with its own option.
pub const DISCARD_STATE_HINT: &str = "'?discardState=true'";

/// The error for a request that needs the past messages of a protocol family's subscription. `advice` is a sentence.
pub fn no_history(subscription: &dyn ProtocolSubscription, advice: &str) -> ApiError {
    let name = subscription.name();
    ApiError::unprocessable(format!("The gateway keeps no history of what the subscription '{name}' selects. {advice}"))
}

impl From<SubscriptionError> for ApiError {
    fn from(error: SubscriptionError) -> Self {
        let conflict = |message: String| Self::new(StatusCode::CONFLICT, "reliable-notification/Conflict", message);
        match error {
            SubscriptionError::Invalid(invalid) => invalid.into(),
            SubscriptionError::Plugin(error) => error.into(),
            SubscriptionError::Refused(error) => error.into(),
            SubscriptionError::NotFound => not_found(),
            SubscriptionError::TenantRemoved => AuthError::BadCredentials.into(),
            SubscriptionError::UnknownSource(_) => Self::not_found("reliable-notification", error.to_string()),
            SubscriptionError::Duplicate(message) => {
                Self::new(StatusCode::CONFLICT, "reliable-notification/Duplicate", message)
            }
            SubscriptionError::CanaryRunning(_) => conflict(error.to_string()),
            SubscriptionError::OrphanedState { .. } => {
                conflict(format!("{error} To delete that state, repeat the request with {DISCARD_STATE_HINT}."))
            }
        }
    }
}

/// Cumulocity's 404 response for a subscription.
pub fn not_found() -> ApiError {
    ApiError::not_found("reliable-notification", "Finding subscription from database failed")
}

/// Reads the parameter that overrides [`SubscriptionError::OrphanedState`].
pub fn parse_discard_state(uri: &Uri) -> Result<OrphanedState, ApiError> {
    match parameter(&query(uri), "discardState") {
        None | Some("false") => Ok(OrphanedState::Refuse),
        Some("true") => Ok(OrphanedState::Discard),
        Some(_) => Err(ApiError::unprocessable("discardState: must be 'true' or 'false'")),
    }
}
