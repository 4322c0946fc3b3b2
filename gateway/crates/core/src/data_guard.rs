//! The guard: decides who may read or discard the data that an item holds, whatever the route.
//!
//! An item's data is its messages, and all that can quote them: errors, log lines, plugin state, trials and
//! explanations. A route names the [`DataOwner`], and the guard knows the rights.
//!
//! - *Reading* needs the roles for the owner's messages.
//! - *Discarding* also needs the rights that the [gate](crate::gate) demands for changing the owner. So do retries,
//!   tests and replays, because they decide what a receiver gets.
//!
//! `tests/access/permissions/data/routes.txt` classifies every route, and its test searches all responses for markers.

use tidegate_engine::audit::AUDIT;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::redaction::HIDDEN_REASON;
use tidegate_server::access::{AuthError, DEVICE_READ_ROLES, Principal, Role};

use crate::App;
use crate::api::Api;
use crate::error::ApiError;
use crate::output_powers::check_readers;

/// A user with one of these roles may read the messages in queues.
pub const QUEUE_READ_ROLES: [Role; 2] = [Role::TidegateNotificationRead, Role::Notification2Admin];

/// The item whose data a request reads or discards. It belongs to the user's tenant, unless a [`TopicKey`] names another.
#[derive(Clone, Copy)]
pub enum DataOwner<'a> {
    /// The plugins of the subscription, output or NGSI-LD subscription with this id. They see messages before any filter.
    Subscription(u64),
    /// The messages in a queue.
    Queue(&'a TopicKey),
    /// An output or a consumer, by its queue and its name. Its errors can also quote its endpoint.
    Receiver(&'a TopicKey, &'a str),
    /// Any input. To discard its data, ask `Input::check_rights`, because only the input knows its powers.
    Input,
    /// Any rule.
    Rule,
    /// An item that is no longer known, and so may have been of any kind.
    Unknown,
}

impl DataOwner<'_> {
    /// Checks that the user may read the owner's data.
    pub fn check_read(self, app: &App, user: &Principal) -> Result<(), AuthError> {
        match self {
            Self::Subscription(id) => {
                user.require(Role::Notification2Admin)?;
                let Some(route) = app.routes.get(&user.tenant, id) else {
                    // The kind of a deleted subscription is no longer known.
                    return require_all(user, &DEVICE_READ_ROLES).and(user.require(Role::TidegateAuditRead));
                };
                check_contents(app, user, &route.topic)
            }
            Self::Queue(topic) => user.require_any(&QUEUE_READ_ROLES).and_then(|()| check_contents(app, user, topic)),
            Self::Receiver(topic, _) => {
                user.require(Role::Notification2Admin).and_then(|()| check_contents(app, user, topic))
            }
            Self::Input => user.require(Role::TidegateInputAdmin),
            Self::Rule => require_all(user, &[Role::TidegateRuleAdmin, Role::MeasurementRead]),
            Self::Unknown => {
                let roles = [Role::Notification2Admin, Role::TidegateAuditRead];
                require_all(user, &roles).and(require_all(user, &DEVICE_READ_ROLES))?;
                Self::Input.check_read(app, user).and(Self::Rule.check_read(app, user))
            }
        }
    }

    /// Whether [`Self::check_read`] passes.
    pub fn may_read(self, app: &App, user: &Principal) -> bool {
        self.check_read(app, user).is_ok()
    }

    /// Returns an error of the owner's plugin or endpoint, or a placeholder if the user may not read what it can quote.
    pub fn visible_error<T: From<&'static str>>(self, app: &App, user: &Principal, text: T) -> T {
        if self.may_read(app, user) { text } else { HIDDEN_REASON.into() }
    }

    /// Checks that the user may discard the owner's data, send it again, or send a test through the owner.
    pub fn check_discard(self, app: &App, user: &Principal) -> Result<(), ApiError> {
        self.check_read(app, user)?;
        let check_outputs = |topic: &TopicKey, consumer: Option<&str>| {
            user.require(Role::Notification2Admin)?;
            if topic.is_subscription_owned() {
                user.require(Role::InventoryAdmin)?;
            }
            check_readers(app, user, &topic.name, topic.non_persistent, consumer)
        };
        match self {
            Self::Subscription(id) => {
                app.routes.get(&user.tenant, id).map_or(Ok(()), |route| check_outputs(&route.topic, None))
            }
            Self::Queue(topic) => check_outputs(topic, None),
            Self::Receiver(topic, name) => check_outputs(topic, Some(name)),
            Self::Input | Self::Rule | Self::Unknown => {
                unreachable!("invariant: inputs and rules ask the gate themselves")
            }
        }
    }
}

/// Checks that the user may read the stored objects of an API. A queue's consumers get new data without that role.
pub fn check_history(user: &Principal, api: Api) -> Result<(), AuthError> {
    user.require(match api {
        Api::Measurements | Api::States => Role::MeasurementRead,
        Api::ManagedObjects => Role::InventoryRead,
        Api::Events => Role::EventRead,
        Api::Alarms => Role::AlarmRead,
        Api::Operations => Role::DeviceControlRead,
        Api::Audit => Role::TidegateAuditRead,
    })
}

/// Whether the user may see a stored message with this path, such as `/edge/events/1001`, once its owner is readable. An
/// output can hold entries of the audit log that it stopped selecting under version 0.5.0, which did not record that.
pub fn may_read_message(user: &Principal, path: &str) -> bool {
    path.split('/').nth(2) != Some(AUDIT) || check_history(user, Api::Audit).is_ok()
}

/// Checks what a queue is fed with, and not each message's API, which a processor can change.
fn check_contents(app: &App, user: &Principal, topic: &TopicKey) -> Result<(), AuthError> {
    if topic.tenant != user.tenant {
        return Err(AuthError::OtherTenant);
    }
    if topic.is_subscription_owned() {
        return require_all(user, &DEVICE_READ_ROLES);
    }
    let output = topic.owning_output().and_then(|name| app.outputs.of_consumer(topic, name));
    match output.and_then(|output| app.subscription_index.get(&topic.tenant, output.id)) {
        Some(subscription) if subscription.may_hold_audit_log() => check_history(user, Api::Audit),
        _ => Ok(()),
    }
}

fn require_all(user: &Principal, roles: &[Role]) -> Result<(), AuthError> {
    roles.iter().try_for_each(|role| user.require(*role))
}
