//! Describes the record of lost messages (`tidegate_engine::losses`) for one user, for the status and the API.

use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::text::pluralize;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::data_guard::DataOwner;
use tidegate_engine::backlog::{TopicKey, owning_output};
use tidegate_engine::losses::{Loss, LossId, LossReason, LossSubject};
use tidegate_feature::Gateway;
use tidegate_server::access::{Principal, Role};

use super::status::{reads_statistics, sees_all_tenants};

/// The messages that one receiver has lost for one reason.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub(super) struct LostMessages {
    tenant: String,
    /// Who has lost them. `queue` stands for all its consumers, and `others` for the receivers beyond the limit of the
    /// list. An output that reads the queue of a subscription is a `consumer`.
    #[schemars(extend("enum" = ["consumer", "output", "queue", "bridge", "session", "others"]))]
    kind: &'static str,
    /// The name of the receiver. The client id of a session needs `ROLE_TIDEGATE_MQTT_ADMIN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<Box<str>>,
    /// The queue of a consumer or an output, or the queue itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<Box<str>>,
    reason: LossReason,
    /// The reason in words. It completes "lost because".
    cause: &'static str,
    count: u64,
    /// When the first and the last message arrived, or, if that is not known, when they were dropped.
    from: String,
    to: String,
}

impl LostMessages {
    pub(super) fn new(loss: &Loss, viewer: &Principal) -> Self {
        let (kind, name, queue) = match &loss.subject {
            LossSubject::Consumer { queue, name } => match owning_output(queue) {
                Some(output) => ("output", Some(output), Some(queue)),
                None => ("consumer", Some(&**name), Some(queue)),
            },
            LossSubject::Queue { queue } => match owning_output(queue) {
                Some(output) => ("output", Some(output), Some(queue)),
                None => ("queue", Some(&**queue), Some(queue)),
            },
            LossSubject::Bridge { name } => ("bridge", Some(&**name), None),
            LossSubject::Session { client, .. } => ("session", manages(viewer, loss).then_some(&**client), None),
            LossSubject::Others => ("others", None, None),
        };
        Self {
            tenant: loss.tenant.to_string(),
            kind,
            name: name.map(Into::into),
            queue: queue.cloned(),
            reason: loss.reason,
            cause: loss.reason.cause(),
            count: loss.count,
            from: format_ms(*loss.period.start()),
            to: format_ms(*loss.period.end()),
        }
    }
}

/// Acknowledging a loss discards its record, so that of an output needs the rights for the output.
pub(super) fn may_acknowledge(app: &Gateway, user: &Principal, loss: &Loss) -> bool {
    let may_discard = |queue: TopicKey| match &loss.subject {
        LossSubject::Consumer { name, .. } => DataOwner::Receiver(&queue, name).check_discard(app, user).is_ok(),
        _ => DataOwner::Queue(&queue).check_discard(app, user).is_ok(),
    };
    user.allows(Role::TidegateOperator) || (manages(user, loss) && queue_of(loss).is_none_or(may_discard))
}

/// Whether a user administers the kind of receiver that has a loss.
fn manages(user: &Principal, loss: &Loss) -> bool {
    let manages_queues = user.allows(Role::Notification2Admin);
    let manages_broker = user.allows(Role::TidegateMqttAdmin);
    let has_role = match loss.subject {
        LossSubject::Consumer { .. } | LossSubject::Queue { .. } => manages_queues,
        LossSubject::Bridge { .. } | LossSubject::Session { .. } => manages_broker,
        LossSubject::Others => manages_queues && manages_broker,
    };
    (has_role && loss.tenant == user.tenant) || user.allows(Role::TidegateOperator)
}

/// The losses of one tenant or of all, as far as the user sees the whole gateway.
pub(super) fn losses_in_scope(app: &Gateway, user: &Principal) -> Vec<(LossId, Loss)> {
    app.topics.losses().list((!sees_all_tenants(user)).then_some(&user.tenant))
}

/// The losses that the API shows to a user.
pub(super) fn visible_losses(app: &Gateway, user: &Principal) -> Vec<(LossId, Loss)> {
    let mut losses = losses_in_scope(app, user);
    losses.retain(|(_, loss)| reads_statistics(user) || manages(user, loss));
    losses
}

/// The queue whose consumers have the loss.
pub(super) fn queue_of(loss: &Loss) -> Option<TopicKey> {
    let (LossSubject::Consumer { queue, .. } | LossSubject::Queue { queue }) = &loss.subject else { return None };
    Some(TopicKey { tenant: loss.tenant.clone(), name: queue.clone(), non_persistent: false })
}

/// Says who has lost how many messages, when and why.
pub(super) fn describe(loss: &Loss, viewer: &Principal) -> String {
    let receiver = match (&loss.subject, queue_of(loss).as_ref().and_then(TopicKey::owning_output)) {
        (_, Some(output)) => format!("output {output}"),
        (LossSubject::Consumer { queue, name }, None) => format!("{name} of {queue}"),
        (LossSubject::Queue { queue }, None) => format!("queue {queue}"),
        (LossSubject::Bridge { name }, None) => format!("bridge {name}"),
        (LossSubject::Session { client, user }, None) if manages(viewer, loss) => {
            format!("MQTT client {client:?} of user {user:?}")
        }
        (LossSubject::Session { .. }, None) => "an MQTT client".to_owned(),
        (LossSubject::Others, None) => "further receivers".to_owned(),
    };
    let of_tenant = if loss.tenant == viewer.tenant { String::new() } else { format!(" of tenant {}", loss.tenant) };
    let from = format_ms(*loss.period.start());
    let to = format_ms(*loss.period.end());
    let period = if from == to { format!("at {from}") } else { format!("from {from} to {to}") };
    format!("{receiver}{of_tenant} lost {} {period} because {}", pluralize(loss.count, "message"), loss.reason.cause())
}
