//! The traits that a kind of output implements.

use std::any::Any;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_client::endpoint::RemoteEndpoint;

use crate::output::placeholders::Template;
use crate::output::services::{OutputServices, TransportContext};
use crate::output::shared_fields::SharedFields;
use crate::output::transport::{OutgoingMessage, Transport};

/// How a target selects its kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KindSelector {
    /// By the beginning of its URI, such as `https://`. The kind sends messages in one of the built-in formats.
    Schemes(&'static [&'static str]),
    /// By this value of `format`. The kind publishes current values, so no message enters its queue.
    Format(&'static str),
}

/// Fails if a tenant, or the gateway, cannot have this many outputs of one kind. The error names the limits.
pub type CountCheck = fn(of_tenant: usize, total: usize) -> Result<(), String>;

/// The fields of one kind of output, as a user writes them.
///
/// The struct is the only list of the kind's fields: the API, the site file, the schemas and the reference page all
/// follow from it. Write its doc comments for users, give it a `title`, and give each secret the type `Secret`.
///
/// It must not have `deny_unknown_fields`, because the same JSON object also holds the fields of the format. The names
/// are checked when the kind is selected, where the error can say which kind a misplaced field belongs to.
pub trait KindConfig: DeserializeOwned + JsonSchema + 'static {
    /// Which targets have this kind.
    const SELECTOR: KindSelector;
    /// The kind's own limit on the number of outputs.
    const CHECK_COUNT: Option<CountCheck> = None;

    /// Checks the rules that the schema cannot express. This also runs for stored targets, so a rule that old targets
    /// may break belongs in [`Destination::check`].
    fn build(self) -> Result<Arc<dyn Destination>, InvalidInput>;
}

/// A right that a user needs in order to set up or influence an output.
pub enum TargetRight {
    /// The role with this name.
    Role(&'static str),
    /// The permission to publish on all topics of this filter.
    Publish(String),
}

/// An item of a site file that must exist as long as an output uses it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct UsedItem<'a> {
    /// The item's section.
    pub section: &'static str,
    /// Its name within that section.
    pub name: &'a str,
}

/// The validated configuration of one output.
pub trait Destination: Any + Send + Sync {
    /// The fields that every output has.
    fn shared(&self) -> &SharedFields;

    /// Where the output sends to, for logs and the address rules.
    fn endpoint(&self) -> RemoteEndpoint;

    /// Rejects a new or edited destination that does not exist, or that the tenant may not use.
    fn check(&self, services: &OutputServices, tenant: &Tenant) -> Result<(), InvalidInput>;

    /// Called whenever the output starts or is edited.
    fn transport(&self, context: &TransportContext<'_>) -> Transport;

    /// The topic on which an input could receive the message, or the input's name for a webhook. Used to detect loops.
    fn topic_at_input<'a>(&'a self, message: &'a OutgoingMessage) -> Option<&'a str>;

    /// Gives the stored JSON its canonical form, and adds the defaults that responses show.
    fn normalize(&self, stored: &mut Value);

    /// The part of the URI with placeholders, if it has any.
    fn template(&self) -> Result<Option<Template>, InvalidInput> {
        Ok(None)
    }

    /// The user's limit on unacknowledged messages.
    fn max_in_flight(&self) -> Option<usize> {
        None
    }

    /// Whether several messages share a request.
    fn is_batched(&self) -> bool {
        false
    }

    /// Whether the metadata is part of the payload, because the protocol has no headers.
    fn wraps_body(&self) -> bool {
        false
    }

    /// Whether messages have keys, which must differ from those of other gateways that send here.
    fn shares_keys(&self) -> bool {
        false
    }

    /// The rights that the output needs. Each has the reason, worded to follow "the output 'NAME', which".
    fn required_rights(&self, _services: &OutputServices, _tenant: &Tenant) -> Vec<(&'static str, TargetRight)> {
        Vec::new()
    }

    /// The item of this gateway that the output writes to.
    fn used_item(&self) -> Option<UsedItem<'_>> {
        None
    }

    /// Fails, with the reason, if the [`Destination::used_item`] exists but is closed to the tenant.
    fn check_access(&self, _services: &OutputServices, _tenant: &Tenant) -> Result<(), String> {
        Ok(())
    }

    /// Whether the endpoint may set the values of devices.
    fn sets_values(&self) -> bool {
        false
    }

    /// The addresses of the devices that the kind's own fields name.
    fn named_devices(&self) -> Vec<&str> {
        Vec::new()
    }
}
