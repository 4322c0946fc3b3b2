//! Connects subscriptions to the gateway's tools, such as `status`, `explain` and canaries.

use tidegate_base::clock::Clock;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Action;
use tidegate_base::time::timestamps;
use tidegate_engine::protocol_subscription::{MatchedSample, ProtocolSubscription};
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_store::Statement;

use super::spec::SubscriptionSpec;
use super::triggers::EntityEvent;
use super::{CONSUMER, NgsiSubscription, PATH, changes, payload};
use crate::entities::handlers::resource_location;
use crate::entity_model::Entity;
use crate::entity_model::parse::{EntityParser, NullPolicy};
use crate::entity_model::render::RelatedEntities;
use crate::entity_model::update::{AttributeChange, create_entity};

impl ProtocolSubscription for NgsiSubscription {
    fn name(&self) -> &str {
        &self.id
    }

    fn api_path(&self) -> String {
        resource_location(PATH, &self.id)
    }

    fn consumer(&self) -> &str {
        CONSUMER
    }

    fn endpoint_failure(&self, clock: &Clock) -> Option<String> {
        let settings = self.settings();
        let failed_ms = self.status().current_failure_ms().filter(|_| settings.spec.is_running(clock))?;
        Some(format!(
            "{}, last failed at {}; search the log for {} to see the cause",
            settings.spec.endpoint.remote_endpoint(),
            timestamps::format_ms(failed_ms),
            self.topic.name
        ))
    }

    /// `body` is a whole entity, in the terms of the subscription's context. An update changes all its attributes.
    fn match_sample(
        &self,
        action: Action,
        body: &JsonFields<'_>,
        limits: &JsonLimits,
        clock: &Clock,
    ) -> Result<MatchedSample, InvalidInput> {
        let settings = self.settings();
        let now_ms = clock.now_ms();
        let fragment = EntityParser::new(&settings.context, limits, NullPolicy::Reject).parse_fragment(body)?;
        let entity = create_entity(&fragment, now_ms)?;
        // A periodic notification reports the entity's state as an update.
        let action = if settings.spec.interval.is_some() { Action::Update } else { action };
        let event = EntityEvent {
            before: (action != Action::Create).then_some(&entity),
            after: (action != Action::Delete).then_some(&entity),
            now_ms,
        };
        let changes = if action == Action::Update {
            entity.attributes.iter().map(|attribute| (&*attribute.name, AttributeChange::Updated)).collect()
        } else {
            event.changes()
        };
        let rendered = settings.render_event(&event, &changes, &RelatedEntities::new());
        let is_triggered = settings.spec.interval.is_some() || settings.spec.should_notify(&event, &changes);
        Ok(MatchedSample {
            message: payload::build_message(self, &entity, action, rendered),
            mismatch: explain_mismatch(&settings.spec, &entity, is_triggered, clock),
        })
    }

    fn record_plugin_change(&self, before: &SubscriptionExtension, after: &SubscriptionExtension) -> Statement {
        changes::record_plugin_change(self, before, after)
    }
}

fn explain_mismatch(spec: &SubscriptionSpec, entity: &Entity, is_triggered: bool, clock: &Clock) -> Option<String> {
    if spec.is_expired(clock) {
        Some("the subscription has expired".to_owned())
    } else if !spec.is_active {
        Some("the subscription is paused".to_owned())
    } else if let Some(field) = spec.unmatched_field(entity) {
        Some(format!("the entity does not match the subscription's '{field}'"))
    } else if !is_triggered {
        Some("the change does not match the subscription's 'notificationTrigger' or 'watchedAttributes'".to_owned())
    } else {
        None
    }
}
