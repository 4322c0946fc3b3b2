//! Authentication and authorization: users and roles, Basic credentials, signing keys and tokens.
//!
//! A `Principal` carries the version of the password that was verified, so a password change also invalidates logins
//! that are still in progress.

pub mod accounts;
mod basic_auth;
mod client_connection;
mod consumer_token;
mod credentials;
mod jwt;
pub mod limits;
mod login_table;
mod login_throttle;
mod login_token;
mod passwords;
pub mod refusal_history;
mod roles;
mod session_login;
mod signing_keys;
mod stored_hash;
mod user_map;

use std::sync::Arc;

pub use basic_auth::Authenticator;
pub use client_connection::ClientConnection;
pub use consumer_token::{ConsumerClaims, ConsumerTokenError, ConsumerTokens};
pub use credentials::{decode_basic, split_login};
pub use jwt::{JwtCodec, is_unexpired};
pub(crate) use login_throttle::LoginThrottle;
pub use login_token::{IssuedToken, LoginTokens, PasswordLogin};
pub(crate) use passwords::{MAX_PASSWORD_BYTES, MIN_PASSWORD_CHARS};
pub use passwords::{generate_password, hash_password, hash_user_password, unusable_password_hash};
pub use roles::{DEVICE_READ_ROLES, Role, Roles};
pub use session_login::SessionLogin;
pub use signing_keys::{KeyError, KeyKind, SigningKey};
pub use stored_hash::check_password_hash;
use tidegate_base::message::Tenant;
pub use user_map::{ANONYMOUS_USER, AccountId, UNKNOWN_USER, UserRow, check_name as check_user_name, is_guest};
pub(crate) use user_map::{MAX_USER_CHARS, PasswordVersion, UserMap};

/// The tenant that is assumed for a user name without a tenant prefix.
pub const DEFAULT_TENANT: &str = "edge";

/// A user whose credentials were verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The tenant whose data the user may access.
    pub tenant: Tenant,
    /// The user name, unique within the tenant.
    pub user: Arc<str>,
    /// The user's roles.
    pub roles: Roles,
    /// The version of the user's password at the time of verification.
    pub password_version: PasswordVersion,
    /// Whether the credentials were a short-lived token, which must not be exchanged for lasting ones.
    pub uses_token: bool,
}

impl Principal {
    /// Whether this is the gateway itself, which has no account.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.password_version == PasswordVersion::default()
    }

    /// Whether the user holds `role`. As in Cumulocity, no role implies another: ADMIN does not include READ.
    #[must_use]
    pub fn allows(&self, role: Role) -> bool {
        self.roles.contains(role)
    }

    /// Checks that the user holds `role`.
    ///
    /// # Errors
    /// [`AuthError::NotAllowed`].
    pub fn require(&self, role: Role) -> Result<(), AuthError> {
        if self.allows(role) { Ok(()) } else { Err(AuthError::NotAllowed(role)) }
    }

    /// Checks that the user holds one of `roles`.
    ///
    /// # Errors
    /// [`AuthError::NotAllowed`], with the first role.
    pub fn require_any(&self, roles: &[Role]) -> Result<(), AuthError> {
        if roles.iter().any(|role| self.allows(*role)) { Ok(()) } else { Err(AuthError::NotAllowed(roles[0])) }
    }

    /// Checks that the user may create a login that lasts: a user, a password, a session or an API key. Otherwise a
    /// leaked token could be turned into permanent access.
    ///
    /// # Errors
    /// [`AuthError::PasswordRequired`].
    pub fn require_password_login(&self) -> Result<(), AuthError> {
        if self.uses_token { Err(AuthError::PasswordRequired) } else { Ok(()) }
    }
}

/// Why a request was denied. Where Cumulocity has the same error, the text matches the `message` of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// No credentials were sent.
    #[error("Invalid credentials! : Bad credentials")]
    Missing,
    /// The scheme is not Basic, the user is unknown or the password is wrong. The client cannot tell which.
    #[error("Invalid credentials! : Bad credentials")]
    BadCredentials,
    /// The token is not a login token issued by this gateway.
    #[error("This token is not valid for the REST API. Devices get one over MQTT, from the topic s/uat.")]
    ForeignToken,
    /// The token has expired, or its login has ended.
    #[error(
        "The token has expired. Devices get a new one over MQTT, from the topic s/uat. Users log in again, also after \
         a logout or a restart of the gateway."
    )]
    ExpiredToken,
    /// The secret belongs to no lasting session. It cannot be guessed, so this is not counted as an attempt to guess.
    #[error("The session has expired or was ended. Log in with user name and password.")]
    EndedSession,
    /// The token's user was removed or has changed their password.
    #[error("The token's user was removed or has a new password.")]
    RevokedToken,
    /// Too many logins are queued for verification.
    #[error("Too many logins are waiting for verification. Try again in a second.")]
    Busy,
    /// The user lacks this role.
    #[error("Access is denied. This needs the role {}{}.", .0, tenant_restriction_hint(.0))]
    NotAllowed(Role),
    /// The request is about users of another tenant, which no role allows.
    #[error("Access is denied. Only administrators of a tenant can manage its users.")]
    OtherTenant,
    /// The request would create a lasting login, and was authenticated with a token.
    #[error(
        "Access is denied. A token cannot set a password, or create a user, a session or an API key; log in with user \
         name and password."
    )]
    PasswordRequired,
    /// A new password is shorter than [`MIN_PASSWORD_CHARS`] or longer than [`MAX_PASSWORD_BYTES`].
    #[error("password must have at least {MIN_PASSWORD_CHARS} characters and at most {MAX_PASSWORD_BYTES} bytes.")]
    InvalidPasswordLength,
}

/// The end of the error message for a role that exists only in the default tenant; otherwise empty.
fn tenant_restriction_hint(role: &Role) -> &'static str {
    if role.is_gateway_wide() { ", which exists only in the tenant 'edge'" } else { "" }
}

impl AuthError {
    /// Whether the client sent wrong credentials, as opposed to none or an expired token.
    #[must_use]
    pub(crate) fn is_wrong_credentials(self) -> bool {
        matches!(self, Self::BadCredentials | Self::ForeignToken | Self::RevokedToken)
    }

    /// The reason label for metrics and logs.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::BadCredentials => "credentials",
            Self::ForeignToken | Self::RevokedToken => "token",
            Self::ExpiredToken | Self::EndedSession => "token_expired",
            Self::NotAllowed(_) | Self::OtherTenant | Self::PasswordRequired => "role",
            Self::InvalidPasswordLength => "password",
            Self::Busy => "busy",
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn principal_is_allowed_only_its_roles() {
        let principal = Principal {
            tenant: "edge".into(),
            user: "ann".into(),
            roles: [Role::MeasurementAdmin].into_iter().collect(),
            password_version: PasswordVersion::default(),
            uses_token: false,
        };
        assert!(principal.allows(Role::MeasurementAdmin));
        assert_eq!(principal.require(Role::MeasurementAdmin), Ok(()));
        let error = principal.require(Role::MeasurementRead).unwrap_err();
        assert_eq!(error.to_string(), "Access is denied. This needs the role ROLE_MEASUREMENT_READ.");
        let error = principal.require(Role::TidegateOperator).unwrap_err();
        assert!(
            error.to_string().ends_with("the role ROLE_TIDEGATE_OPERATOR, which exists only in the tenant 'edge'.")
        );
    }
}
