//! Builds notifications from the messages in a subscription's topic, and delivers them with the subscription's current
//! settings.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde_json::Value;

use super::endpoint::{Accept, Address, Endpoint, check_header};
use super::notice::{API, CONTEXT};
use super::{Subscription, Terms};
use crate::base::clock::Clock;
use crate::base::json::{InvalidInput, JsonField, JsonFields, JsonLimits, for_each_element, push_string_field, string};
use crate::base::message::{Action, Message};
use crate::base::notification_frame;
use crate::base::timestamps;
use crate::engine::backlog::message_id;
use crate::engine::push::PushManager;
use crate::engine::push::mqtt::payload::encode_payload;
use crate::engine::push::transport::{self, OutgoingMessage, PushFailure, PushFailureKind, PushNotifier};
use crate::engine::routing_table::RoutingTable;
use crate::ngsi::App;
use crate::ngsi::entity::geojson::feature;
use crate::ngsi::entity::rendering::Object;
use crate::ngsi::tenants;
use crate::plugin::{PluginFault, PluginInstance, Plugins};
use crate::store::Statement;

/// How often to try a notification that the endpoint refuses.
const REFUSALS: u32 = 3;
/// The parameters that follow the URL in a context link.
const LINK: &str = "rel=\"http://www.w3.org/ns/json-ld#context\"; type=\"application/ld+json\"";

/// The value of a `Link` header that names a context.
pub(crate) fn link(url: &str) -> String {
    format!("<{url}>; {LINK}")
}

/// Notifies the endpoint of one subscription.
pub(crate) struct SubscriptionNotifier {
    subscription: Arc<Subscription>,
    pushes: PushManager,
    clock: Clock,
    routes: Arc<RoutingTable>,
    plugins: Plugins,
    /// The cached delivery settings, and the subscription settings they were built from.
    way: Mutex<Option<(Arc<Terms>, transport::DeliveryOptions)>>,
    /// The id of the newest message that was not an entity. Such a message is read again on each retry of an earlier
    /// one, but must count as lost only once.
    unusable: AtomicU64,
}

impl SubscriptionNotifier {
    pub(crate) fn new(app: &App, subscription: Arc<Subscription>) -> Self {
        Self {
            subscription,
            pushes: app.pushes.clone(),
            clock: app.clock.clone(),
            routes: app.routes.clone(),
            plugins: app.plugins.clone(),
            way: Mutex::default(),
            unusable: AtomicU64::new(0),
        }
    }

    fn way(&self, endpoint: &Endpoint) -> transport::DeliveryOptions {
        let lane = match &endpoint.address {
            Address::Http(uri) => self.pushes.http_transport(uri.clone(), endpoint.timeout),
            Address::Mqtt(broker) => self.pushes.mqtt_transport(broker.clone()),
        };
        transport::DeliveryOptions {
            transport: lane,
            endpoint: endpoint.place(),
            cooldown: endpoint.cooldown,
            max_refusals: Some(REFUSALS),
        }
    }

    /// Replaces the headers of a notification with those that the metadata plugin returns. The body is unchanged.
    async fn described(
        &self,
        parcel: OutgoingMessage,
        metadata: &PluginInstance,
    ) -> Result<OutgoingMessage, PushFailure> {
        let body = encode_payload(&parcel, std::iter::empty()).into();
        let sent = Arc::new(Message {
            tenant: self.subscription.topic.tenant.clone(),
            api: API,
            action: Action::Update,
            source: (&*self.subscription.id).into(),
            kind: None,
            time: "".into(),
            body,
        });
        let failed = |fault: &PluginFault| {
            let is_lasting = !matches!(
                fault,
                PluginFault::Loading | PluginFault::Stopped | PluginFault::Unavailable(_) | PluginFault::Quarantined(_)
            );
            let kind = if is_lasting { PushFailureKind::Refused } else { PushFailureKind::Unavailable };
            PushFailure::new(kind, format!("tidegate.metadata: {fault}")).with_message_specific(is_lasting)
        };
        let entries = self.plugins.describe(metadata, sent).await.map_err(|fault| failed(&fault))?;
        let entries = JsonFields::parse(&entries, &JsonLimits::default()).and_then(|entries| {
            let entries = entries.iter().filter(|entry| !entry.name.eq_ignore_ascii_case("content-type"));
            let entry = |entry: &JsonField<'_>| {
                let value = string(entry.raw, &entry.name)?.into_owned();
                let is_own = entry.name.eq_ignore_ascii_case(tenants::HEADER);
                // Drop the invalid header rather than fail the notification.
                if let Err(reason) = check_header(&entry.name, &value)
                    && !is_own
                {
                    tracing::warn!(subscription = %self.subscription.id, "tidegate.metadata {reason}; it is left out");
                    return Ok(None);
                }
                Ok(Some((entry.name.to_string().into(), value)))
            };
            entries.filter_map(|one| entry(one).transpose()).collect::<Result<_, InvalidInput>>()
        });
        let wrong = |error: InvalidInput| {
            PushFailure::new(PushFailureKind::Refused, format!("tidegate.metadata: {error}"))
                .with_message_specific(true)
        };
        Ok(OutgoingMessage { headers: entries.map_err(wrong)?, ..parcel })
    }

    fn notification(&self, id: u64, stored: &Bytes) -> Result<Option<OutgoingMessage>, PushFailure> {
        let now_ms = self.clock.now_ms();
        let terms = self.subscription.terms();
        let notification_frame::ParsedNotification { description, body, .. } =
            notification_frame::ParsedNotification::parse(stored);
        if is_gap(&description) {
            let gap: Value = serde_json::from_slice(&body).unwrap_or_default();
            let reason = gap["reason"].as_str().unwrap_or_default();
            self.subscription.lose(gap["missed"].as_u64().unwrap_or(1), reason, now_ms);
            return Ok(None);
        }
        if terms.meaning.is_expired(now_ms) {
            return Ok(None);
        }
        let body = str::from_utf8(&body).ok();
        let Some(data) = body.and_then(|body| Data::read(&format!("[{body}]"), terms.told_in.reference())) else {
            if self.unusable.fetch_max(id, Ordering::Relaxed) < id {
                self.subscription.lose(1, "a plugin returned something that is not an entity", now_ms);
            }
            return Ok(None);
        };
        let accept = terms.meaning.endpoint.accept;
        let mut notification = Object::default();
        let name = format!("urn:ngsi-ld:Notification:{}-{}", self.subscription.row, message_id(id));
        notification.push_text("id", &name);
        notification.push_text("type", "Notification");
        notification.push_text("subscriptionId", &self.subscription.id);
        notification.push_text("notifiedAt", &timestamps::format_ms(now_ms));
        notification.push("data", &data.written(accept));
        let mut headers = Vec::new();
        let said =
            |name: &str| terms.meaning.endpoint.receiver_info.iter().any(|(known, _)| known.eq_ignore_ascii_case(name));
        if accept != Accept::JsonLd && !said("link") {
            headers.push(("Link".into(), link(&data.context)));
        }
        let tenant = tenants::named(&self.subscription.topic.tenant);
        if let Some(tenant) = tenant {
            headers.push((tenants::HEADER.into(), tenant.to_owned()));
        }
        let is_set = |name: &str| {
            name.eq_ignore_ascii_case("content-type") || tenant.is_some() && name.eq_ignore_ascii_case(tenants::HEADER)
        };
        let more = terms.meaning.endpoint.receiver_info.iter().filter(|(name, _)| !is_set(name));
        headers.extend(more.map(|(name, value)| (name.to_string().into(), value.to_string())));
        Ok(Some(OutgoingMessage { headers, media_type: accept.media_type(), body: notification.finish().into() }))
    }
}

impl PushNotifier for SubscriptionNotifier {
    fn options(&self) -> Option<transport::DeliveryOptions> {
        let terms = self.subscription.terms();
        let mut way = self.way.lock().unwrap_or_else(PoisonError::into_inner);
        // The queue of an expired subscription is still drained, without sending anything.
        if !terms.meaning.is_active && !terms.meaning.is_expired(self.clock.now_ms()) {
            *way = None;
            return None;
        }
        match &*way {
            Some((of, way)) if Arc::ptr_eq(of, &terms) => Some(way.clone()),
            _ => Some(way.insert((terms.clone(), self.way(&terms.meaning.endpoint))).1.clone()),
        }
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        self.subscription.changed.notified().boxed()
    }

    fn render<'a>(&'a self, id: u64, stored: &'a Bytes) -> BoxFuture<'a, Result<Option<OutgoingMessage>, PushFailure>> {
        async move {
            let Some(parcel) = self.notification(id, stored)? else { return Ok(None) };
            let route = self.routes.get(&self.subscription.topic.tenant, self.subscription.row);
            match route.as_ref().and_then(|route| route.metadata.as_ref()) {
                None => Ok(Some(parcel)),
                Some(metadata) => self.described(parcel, metadata).await.map(Some),
            }
        }
        .boxed()
    }

    fn record_attempt(&self, outcome: &Result<(), PushFailure>) {
        self.subscription.status().note(outcome.is_ok(), self.clock.now_ms());
    }

    fn status_statement(&self) -> Option<Statement> {
        Some(self.subscription.status_row())
    }
}

/// Whether this is a gap message, which reports dropped messages: `/TENANT/gap/CONSUMER`.
fn is_gap(description: &[u8]) -> bool {
    description.split(|byte| *byte == b'/').nth(2) == Some(b"gap")
}

/// The entities of a notification.
struct Data {
    entities: Vec<String>,
    /// The URL of the entities' context.
    context: String,
}

impl Data {
    /// Parses an array of entities and removes `@context` from each. Returns `None` unless all elements are objects.
    fn read(array: &str, context: &str) -> Option<Self> {
        let mut data = Self { entities: Vec::new(), context: context.to_owned() };
        serde_json::from_str::<serde::de::IgnoredAny>(array).ok()?;
        let limits = JsonLimits { fields: usize::MAX, ..JsonLimits::default() };
        let read = for_each_element(array, |raw| {
            let mut entity = Object::default();
            for member in &JsonFields::from_validated(raw, &limits)? {
                if member.name == CONTEXT {
                    data.context = string(member.raw, CONTEXT)?.into_owned();
                } else {
                    entity.push(&member.name, member.raw);
                }
            }
            data.entities.push(entity.finish());
            Ok(())
        });
        read.is_ok().then_some(data)
    }

    fn written(&self, accept: Accept) -> String {
        match accept {
            Accept::Json => format!("[{}]", self.entities.join(",")),
            Accept::JsonLd => {
                let with_context = |entity: &String| with_context(entity, &self.context);
                format!("[{}]", self.entities.iter().map(with_context).collect::<Vec<_>>().join(","))
            }
            Accept::GeoJson => {
                let features: Vec<_> = self.entities.iter().map(|entity| feature(entity, "location")).collect();
                format!("{{\"type\":\"FeatureCollection\",\"features\":[{}]}}", features.join(","))
            }
        }
    }
}

/// Appends `@context` to the text of a JSON object.
pub(crate) fn with_context(object: &str, url: &str) -> String {
    let mut context = Vec::new();
    push_string_field(CONTEXT, url, &mut context);
    let context = String::from_utf8(context).expect("invariant: the input was UTF-8");
    let comma = if object.len() > 2 { "," } else { "" };
    format!("{}{comma}{context}}}", &object[..object.len() - 1])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn the_context_stands_where_the_media_type_wants_it() {
        let data = Data::read(r#"[{"id":"urn:a:1","@context":"http://c"},{"id":"urn:a:2"}]"#, "http://d").unwrap();
        assert_eq!(
            (&*data.context, &*data.written(Accept::Json)),
            ("http://c", r#"[{"id":"urn:a:1"},{"id":"urn:a:2"}]"#)
        );
        assert_eq!(
            data.written(Accept::JsonLd),
            r#"[{"id":"urn:a:1","@context":"http://c"},{"id":"urn:a:2","@context":"http://c"}]"#
        );
        assert!(["[1]", "[{]", "[{},x]"].into_iter().all(|text| Data::read(text, "").is_none()));
    }

    #[test]
    fn a_feature_lies_where_the_entity_does() {
        let place = r#"{"type":"GeoProperty","value":{"type":"Point","coordinates":[1.0,2.0]}}"#;
        assert_eq!(
            feature(&format!(r#"{{"id":"urn:a:1","type":"A","location":{place}}}"#), "location"),
            format!(
                r#"{{"id":"urn:a:1","type":"Feature","geometry":{{"type":"Point","coordinates":[1.0,2.0]}},"properties":{{"type":"A","location":{place}}}}}"#
            )
        );
        assert!(feature(r#"{"id":"urn:a:1"}"#, "location").contains("\"geometry\":null"));
    }
}
