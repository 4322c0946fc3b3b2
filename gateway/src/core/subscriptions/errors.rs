//! The API errors for subscriptions.

use hyper::StatusCode;

use super::subscription_changes::SubscriptionError;
use crate::access::AuthError;
use crate::core::error::ApiError;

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
                conflict(format!("{error} To delete that state, repeat the request with '?discardState=true'."))
            }
        }
    }
}

pub(crate) fn not_found() -> ApiError {
    ApiError::not_found("reliable-notification", "Finding subscription from database failed")
}
