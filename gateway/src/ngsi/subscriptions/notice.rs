//! Renders the entities in a notification. This happens at the time of the change, since only then are both the old and
//! the new state known.

use std::sync::Arc;

use super::subscription::{Join, Meaning};
use super::{Happened, Subscription, Terms};
use crate::base::message::{Action, ApiName, Message, Tenant};
use crate::base::notification_frame::frame_bytes;
use crate::ngsi::App;
use crate::ngsi::entity::changing::Change;
use crate::ngsi::entity::rendering::{Members, Object, Related, Shown, View};
use crate::ngsi::entity::{Attribute, Entity, Instance, Kind};
use crate::ngsi::visibility::Visibility;
use crate::store::StoreError;

pub(super) const API: ApiName = ApiName::new("entities", "entities".len());
/// The limit on related entities that are joined to one entity.
const RELATED: usize = 100;
/// The field that names an entity's context. It becomes a `Link` header unless the notification is JSON-LD.
pub(crate) const CONTEXT: &str = "@context";

impl Terms {
    /// Which entities notifications may contain: those that the subscriber may read at this moment.
    pub(crate) fn visibility(&self, app: &App, tenant: &Tenant) -> Visibility {
        let Some(subscriber) = &self.subscriber else { return Visibility::All };
        app.auth.principal(tenant, subscriber).as_ref().map_or(Visibility::NoDevices, Visibility::of)
    }

    fn view<'a>(&'a self, related: &'a Related) -> View<'a> {
        let meaning = &self.meaning;
        View {
            context: &self.told_in,
            format: meaning.format,
            system: meaning.system,
            members: &meaning.members,
            datasets: &meaning.datasets,
            language: meaning.language.as_deref(),
            related: meaning.join.filter(|(join, _)| *join == Join::Inline).map(|(_, levels)| (related, levels)),
        }
    }

    /// Renders the current state of an entity.
    pub(crate) fn state(&self, entity: &Entity, related: &Related) -> String {
        self.finish(self.view(related).entity(entity))
    }

    /// Renders a related entity for a flat join.
    fn companion(&self, entity: &Entity) -> String {
        let view = View { members: &Members::All, datasets: &[], ..self.view(&Related::new()) }.entity(entity);
        self.finish(view)
    }

    /// Renders the creation, update or deletion of an entity.
    pub(crate) fn news(&self, happened: &Happened<'_>, changes: &[(&str, Change)], related: &Related) -> String {
        match (happened.before, happened.after) {
            (Some(before), None) => self.obituary(before, happened.now_ms),
            (Some(before), Some(after)) => self.difference(before, after, happened.now_ms, changes, related),
            (None, after) => after.map_or_else(String::new, |after| self.state(after, related)),
        }
    }

    fn finish(&self, mut object: Object) -> String {
        object.push_text(CONTEXT, self.told_in.reference());
        object.finish()
    }

    /// Renders a deleted entity. Includes all attributes with `showChanges`, and the watched ones with the trigger
    /// `attributeDeleted`.
    fn obituary(&self, entity: &Entity, now_ms: i64) -> String {
        let none = Related::new();
        let (view, meaning) = (self.view(&none), &self.meaning);
        let mut object = view.head(entity, Some(now_ms));
        let is_told = |attribute: &&Attribute| {
            meaning.shows_changes || meaning.triggers.has(Change::Deleted) && meaning.watches(&attribute.name)
        };
        for attribute in entity.attributes.iter().filter(is_told) {
            let gone = attribute.instances.iter().map(|instance| self.gone(instance, now_ms));
            view.add(&attribute.name, gone, &mut object);
        }
        self.finish(object)
    }

    /// Renders an updated entity, with previous values and deleted attributes if the subscription asks for them.
    fn difference(
        &self,
        before: &Entity,
        after: &Entity,
        now_ms: i64,
        changes: &[(&str, Change)],
        related: &Related,
    ) -> String {
        let view = self.view(related);
        let mut object = view.head(after, None);
        let tells_of_deletions = self.meaning.triggers.has(Change::Deleted);
        let is_gone = |name: &str| tells_of_deletions && changes.contains(&(name, Change::Deleted));
        for attribute in &after.attributes {
            let old = before.attribute(&attribute.name);
            let shown = attribute.instances.iter().map(|instance| {
                let old = old.and_then(|old| old.instance(instance.dataset.as_deref()));
                let previous = old.filter(|old| self.meaning.shows_changes && old.value != instance.value);
                Shown { previous: previous.map(|old| &old.value), ..Shown::from(instance) }
            });
            let gone = old.filter(|_| is_gone(&attribute.name)).into_iter().flat_map(|old| &old.instances);
            let gone = gone.filter(|old| attribute.instance(old.dataset.as_deref()).is_none());
            view.add(&attribute.name, shown.chain(gone.map(|old| self.gone(old, now_ms))), &mut object);
        }
        let is_deleted = |old: &&Attribute| is_gone(&old.name) && after.attribute(&old.name).is_none();
        for attribute in before.attributes.iter().filter(is_deleted) {
            // Report a deleted multi-instance attribute only once, unless previous values or timestamps are requested.
            let is_plain = !self.meaning.shows_changes && !self.meaning.system && attribute.instances.len() > 1;
            let first = attribute.instance(None).or(attribute.instances.first()).filter(|_| is_plain);
            let instances = first.map_or(&attribute.instances[..], std::slice::from_ref);
            view.add(&attribute.name, instances.iter().map(|instance| self.gone(instance, now_ms)), &mut object);
        }
        self.finish(object)
    }

    fn gone<'i>(&self, instance: &'i Instance, now_ms: i64) -> Shown<'i> {
        let previous = self.meaning.shows_changes.then_some(&instance.value);
        Shown { instance, previous, deleted_ms: Some(now_ms) }
    }
}

/// Loads the targets of an entity's relationships, up to the subscription's `joinLevel`.
pub(crate) async fn related(
    app: &App,
    tenant: &Tenant,
    visibility: &Visibility,
    meaning: &Meaning,
    entity: &Entity,
) -> Result<Related, StoreError> {
    let mut found = Related::new();
    let mut next = objects(entity);
    for _ in 0..meaning.join.map_or(0, |(_, levels)| levels) {
        for id in std::mem::take(&mut next) {
            if found.len() == RELATED || found.contains_key(&*id) || *id == *entity.id {
                continue;
            }
            if visibility.includes(&app.store, tenant, &id).await?
                && let Some(stored) = app.entities.get(tenant, &id).await?
            {
                next.extend(objects(&stored.entity));
                found.insert(id.into(), stored.entity);
            }
        }
    }
    Ok(found)
}

fn objects(entity: &Entity) -> Vec<String> {
    let instances = entity.attributes.iter().flat_map(|attribute| &attribute.instances);
    instances
        .filter(|instance| instance.kind == Kind::Relationship)
        .flat_map(|instance| instance.value.texts())
        .collect()
}

/// Builds the messages for one entity: `body`, followed by the related entities of a flat join.
pub(crate) fn messages(
    subscription: &Subscription,
    terms: &Terms,
    entity: &Entity,
    (action, body): (Action, String),
    related: &Related,
) -> Vec<Arc<Message>> {
    let beside = terms.meaning.join.is_some_and(|(join, _)| join == Join::Flat);
    let companions = related.values().filter(|_| beside && action != Action::Delete);
    let companions = companions.map(|other| message(subscription, other, action, terms.companion(other)));
    [message(subscription, entity, action, body)].into_iter().chain(companions).collect()
}

/// Returns whether the messages of one entity fit in a frame. If not, records a lost notification.
pub(crate) fn admit(app: &App, subscription: &Subscription, messages: &[Arc<Message>]) -> bool {
    let limit = app.config.limits.frame_bytes;
    let Some(long) = messages.iter().find(|message| frame_bytes(message, &message.body) > limit) else { return true };
    let reason = format!("{} is longer than limits.frame_bytes", long.source.as_str());
    subscription.lose(1, &reason, app.clock.now_ms());
    false
}

fn message(subscription: &Subscription, entity: &Entity, action: Action, body: String) -> Arc<Message> {
    Arc::new(Message {
        tenant: subscription.topic.tenant.clone(),
        api: API,
        action,
        source: (&*entity.id).into(),
        kind: entity.types.first().cloned(),
        time: "".into(),
        body: body.into(),
    })
}
