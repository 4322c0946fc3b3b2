//! Protocol-independent request errors. Each protocol family renders them in its own format.

use std::borrow::Cow;

use hyper::StatusCode;
use tidegate_base::json::{InvalidInput, TreeError};
use tidegate_base::net::allowed_destinations::Destination;
use tidegate_engine::consumer::JoinError;
use tidegate_engine::output::CreateOutputError;
use tidegate_engine::plugin_registry::RegistryError;
use tidegate_engine::subscription_plugin_loader::PluginLoadError;
use tidegate_engine::tables::TableError;
use tidegate_engine::writer::{AttachError, BackgroundJobError, WriteError};
use tidegate_plugin::{PluginError, PluginFault};
use tidegate_store::{BackupError, StoreError};

use crate::access::accounts::AccountError;
use crate::access::{AuthError, ConsumerTokenError};

/// An error that is safe to show to clients: it contains no paths, SQL or tokens.
#[derive(Debug)]
pub struct Problem {
    /// Determines the status and the error identifier.
    pub kind: ProblemKind,
    /// A human-readable description of the cause and the remedy.
    pub message: Cow<'static, str>,
    /// A header to add to the response.
    pub header: Option<(&'static str, &'static str)>,
    /// The destination that an operator can allow to resolve the error.
    pub allowable_destination: Option<Box<Destination>>,
}

/// The category of a [`Problem`]. Each protocol family has its own names for these.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProblemKind {
    /// The request is malformed at the HTTP level.
    BadRequest,
    /// The client is not authenticated.
    Unauthorized,
    /// The user lacks a role.
    Forbidden,
    /// The plugin does not exist.
    PluginNotFound,
    /// The user does not exist.
    UserNotFound,
    /// The tenant does not exist.
    TenantNotFound,
    /// A user or tenant with this name exists.
    NameTaken,
    /// The path does not support the method.
    MethodNotAllowed,
    /// The path supports only WebSocket.
    UpgradeRequired,
    /// The body did not arrive in time.
    Timeout,
    /// Another client is connected to the consumer.
    ConsumerBusy,
    /// The resource is not available in a format that the client accepts.
    NotAcceptable,
    /// The client has exceeded a rate or concurrency limit.
    TooManyRequests,
    /// The body, or data derived from it, is too large.
    TooLarge,
    /// The body's format is not supported.
    UnsupportedMediaType,
    /// The input cannot be parsed as JSON or in the expected format. The message names the field.
    Unreadable,
    /// The input is well-formed but invalid. The message names the field.
    Invalid,
    /// The gateway failed.
    Internal,
    /// A plugin failed.
    PluginFault,
    /// The quota of a topic is reached.
    BacklogQuota,
    /// Too many logins are queued for verification.
    Busy,
    /// The same request may succeed later, or shortly if the response has `Retry-After`.
    Unavailable,
    /// The database is full.
    StoreFull,
}

impl ProblemKind {
    /// The HTTP status.
    #[must_use]
    pub fn status(self) -> StatusCode {
        match self {
            Self::BadRequest | Self::Unreadable => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::PluginNotFound | Self::UserNotFound | Self::TenantNotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::UpgradeRequired => StatusCode::UPGRADE_REQUIRED,
            Self::Timeout => StatusCode::REQUEST_TIMEOUT,
            Self::ConsumerBusy | Self::NameTaken => StatusCode::CONFLICT,
            Self::NotAcceptable => StatusCode::NOT_ACCEPTABLE,
            Self::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::Invalid => StatusCode::UNPROCESSABLE_ENTITY,
            // Cumulocity responds with 500 when a backlog is full, and we do the same for all APIs.
            Self::Internal | Self::PluginFault | Self::BacklogQuota => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Busy | Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::StoreFull => StatusCode::INSUFFICIENT_STORAGE,
        }
    }

    /// The machine-readable error identifier, used by both the gateway's own API and the Cumulocity API.
    #[must_use]
    pub fn identifier(self) -> &'static str {
        match self {
            Self::BadRequest => "general/badRequest",
            Self::Unauthorized => "security/Unauthorized",
            Self::Forbidden => "security/Forbidden",
            Self::PluginNotFound => "plugin/Not Found",
            Self::UserNotFound => "user/Not Found",
            Self::TenantNotFound => "tenant/Not Found",
            Self::NameTaken => "general/conflict",
            Self::MethodNotAllowed => "general/methodNotAllowed",
            Self::UpgradeRequired => "general/upgradeRequired",
            Self::Timeout => "general/requestTimeout",
            Self::ConsumerBusy => "reliable-notification/Conflict",
            Self::NotAcceptable => "general/notAcceptable",
            Self::TooManyRequests => "general/tooManyRequests",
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
    /// Creates a problem without an extra header.
    pub fn new(kind: ProblemKind, message: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, message: message.into(), header: None, allowable_destination: None }
    }

    /// Creates a [`ProblemKind::BadRequest`].
    pub fn bad_request(message: &'static str) -> Self {
        Self::new(ProblemKind::BadRequest, message)
    }

    /// Creates a [`ProblemKind::TooLarge`].
    pub fn too_large(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ProblemKind::TooLarge, message)
    }

    /// Creates a [`ProblemKind::Internal`].
    pub fn internal(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ProblemKind::Internal, message)
    }

    /// Creates a [`ProblemKind::Unavailable`] with a `Retry-After` header.
    pub fn unavailable(message: impl Into<Cow<'static, str>>) -> Self {
        Self { header: Some(("retry-after", "1")), ..Self::new(ProblemKind::Unavailable, message) }
    }

    /// Creates the 415 for a compressed body (RFC 9110, 12.5.3 and 15.5.16).
    #[must_use]
    pub(crate) fn unsupported_encoding() -> Self {
        let message = "The body must be sent uncompressed, without a Content-Encoding.";
        let header = Some(("accept-encoding", "identity"));
        Self { header, ..Self::new(ProblemKind::UnsupportedMediaType, message) }
    }

    /// Creates a 405 that lists the allowed methods.
    #[must_use]
    pub(crate) fn method_not_allowed(allowed: &'static str) -> Self {
        let message = format!("This method is not allowed here; allowed: {allowed}.");
        Self { header: Some(("allow", allowed)), ..Self::new(ProblemKind::MethodNotAllowed, message) }
    }

    /// Adds a `WWW-Authenticate` challenge if this is a 401.
    #[must_use]
    pub fn with_challenge(mut self, challenge: &'static str) -> Self {
        if self.kind == ProblemKind::Unauthorized {
            self.header = Some(("www-authenticate", challenge));
        }
        self
    }
}

impl From<InvalidInput> for Problem {
    fn from(invalid: InvalidInput) -> Self {
        let kind = if invalid.is_unreadable { ProblemKind::Unreadable } else { ProblemKind::Invalid };
        let problem = Self::new(kind, invalid.to_string());
        Self { allowable_destination: invalid.allowable_destination, ..problem }
    }
}

impl From<TreeError> for Problem {
    fn from(error: TreeError) -> Self {
        match error {
            TreeError::TooLarge { .. } => Self::too_large(error.to_string()),
            TreeError::Busy => Self::unavailable(error.to_string()),
        }
    }
}

impl From<AuthError> for Problem {
    fn from(error: AuthError) -> Self {
        let kind = match error {
            AuthError::Missing
            | AuthError::BadCredentials
            | AuthError::ForeignToken
            | AuthError::ExpiredToken
            | AuthError::EndedSession
            | AuthError::RevokedToken => ProblemKind::Unauthorized,
            AuthError::NotAllowed(_) | AuthError::OtherTenant | AuthError::PasswordRequired => ProblemKind::Forbidden,
            AuthError::InvalidPasswordLength => ProblemKind::Invalid,
            AuthError::Busy => ProblemKind::Busy,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<AccountError> for Problem {
    fn from(error: AccountError) -> Self {
        let kind = match error {
            AccountError::Store(error) => return error.into(),
            AccountError::NameTaken(_) => ProblemKind::NameTaken,
            AccountError::NoSuchTenant => ProblemKind::TenantNotFound,
            AccountError::NoSuchUser => ProblemKind::UserNotFound,
            AccountError::Invalid(_) | AccountError::LastAdministrator | AccountError::TooMany { .. } => {
                ProblemKind::Invalid
            }
        };
        Self::new(kind, error.to_string())
    }
}

impl From<ConsumerTokenError> for Problem {
    fn from(error: ConsumerTokenError) -> Self {
        Self::new(ProblemKind::Unauthorized, error.to_string())
    }
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        let message = error.to_string();
        match error {
            WriteError::Rejected(_) => Self::new(ProblemKind::BacklogQuota, message),
            WriteError::SelectionFailed { .. } => Self::new(ProblemKind::Invalid, message),
            WriteError::FrameTooLarge { .. } | WriteError::FanOut { .. } => Self::too_large(message),
            WriteError::StoreFull => {
                let hint = "free space by deleting objects, consuming messages or unsubscribing consumers";
                Self::new(ProblemKind::StoreFull, format!("{message}; {hint}"))
            }
            WriteError::Failed => Self::internal(message),
            WriteError::Unwritable | WriteError::Locked | WriteError::Stopping => Self::unavailable(message),
        }
    }
}

impl From<AttachError> for Problem {
    fn from(error: AttachError) -> Self {
        match error {
            AttachError::Busy(JoinError::Full) => Self::unavailable(error.to_string()),
            // No `Retry-After`: these limits do not clear by themselves, so a client would retry forever.
            AttachError::TooManyTopics(_) | AttachError::TooManyConsumers(_) => {
                Self::new(ProblemKind::Unavailable, error.to_string())
            }
            AttachError::Busy(_) => Self::new(ProblemKind::ConsumerBusy, error.to_string()),
            AttachError::Refused(error) => error.into(),
        }
    }
}

impl From<CreateOutputError> for Problem {
    fn from(error: CreateOutputError) -> Self {
        match error {
            CreateOutputError::Target(invalid) => invalid.into(),
            CreateOutputError::TooMany(_) => Self::new(ProblemKind::Invalid, error.to_string()),
            CreateOutputError::Attach(error) => error.into(),
            CreateOutputError::Refused(error) => error.into(),
        }
    }
}

impl From<RegistryError> for Problem {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Missing { .. } => Self::new(ProblemKind::PluginNotFound, error.to_string()),
            RegistryError::Invalid(invalid) => invalid.into(),
            RegistryError::Plugin(error) => error.into(),
            RegistryError::NeedsOperator => Self::new(ProblemKind::Forbidden, error.to_string()),
            RegistryError::Busy => Self::unavailable(error.to_string()),
            RegistryError::Store(error) => error.into(),
            RegistryError::Refused(error) => error.into(),
        }
    }
}

impl From<TableError> for Problem {
    fn from(error: TableError) -> Self {
        match error {
            TableError::Invalid(invalid) => invalid.into(),
            TableError::Store(error) => error.into(),
        }
    }
}

impl From<PluginLoadError> for Problem {
    fn from(error: PluginLoadError) -> Self {
        match error {
            PluginLoadError::Invalid(invalid) => invalid.into(),
            PluginLoadError::Plugin(error) => error.into(),
            PluginLoadError::Registry(error) => error.into(),
        }
    }
}

impl From<PluginError> for Problem {
    fn from(error: PluginError) -> Self {
        match error {
            PluginError::Fault { fault: PluginFault::Stopped, .. } => {
                Self::unavailable(PluginFault::Stopped.to_string())
            }
            PluginError::Settings(_)
            | PluginError::Component { .. }
            | PluginError::TooManyStatefulInstances(_)
            | PluginError::NoMemory(_) => Self::new(ProblemKind::Invalid, error.to_string()),
            PluginError::Fault { .. } => Self::new(ProblemKind::PluginFault, error.to_string()),
            PluginError::Start(_) => Self::internal(error.to_string()),
        }
    }
}

impl From<StoreError> for Problem {
    fn from(error: StoreError) -> Self {
        if matches!(error, StoreError::Interrupted) {
            return Self::unavailable(
                "The list took too long to read; narrow it by source, type or time, or try again when the gateway is \
                 less busy.",
            );
        }
        if let StoreError::Database(cause) = &error {
            match cause.downcast_ref() {
                Some(sqlx::Error::PoolClosed) => return Self::unavailable("The gateway is stopping."),
                Some(sqlx::Error::PoolTimedOut) => return Self::unavailable("Too many list queries are running."),
                _ => {}
            }
        }
        tracing::error!(%error, cause = ?error, "the store failed");
        Self::internal("the store failed")
    }
}

impl From<BackgroundJobError> for Problem {
    fn from(error: BackgroundJobError) -> Self {
        match error {
            BackgroundJobError::Read(error) => error.into(),
            BackgroundJobError::Write(error) => error.into(),
        }
    }
}

impl From<BackupError> for Problem {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::InsufficientSpace { .. } | BackupError::Full => {
                Self::new(ProblemKind::StoreFull, error.to_string())
            }
            BackupError::Busy | BackupError::Interrupted | BackupError::ReadOnly => {
                Self::unavailable(error.to_string())
            }
            BackupError::Store(error) => error.into(),
            BackupError::Io(ref cause) => {
                tracing::error!(%cause, "failed to create a backup");
                Self::internal(error.to_string())
            }
        }
    }
}

impl From<sqlx::Error> for Problem {
    fn from(error: sqlx::Error) -> Self {
        StoreError::from(error).into()
    }
}
