//! What a kind of input provides.
//!
//! A kind's struct derives `Serialize`, `Deserialize` and `JsonSchema`, and its doc comments are written for users. It
//! is stored as it serializes, so names must never change, and a new field needs a default. Attributes decide where a
//! field appears:
//!
//! | `#[schemars(…)]` | in a request | in a response | in an exported site |
//! |---|---|---|---|
//! | none | checked | shown | unless it has its default |
//! | `extend("writeOnly" = true)`, which the type `Secret` has | checked | hidden | as a reference to a variable |
//! | `extend("readOnly" = true)` | ignored | shown | no |
//! | `skip`, for the kind's own state | refused | hidden | no |
//!
//! The command line reads responses into the same struct. So hidden fields need a default, and `deny_unknown_fields` is
//! given to schemars but not to serde, which tolerates the fields of a newer gateway.

use std::any::Any;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::spec;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_engine::output::kinds::UsedItem;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_server::access::Principal;
use tokio_util::sync::CancellationToken;

use crate::command::remote_outbox::RemoteOutbox;
use crate::context::InputContext;
use crate::queue::InputQueue;
use crate::spec::schema_fields::writable_text;

/// The registration of a kind.
pub struct SourceKind {
    /// Names the kind in the store and in the overview, and its field in the API.
    pub name: &'static str,
    /// The `transport` of its raw messages.
    pub transport: &'static str,
    pub(crate) schema: LazyLock<Value>,
    /// Reads what the gateway itself has written, without checking it.
    pub(crate) deserialize: fn(&Value) -> serde_json::Result<Box<dyn InputSource>>,
    parse_checked: fn(&str) -> Result<Box<dyn InputSource>, InvalidInput>,
}

impl SourceKind {
    pub(super) const fn new<T>(name: &'static str, transport: &'static str) -> Self
    where
        T: InputSource + DeserializeOwned + JsonSchema,
    {
        Self {
            name,
            transport,
            schema: LazyLock::new(spec::schema::<T>),
            deserialize: |value| Ok(Box::new(T::deserialize(value)?)),
            parse_checked: |text| Ok(Box::new(spec::parse::<T>(text)?)),
        }
    }

    /// Parses the value of the kind's field in a request.
    pub(super) fn parse(&self, raw: &str) -> Result<Box<dyn InputSource>, InvalidInput> {
        if !raw.starts_with('{') {
            return (self.parse_checked)(raw);
        }
        let fields = JsonFields::from_validated(raw, &JsonLimits::default())?;
        (self.parse_checked)(&writable_text(&fields, &self.schema))
    }
}

/// Where the messages of an input come from.
pub trait InputSource: SourceData {
    /// Its entry in the list of kinds.
    fn kind(&self) -> &'static SourceKind;

    /// The `topic` of an input that has none. `None` makes it required.
    fn default_topic(&self) -> Option<&'static str> {
        None
    }

    /// The `decoder` of an input that has none. `None` makes it required.
    fn default_decoder(&self) -> Option<PluginRef> {
        None
    }

    /// Whether the input's plugin is a driver, which also sends its commands.
    fn has_driver(&self) -> bool {
        false
    }

    /// Whether the input fetches one payload at an interval. The gateway then decides whether its devices are online.
    fn is_polled(&self) -> bool {
        self.poll_seconds().is_some()
    }

    /// That interval.
    fn poll_seconds(&self) -> Option<u32> {
        None
    }

    /// Whether the source belongs to the box and not to a tenant, so that only an operator may define the input.
    fn needs_operator(&self) -> bool {
        false
    }

    /// Refuses a filter that this kind cannot read.
    fn check_topic(&self, _filter: &str) -> Result<(), &'static str> {
        Ok(())
    }

    /// Completes a parsed source: checks what the schema cannot, and inherits secrets and state from the previous one.
    /// The paths of errors are relative to the kind's field.
    fn resolve(&mut self, _request: &SourceRequest<'_>) -> Result<Option<GeneratedSecret>, InvalidInput> {
        Ok(None)
    }

    /// Checks that the configuration allows this source. The paths of errors are relative to the input.
    fn check_allowed(&self, _app: &App) -> Result<(), InvalidInput> {
        Ok(())
    }

    /// Checks that the user may read the source, and returns the `input.source_position` at which reading starts.
    fn start_position(&self, _context: &InputContext, _principal: &Principal) -> Result<Option<String>, ApiError> {
        Ok(None)
    }

    /// The task that fetches the messages, or `None` if their senders append them to the queue.
    fn reader(&self, _context: ReaderContext) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Whether the input subscribes to its `topic` at the gateway's own broker.
    fn reads_own_broker(&self) -> bool {
        false
    }

    /// The item that it reads, which a site file must provide and must not prune.
    fn used_item(&self) -> Option<UsedItem<'_>> {
        None
    }

    /// The serial port that it uses. Links are resolved if the port is plugged in.
    fn serial_port(&self) -> Option<PathBuf> {
        None
    }

    /// The other broker that it reads. Its commands go there, and an output could reach the input through it.
    fn remote_broker(&self) -> Option<RemoteEndpoint> {
        None
    }

    /// For loop detection: the topic under which an output has recorded a message that arrives with `topic`.
    fn sent_topic<'a>(&self, _input_name: &'a str, topic: &'a str) -> &'a str {
        topic
    }

    /// The value for a response. The caller removes the hidden fields.
    fn to_response(&self, _address: &InputAddress<'_>) -> Value {
        self.to_value()
    }

    /// The value that a site is compared with. A secret field must change whenever the secret does.
    fn to_site(&self) -> Value {
        self.to_value()
    }

    /// The column SOURCE of `tidegate input list`.
    fn summary(&self) -> String {
        self.kind().name.to_owned()
    }

    /// What `tidegate input create` and `update` print so that the user can set up the sender.
    fn setup_lines(&self) -> Vec<String> {
        Vec::new()
    }

    /// Completes "cannot read its …" in `tidegate status`.
    fn peer_name(&self) -> &'static str {
        "source"
    }
}

/// `Clone` and `Serialize` for trait objects.
pub trait SourceData: Any + Send + Sync {
    /// Returns a boxed copy.
    fn clone_source(&self) -> Box<dyn InputSource>;

    /// All fields in the order of their declaration, including secrets.
    fn to_text(&self) -> String;

    /// The stored form, including secrets.
    fn to_value(&self) -> Value {
        serde_json::from_str(&self.to_text()).expect("invariant: serde_json reads what it has written")
    }
}

impl<T: InputSource + Clone + Serialize> SourceData for T {
    fn clone_source(&self) -> Box<dyn InputSource> {
        Box::new(self.clone())
    }

    fn to_text(&self) -> String {
        serde_json::to_string(self).expect("invariant: a source has only string keys")
    }
}

impl Clone for Box<dyn InputSource> {
    fn clone(&self) -> Self {
        self.clone_source()
    }
}

impl dyn InputSource {
    pub(super) fn downcast<T: InputSource>(&self) -> Option<&T> {
        (self as &dyn Any).downcast_ref()
    }

    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        self.kind().name != other.kind().name || self.to_value() != other.to_value()
    }
}

/// Where the definition of an input was written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SpecOrigin {
    /// A client cannot read secrets, so it omits those that it wants to keep.
    Api,
    /// A site describes the whole input, so it omits a secret that it wants to remove.
    Site,
}

/// The context of a request that creates or replaces a source.
pub struct SourceRequest<'a> {
    pub(crate) origin: SpecOrigin,
    /// The input's `topic`.
    pub(crate) filter: &'a str,
    /// The source that is replaced, which may be of another kind.
    pub(crate) previous: Option<&'a (dyn InputSource + 'static)>,
}

impl SourceRequest<'_> {
    /// The source that is replaced, if it is a `T`.
    pub(super) fn previous_as<T: InputSource>(&self) -> Option<&T> {
        self.previous?.downcast()
    }
}

/// A secret that the gateway has chosen. Only the response to that request shows it.
pub struct GeneratedSecret {
    /// Its name within the kind's field.
    pub field: &'static str,
    /// In plain text.
    pub value: String,
}

/// Where a client finds an input.
pub struct InputAddress<'a> {
    /// The URL at which the client reaches the gateway.
    pub base_url: &'a str,
    /// The owner of the input.
    pub tenant: &'a Tenant,
    /// Identifies the input within the tenant.
    pub name: &'a str,
}

/// What the task of a source works with.
pub struct ReaderContext {
    pub(crate) context: Arc<InputContext>,
    pub(crate) queue: Arc<InputQueue>,
    /// The input's `topic`.
    pub(crate) filter: Arc<str>,
    /// The commands to send.
    pub(crate) outbox: Arc<RemoteOutbox>,
    /// The task must end soon after this is cancelled, because a change of the input waits for it.
    pub(crate) stop: CancellationToken,
}
