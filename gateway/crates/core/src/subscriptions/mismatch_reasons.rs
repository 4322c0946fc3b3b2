//! Explains why a subscription does not match a message, for `explain`.
//!
//! The reasons are computed separately from the subscription index, and tested against it.

use tidegate_base::message::{Action, Message};

use super::subscription::{Subscription, SubscriptionContext};
use crate::api::Api;

impl Subscription {
    /// Returns why the subscription does not forward `message`, ignoring plugins, or `None` if it does. `ancestors` are
    /// the ids of the ancestors of the message's source.
    #[must_use]
    pub fn mismatch_reason(&self, message: &Message, ancestors: &[u64]) -> Option<String> {
        let Message { action, source, .. } = message;
        let Some(api) = Api::from_name(&message.api) else {
            return Some(format!("messages of the API '{}' are never forwarded", message.api.as_str()));
        };
        let is_own_source = self.source.is_none_or(|id| id.to_string() == source.as_str());
        let is_descendant = self.source.is_some_and(|id| ancestors.contains(&id));
        let matches = |is_own_source: bool| self.frame_types(api, *action, is_own_source).next().is_some();
        if is_own_source && matches(true) || is_descendant && matches(false) {
            return None;
        }
        let name = api.as_str();
        Some(match (self.context, api, action, api.name_with_children()) {
            (_, Api::States, ..) => "states go only to outputs and subscriptions that have includeStates".to_owned(),
            _ if self.belongs_to_output() => format!("the output's apis do not include '{name}'"),
            _ if !is_own_source && !is_descendant => {
                let id = self.source.unwrap_or_default();
                format!("its source '{source}' is neither the subscription's source '{id}' nor a descendant of it")
            }
            (_, _, _, Some(name_with_children)) if !is_own_source => {
                format!(
                    "its source is a descendant of the subscription's source, and the filter does not name \
                     '{name_with_children}'"
                )
            }
            _ if !is_own_source => format!("{name} of descendants of a subscription's source are never forwarded"),
            (SubscriptionContext::Mo, Api::ManagedObjects, Action::Create, _) => {
                "in the context 'mo' the creation of a managed object is never forwarded".to_owned()
            }
            (SubscriptionContext::Tenant, Api::ManagedObjects, Action::Update | Action::Delete, _)
                if !self.inventory_updates =>
            {
                "in the context 'tenant' only the creation of a managed object is forwarded, unless \
                 tidegate.inventoryUpdates is set"
                    .to_owned()
            }
            (SubscriptionContext::Tenant, Api::Measurements, ..) => {
                "in the context 'tenant' measurements are forwarded only where the filter names them".to_owned()
            }
            _ => format!("the subscription's filter does not name '{name}'"),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn subscription(source: Option<&str>, apis: &[&str]) -> Subscription {
        let mut body = json!({"context": "tenant", "subscription": "s", "subscriptionFilter": {"apis": apis}});
        if let Some(id) = source {
            (body["context"], body["source"]) = ("mo".into(), json!({"id": id}));
        }
        Subscription::parse(body.to_string().as_bytes()).unwrap().0
    }

    fn message(api: Api, action: Action, source: &str) -> Message {
        let kind = None;
        let time = "".into();
        let body = bytes::Bytes::new();
        Message { tenant: "t".into(), api: api.into(), action, source: source.into(), kind, time, body, record: None }
    }

    #[test]
    fn names_the_first_mismatch() {
        let (create, update) = (Action::Create, Action::Update);
        for (source, apis, api, action, ancestors, reason) in [
            (Some("7"), &["*"][..], Api::Events, create, &[][..], ""),
            (Some("9"), &["*"], Api::Events, create, &[5, 9], ""),
            (None, &["events"], Api::Events, create, &[], ""),
            (
                Some("9"),
                &["*"],
                Api::Events,
                create,
                &[5],
                "neither the subscription's source '9' nor a descendant of it",
            ),
            (Some("9"), &["events"], Api::Events, create, &[9], "does not name 'eventsWithChildren'"),
            (Some("9"), &["*"], Api::Measurements, create, &[9], "measurements of descendants"),
            (Some("7"), &["*"], Api::ManagedObjects, create, &[], "in the context 'mo' the creation"),
            (None, &["*"], Api::ManagedObjects, update, &[], "in the context 'tenant' only the creation"),
            (None, &["*"], Api::Measurements, create, &[], "in the context 'tenant' measurements"),
            (None, &["events"], Api::Alarms, create, &[], "does not name 'alarms'"),
            (Some("7"), &["events"], Api::ManagedObjects, update, &[], "does not name 'managedobjects'"),
        ] {
            let actual =
                subscription(source, apis).mismatch_reason(&message(api, action, "7"), ancestors).unwrap_or_default();
            assert!(
                actual.contains(reason) && actual.is_empty() == reason.is_empty(),
                "{source:?} {apis:?} {api:?}: {actual}"
            );
        }
    }
}
