//! The `losses` lines of the status: the lost messages that nobody has acknowledged.

use tidegate_base::problems::{Component, Condition, ItemKind, Subject};
use tidegate_engine::losses::{Loss, LossSubject};
use tidegate_feature::Gateway;
use tidegate_feature::status::StatusProblem;
use tidegate_server::access::Principal;

use super::display_names::{DisplayNames, topic_subject};
use crate::lost_messages::{describe, losses_in_scope, queue_of};

pub(super) const ACKNOWLEDGE_ADVICE: &str = "`tidegate status --acknowledge` marks this as seen";

pub(super) fn check_losses(
    app: &Gateway,
    viewer: &Principal,
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    let to_problem = |loss: &Loss| {
        let subject = match (&loss.subject, queue_of(loss)) {
            (LossSubject::Consumer { name, .. }, Some(queue)) => names.consumer_subject(&queue, name),
            (_, Some(queue)) => topic_subject(&queue),
            (LossSubject::Bridge { name }, None) => Subject::item(ItemKind::Bridge, name),
            // Client ids are not for every reader of alarms, and would give each a type of its own.
            (LossSubject::Session { .. }, None) => Subject::Component(Component::Mqtt),
            (_, None) => Subject::Component(Component::Losses),
        };
        let description = format!("{}; {ACKNOWLEDGE_ADVICE}", describe(loss, viewer));
        StatusProblem::about(subject, &names.of_tenant(&loss.tenant), Condition::Lost, description)
    };
    (String::new(), losses_in_scope(app, viewer).iter().map(|(_, loss)| to_problem(loss)).collect())
}
