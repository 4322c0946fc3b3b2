//! Subscriptions that a protocol family defines and stores itself.
//!
//! Such a subscription has a queue of its own, whose only consumer notifies its endpoint. Its route carries a
//! [`ProtocolSubscription`], so that the tools for subscriptions work without knowing the protocol.

use std::fmt::Debug;
use std::sync::Arc;

use tidegate_base::clock::Clock;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::{Action, Message};
use tidegate_store::Statement;

use crate::subscription_extension::SubscriptionExtension;

/// What the tools for subscriptions need from the protocol family.
pub trait ProtocolSubscription: Debug + Send + Sync {
    /// The name by which users refer to the subscription and to its queue. It contains a colon, so it differs from the
    /// names of other subscriptions.
    fn name(&self) -> &str;

    /// The path at which the protocol's API reads, changes and deletes the subscription.
    fn api_path(&self) -> String;

    /// The name of its queue's consumer.
    fn consumer(&self) -> &str;

    /// Describes the failure, without secrets, if the subscription is running and its last notification has failed.
    fn endpoint_failure(&self, clock: &Clock) -> Option<String>;

    /// Builds the message that the plugins would get if `action` happened to the object `body`.
    ///
    /// # Errors
    /// Names the first field of `body` that the protocol's API would refuse.
    fn match_sample(
        &self,
        action: Action,
        body: &JsonFields<'_>,
        limits: &JsonLimits,
        clock: &Clock,
    ) -> Result<MatchedSample, InvalidInput>;

    /// Adds a change of the plugins to the audit log, and returns the statement that stores it.
    fn record_plugin_change(&self, before: &SubscriptionExtension, after: &SubscriptionExtension) -> Statement;
}

/// The result of [`ProtocolSubscription::match_sample`].
pub struct MatchedSample {
    /// The input of the subscription's plugins.
    pub message: Arc<Message>,
    /// Why the subscription would not select the sample.
    pub mismatch: Option<String>,
}
