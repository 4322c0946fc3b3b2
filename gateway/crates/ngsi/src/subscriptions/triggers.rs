//! The rules for which changes to an entity trigger a notification.

use tidegate_base::clock::Clock;

use super::spec::SubscriptionSpec;
use crate::entity_model::Entity;
use crate::entity_model::update::{AttributeChange, diff_attributes};

/// The creation, update or deletion of an entity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntityEvent<'a> {
    /// `None` if the entity was created.
    pub(crate) before: Option<&'a Entity>,
    /// `None` if the entity was deleted.
    pub(crate) after: Option<&'a Entity>,
    /// Milliseconds since the epoch.
    pub(crate) now_ms: i64,
}

impl<'a> EntityEvent<'a> {
    /// The state that subscriptions are matched against: the new one, or the last one for a deletion.
    pub(crate) fn entity(&self) -> Option<&'a Entity> {
        self.after.or(self.before)
    }

    /// The changed attributes.
    pub(crate) fn changes(&self) -> Vec<(&'a str, AttributeChange)> {
        diff_attributes(self.before, self.after)
    }
}

impl SubscriptionSpec {
    /// Whether the subscription is neither paused nor expired.
    pub(crate) fn is_running(&self, clock: &Clock) -> bool {
        self.is_active && !self.is_expired(clock)
    }

    pub(crate) fn is_expired(&self, clock: &Clock) -> bool {
        self.expires_ms.is_some_and(|expires_ms| clock.until_deadline_ms(expires_ms) <= 0)
    }

    /// Whether an event triggers a notification.
    pub(crate) fn should_notify(&self, event: &EntityEvent<'_>, changes: &[(&str, AttributeChange)]) -> bool {
        let Some(entity) = event.entity() else { return false };
        let triggers = self.triggers;
        let is_triggered = match (event.before, event.after) {
            (None, _) if triggers.entity_created => true,
            (_, None) if triggers.entity_deleted => true,
            _ => changes.iter().any(|(_, change)| triggers.includes(*change)),
        };
        let is_watched = match (event.before, event.after) {
            (Some(_), Some(_)) => changes.iter().any(|(name, change)| triggers.includes(*change) && self.watches(name)),
            _ => self.watched.is_none() || entity.attributes.iter().any(|attribute| self.watches(&attribute.name)),
        };
        // Creating an entity without attributes yields no attribute change, but still counts as `attributeCreated`.
        let is_empty_creation =
            entity.attributes.is_empty() && event.before.is_none() && triggers.includes(AttributeChange::Created);
        self.interval.is_none() && (is_triggered || is_empty_creation) && is_watched && self.matches(entity)
    }
}
