//! Renders the entities in a notification. This happens at the time of the change, since only then are both the old and
//! the new state known.

use std::sync::Arc;

use tidegate_base::message::{Action, ApiName, Message, Tenant};
use tidegate_base::notification_frame::frame_bytes;
use tidegate_base::time::timestamps;
use tidegate_store::StoreError;

use super::spec::{JoinMode, SubscriptionSpec};
use super::triggers::EntityEvent;
use super::{NgsiSubscription, SubscriptionSettings};
use crate::NgsiApp;
use crate::entity_model::render::{EntityRenderer, InstanceView, ObjectBuilder, Projection, RelatedEntities};
use crate::entity_model::update::AttributeChange;
use crate::entity_model::{Attribute, AttributeInstance, AttributeKind, Entity};
use crate::visibility::EntityVisibility;

pub(super) const API: ApiName = ApiName::new("entities", "entities".len());
/// The limit on related entities that are joined to one entity.
const MAX_RELATED_ENTITIES: usize = 100;
/// The field that names an entity's context. It becomes a `Link` header unless the notification is JSON-LD.
pub(crate) const CONTEXT_FIELD: &str = "@context";

impl SubscriptionSettings {
    /// Which entities notifications may contain: those that the subscriber may read at this moment.
    pub(crate) fn visibility(&self, app: &NgsiApp, tenant: &Tenant) -> EntityVisibility {
        let Some(subscriber) = &self.subscriber else { return EntityVisibility::All };
        app.auth
            .principal(tenant, subscriber)
            .as_ref()
            .map_or(EntityVisibility::NoDevices, EntityVisibility::for_principal)
    }

    fn renderer<'a>(&'a self, related: &'a RelatedEntities) -> EntityRenderer<'a> {
        let spec = &self.spec;
        EntityRenderer {
            context: &self.notification_context,
            format: spec.format,
            with_system_times: spec.with_system_times,
            projection: &spec.projection,
            datasets: &spec.datasets,
            language: spec.language.as_deref(),
            related: spec.join.filter(|(join, _)| *join == JoinMode::Inline).map(|(_, levels)| (related, levels)),
        }
    }

    /// Renders the current state of an entity.
    pub(crate) fn render_state(&self, entity: &Entity, related: &RelatedEntities) -> String {
        self.finish(self.renderer(related).entity(entity))
    }

    /// Renders a related entity for a flat join.
    fn render_related(&self, entity: &Entity) -> String {
        let object =
            EntityRenderer { projection: &Projection::All, datasets: &[], ..self.renderer(&RelatedEntities::new()) }
                .entity(entity);
        self.finish(object)
    }

    /// Renders the creation, update or deletion of an entity.
    pub(crate) fn render_event(
        &self,
        event: &EntityEvent<'_>,
        changes: &[(&str, AttributeChange)],
        related: &RelatedEntities,
    ) -> String {
        match (event.before, event.after) {
            (Some(before), None) => self.render_deletion(before, event.now_ms),
            (Some(before), Some(after)) => self.render_update(before, after, event.now_ms, changes, related),
            (None, after) => after.map_or_else(String::new, |after| self.render_state(after, related)),
        }
    }

    fn finish(&self, mut object: ObjectBuilder) -> String {
        object.push_text(CONTEXT_FIELD, self.notification_context.reference());
        object.finish()
    }

    /// Renders a deleted entity. Includes all attributes with `showChanges`, and the watched ones with the trigger
    /// `attributeDeleted`.
    fn render_deletion(&self, entity: &Entity, now_ms: i64) -> String {
        let no_related = RelatedEntities::new();
        let (renderer, spec) = (self.renderer(&no_related), &self.spec);
        let mut object = renderer.render_header(entity, Some(now_ms));
        let is_included = |attribute: &&Attribute| {
            spec.shows_changes || spec.triggers.includes(AttributeChange::Deleted) && spec.watches(&attribute.name)
        };
        for attribute in entity.attributes.iter().filter(is_included) {
            let deleted = attribute.instances.iter().map(|instance| self.deleted_instance(instance, now_ms));
            renderer.push_attribute(&attribute.name, deleted, &mut object);
        }
        self.finish(object)
    }

    /// Renders an updated entity, with previous values and deleted attributes if the subscription asks for them.
    fn render_update(
        &self,
        before: &Entity,
        after: &Entity,
        now_ms: i64,
        changes: &[(&str, AttributeChange)],
        related: &RelatedEntities,
    ) -> String {
        let renderer = self.renderer(related);
        let mut object = renderer.render_header(after, None);
        let reports_deletions = self.spec.triggers.includes(AttributeChange::Deleted);
        let reports_deleted = |name: &str| reports_deletions && changes.contains(&(name, AttributeChange::Deleted));
        for attribute in &after.attributes {
            let old = before.attribute(&attribute.name);
            let current = attribute.instances.iter().map(|instance| {
                let old = old.and_then(|old| old.instance(instance.dataset.as_deref()));
                let previous = old.filter(|old| self.spec.shows_changes && old.value != instance.value);
                InstanceView { previous: previous.map(|old| &old.value), ..InstanceView::from(instance) }
            });
            let deleted = old.filter(|_| reports_deleted(&attribute.name)).into_iter().flat_map(|old| &old.instances);
            let deleted = deleted.filter(|old| attribute.instance(old.dataset.as_deref()).is_none());
            renderer.push_attribute(
                &attribute.name,
                current.chain(deleted.map(|old| self.deleted_instance(old, now_ms))),
                &mut object,
            );
        }
        let is_deleted = |old: &&Attribute| reports_deleted(&old.name) && after.attribute(&old.name).is_none();
        for attribute in before.attributes.iter().filter(is_deleted) {
            // Report a deleted multi-instance attribute only once, unless previous values or timestamps are requested.
            let is_plain = !self.spec.shows_changes && !self.spec.with_system_times && attribute.instances.len() > 1;
            let first = attribute.instance(None).or(attribute.instances.first()).filter(|_| is_plain);
            let instances = first.map_or(&attribute.instances[..], std::slice::from_ref);
            renderer.push_attribute(
                &attribute.name,
                instances.iter().map(|instance| self.deleted_instance(instance, now_ms)),
                &mut object,
            );
        }
        self.finish(object)
    }

    fn deleted_instance<'i>(&self, instance: &'i AttributeInstance, now_ms: i64) -> InstanceView<'i> {
        let previous = self.spec.shows_changes.then_some(&instance.value);
        InstanceView { instance, previous, deleted_ms: Some(now_ms) }
    }
}

/// Loads the targets of an entity's relationships, up to the subscription's `joinLevel`.
pub(crate) async fn load_related(
    app: &NgsiApp,
    tenant: &Tenant,
    visibility: &EntityVisibility,
    spec: &SubscriptionSpec,
    entity: &Entity,
) -> Result<RelatedEntities, StoreError> {
    let mut related = RelatedEntities::new();
    let mut next = relationship_targets(entity);
    for _ in 0..spec.join.map_or(0, |(_, levels)| levels) {
        for id in std::mem::take(&mut next) {
            if related.len() == MAX_RELATED_ENTITIES || related.contains_key(&*id) || *id == *entity.id {
                continue;
            }
            if visibility.includes(&app.store, tenant, &id).await?
                && let Some(stored) = app.entities.get(tenant, &id).await?
            {
                next.extend(relationship_targets(&stored.entity));
                related.insert(id.into(), stored.entity);
            }
        }
    }
    Ok(related)
}

fn relationship_targets(entity: &Entity) -> Vec<String> {
    let instances = entity.attributes.iter().flat_map(|attribute| &attribute.instances);
    instances
        .filter(|instance| instance.kind == AttributeKind::Relationship)
        .flat_map(|instance| instance.value.strings())
        .collect()
}

/// Builds the messages for one entity: `body`, followed by the related entities of a flat join.
pub(crate) fn build_messages(
    subscription: &NgsiSubscription,
    settings: &SubscriptionSettings,
    entity: &Entity,
    (action, body): (Action, String),
    related: &RelatedEntities,
) -> Vec<Arc<Message>> {
    let is_flat_join = settings.spec.join.is_some_and(|(join, _)| join == JoinMode::Flat);
    let related_messages = related.values().filter(|_| is_flat_join && action != Action::Delete);
    let related_messages = related_messages.map(|related_entity| {
        build_message(subscription, related_entity, action, settings.render_related(related_entity))
    });
    [build_message(subscription, entity, action, body)].into_iter().chain(related_messages).collect()
}

/// Returns whether the messages of one entity fit in a frame. If not, records a lost notification.
pub(crate) fn check_size(app: &NgsiApp, subscription: &NgsiSubscription, messages: &[Arc<Message>]) -> bool {
    let limit = app.config.limits.frame_bytes;
    let Some(oversized) = messages.iter().find(|message| frame_bytes(message, &message.body) > limit) else {
        return true;
    };
    let reason = format!("{} is longer than limits.frame_bytes", oversized.source.as_str());
    subscription.record_loss(1, &reason, app.clock.now_ms());
    false
}

pub(super) fn build_message(
    subscription: &NgsiSubscription,
    entity: &Entity,
    action: Action,
    body: String,
) -> Arc<Message> {
    // Filters such as `rate-limit` and `dedup` go by this time. A deletion has none, so it does not count as a repeat.
    let time = if action == Action::Delete { String::new() } else { timestamps::format_ms(entity.modified_ms) };
    Arc::new(Message {
        tenant: subscription.topic.tenant.clone(),
        api: API,
        action,
        source: (&*entity.id).into(),
        kind: entity.types.first().cloned(),
        time: time.into(),
        body: body.into(),
        record: None,
    })
}
