//! Errors of requests, independent of the protocol; each family writes them in its own format.

use std::borrow::Cow;

use hyper::StatusCode;

use crate::access::{AuthError, TokenError};
use crate::base::json::Invalid;
use crate::line::consumer::Busy;
use crate::line::plugin_loading::LoadError;
use crate::line::push::CreateError;
use crate::line::uploaded_plugins::RegistryError;
use crate::line::writer::{AttachError, Refused};
use crate::plugin::{Fault, PluginError};
use crate::store::{CopyError, StoreError};

/// An error as clients may see it: no paths, no SQL, no tokens.
#[derive(Debug)]
pub struct Problem {
    /// What kind it is.
    pub kind: Kind,
    /// For people: the cause and the way out.
    pub message: Cow<'static, str>,
    /// A header that belongs to the answer.
    pub header: Option<(&'static str, &'static str)>,
}

/// The kinds of problems. Each family has its own names for them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// What HTTP itself asks for is not there.
    BadRequest,
    /// Nobody knows who asks.
    Unauthorized,
    /// Who asks lacks a role.
    Forbidden,
    /// There is no such plugin.
    NoPlugin,
    /// The path does not know the method.
    MethodNotAllowed,
    /// The path speaks WebSocket alone.
    UpgradeRequired,
    /// The body did not arrive in time.
    Timeout,
    /// Another client has the consumer.
    ConsumerBusy,
    /// What is there is in no form that the client accepts.
    NotAcceptable,
    /// The client sends too much at a time.
    TooMany,
    /// A body or what becomes of it is too large.
    TooLarge,
    /// The body is in a form that is not taken.
    UnsupportedMediaType,
    /// What came is no JSON, or not what has to stand there; the message names the field.
    Unreadable,
    /// What is asked for is wrong; the message names the field.
    Invalid,
    /// The gateway failed.
    Internal,
    /// A plugin failed.
    PluginFault,
    /// The quota of a topic is reached.
    BacklogQuota,
    /// There are too many logins to check.
    Busy,
    /// The same request may succeed later; in a moment, if the answer says so.
    Unavailable,
    /// The database has no room.
    StoreFull,
}

impl Kind {
    /// The HTTP status.
    #[must_use]
    pub fn status(self) -> StatusCode {
        match self {
            Self::BadRequest | Self::Unreadable => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NoPlugin => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::UpgradeRequired => StatusCode::UPGRADE_REQUIRED,
            Self::Timeout => StatusCode::REQUEST_TIMEOUT,
            Self::ConsumerBusy => StatusCode::CONFLICT,
            Self::NotAcceptable => StatusCode::NOT_ACCEPTABLE,
            Self::TooMany => StatusCode::TOO_MANY_REQUESTS,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::Invalid => StatusCode::UNPROCESSABLE_ENTITY,
            // The platform answers 500 when a backlog is full, and so do we for everybody.
            Self::Internal | Self::PluginFault | Self::BacklogQuota => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Busy | Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::StoreFull => StatusCode::INSUFFICIENT_STORAGE,
        }
    }

    /// What programs tell errors apart by, at the gateway's own paths as on Cumulocity's platform.
    #[must_use]
    pub fn identifier(self) -> &'static str {
        match self {
            Self::BadRequest => "general/badRequest",
            Self::Unauthorized => "security/Unauthorized",
            Self::Forbidden => "security/Forbidden",
            Self::NoPlugin => "plugin/Not Found",
            Self::MethodNotAllowed => "general/methodNotAllowed",
            Self::UpgradeRequired => "general/upgradeRequired",
            Self::Timeout => "general/requestTimeout",
            Self::ConsumerBusy => "reliable-notification/Conflict",
            Self::NotAcceptable => "general/notAcceptable",
            Self::TooMany => "general/tooManyRequests",
            Self::TooLarge => "general/payloadTooLarge",
            Self::UnsupportedMediaType => "general/unsupportedMediaType",
            Self::Unreadable => "Failed to parse JSON string",
            Self::Invalid => "undefined/validationError",
            Self::Internal => "general/internalError",
            Self::PluginFault => "tidegate/Plugin Fault",
            Self::BacklogQuota => "tidegate/Backlog Quota",
            Self::Busy => "tidegate/Busy",
            Self::Unavailable => "general/serviceUnavailable",
            Self::StoreFull => "tidegate/Store Full",
        }
    }
}

impl Problem {
    /// A problem of this kind.
    pub fn new(kind: Kind, message: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, message: message.into(), header: None }
    }

    /// [`Kind::BadRequest`].
    pub fn bad_request(message: &'static str) -> Self {
        Self::new(Kind::BadRequest, message)
    }

    /// [`Kind::TooLarge`].
    pub fn too_large(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Kind::TooLarge, message)
    }

    /// [`Kind::Internal`].
    pub fn internal(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Kind::Internal, message)
    }

    /// [`Kind::Unavailable`], with the time after which to try again.
    pub fn unavailable(message: impl Into<Cow<'static, str>>) -> Self {
        Self { header: Some(("retry-after", "1")), ..Self::new(Kind::Unavailable, message) }
    }

    /// A compressed body (RFC 9110, 12.5.3 and 15.5.16).
    #[must_use]
    pub fn encoded() -> Self {
        let message = "The body must be sent as it is, without a Content-Encoding.";
        let header = Some(("accept-encoding", "identity"));
        Self { header, ..Self::new(Kind::UnsupportedMediaType, message) }
    }

    /// 405 that names what is allowed.
    #[must_use]
    pub fn method_not_allowed(allowed: &'static str) -> Self {
        let message = format!("This method is not allowed here; allowed: {allowed}.");
        Self { header: Some(("allow", allowed)), ..Self::new(Kind::MethodNotAllowed, message) }
    }

    /// Tells browsers and tools how to log in.
    #[must_use]
    pub fn with_challenge(mut self, challenge: &'static str) -> Self {
        if self.kind == Kind::Unauthorized {
            self.header = Some(("www-authenticate", challenge));
        }
        self
    }
}

impl From<Invalid> for Problem {
    fn from(invalid: Invalid) -> Self {
        let kind = if invalid.is_unreadable { Kind::Unreadable } else { Kind::Invalid };
        Self::new(kind, invalid.to_string())
    }
}

impl From<AuthError> for Problem {
    fn from(error: AuthError) -> Self {
        let kind = match error {
            AuthError::Missing
            | AuthError::BadCredentials
            | AuthError::ForeignToken
            | AuthError::ExpiredToken
            | AuthError::RevokedToken => Kind::Unauthorized,
            AuthError::NotAllowed(_) | AuthError::OtherTenant => Kind::Forbidden,
            AuthError::Password => Kind::Invalid,
            AuthError::Busy => Kind::Busy,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<TokenError> for Problem {
    fn from(error: TokenError) -> Self {
        Self::new(Kind::Unauthorized, error.to_string())
    }
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        let message = refused.to_string();
        match refused {
            Refused::Rejected(_) => Self::new(Kind::BacklogQuota, message),
            Refused::Unselectable { .. } => Self::new(Kind::Invalid, message),
            Refused::FrameTooLarge { .. } | Refused::FanOut { .. } => Self::too_large(message),
            Refused::Full => {
                let way_out = "deleting objects, consuming messages and unsubscribing consumers make room";
                Self::new(Kind::StoreFull, format!("{message}; {way_out}"))
            }
            Refused::Failed => Self::internal(message),
            Refused::Unwritable | Refused::Locked | Refused::Stopping => Self::unavailable(message),
        }
    }
}

impl From<AttachError> for Problem {
    fn from(error: AttachError) -> Self {
        match error {
            AttachError::Busy(Busy::Full) => Self::unavailable(error.to_string()),
            // Nothing changes by itself: who tries again at once only does so for ever.
            AttachError::Topics(_) | AttachError::Consumers(_) => Self::new(Kind::Unavailable, error.to_string()),
            AttachError::Busy(_) => Self::new(Kind::ConsumerBusy, error.to_string()),
            AttachError::Refused(refused) => refused.into(),
        }
    }
}

impl From<CreateError> for Problem {
    fn from(error: CreateError) -> Self {
        match error {
            CreateError::Target(invalid) => invalid.into(),
            CreateError::TooMany(_) => Self::new(Kind::Invalid, error.to_string()),
            CreateError::Attach(error) => error.into(),
            CreateError::Refused(refused) => refused.into(),
        }
    }
}

impl From<RegistryError> for Problem {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Missing { .. } => Self::new(Kind::NoPlugin, error.to_string()),
            RegistryError::Invalid(invalid) => invalid.into(),
            RegistryError::Plugin(error) => error.into(),
            RegistryError::Busy => Self::unavailable(error.to_string()),
            RegistryError::Store(error) => error.into(),
            RegistryError::Refused(refused) => refused.into(),
        }
    }
}

impl From<LoadError> for Problem {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Invalid(invalid) => invalid.into(),
            LoadError::Plugin(error) => error.into(),
            LoadError::Registry(error) => error.into(),
        }
    }
}

impl From<PluginError> for Problem {
    fn from(error: PluginError) -> Self {
        match error {
            PluginError::Fault { fault: Fault::Stopped, .. } => Self::unavailable(Fault::Stopped.to_string()),
            PluginError::Settings(_) | PluginError::Component { .. } | PluginError::Places(_) => {
                Self::new(Kind::Invalid, error.to_string())
            }
            PluginError::Fault { .. } => Self::new(Kind::PluginFault, error.to_string()),
            PluginError::Start(_) => Self::internal(error.to_string()),
        }
    }
}

impl From<StoreError> for Problem {
    fn from(error: StoreError) -> Self {
        if matches!(error, StoreError::Interrupted) {
            return Self::unavailable(
                "The list took too long to read; narrow it by source, type or time, or try again when there is less to do.",
            );
        }
        if let StoreError::Database(cause) = &error
            && let Some(sqlx::Error::PoolClosed) = cause.downcast_ref()
        {
            return Self::unavailable("The gateway is stopping.");
        }
        tracing::error!(%error, cause = ?error, "the store failed");
        Self::internal("the store failed")
    }
}

impl From<CopyError> for Problem {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::NoRoom { .. } | CopyError::Full => Self::new(Kind::StoreFull, error.to_string()),
            CopyError::Busy | CopyError::Overtaken => Self::unavailable(error.to_string()),
            CopyError::Store(error) => error.into(),
            CopyError::Io(ref cause) => {
                tracing::error!(%cause, "a backup could not be made");
                Self::internal(error.to_string())
            }
        }
    }
}

impl From<sqlx::Error> for Problem {
    fn from(error: sqlx::Error) -> Self {
        if matches!(error, sqlx::Error::PoolTimedOut) {
            return Self::unavailable("Too many lists are being read.");
        }
        StoreError::from(error).into()
    }
}
