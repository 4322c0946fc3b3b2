//! Builds notifications from the messages in a subscription's topic, and delivers them with the subscription's current
//! settings.
//!
//! Each subscription is a topic with one consumer, so its notifications survive crashes and outages like any other
//! message. A `:` in the name marks these topics. When full, they drop old messages instead of refusing new ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use tidegate_base::clock::Clock;
use tidegate_base::json::{
    InvalidInput, JsonField, JsonFields, JsonLimits, for_each_element, string, write_string_field,
};
use tidegate_base::message::{Action, Message};
use tidegate_base::notification_frame;
use tidegate_base::time::timestamps;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_engine::backlog::message_id;
use tidegate_engine::output::kinds::mqtt::payload::encode_payload;
use tidegate_engine::output::transport::{OutgoingMessage, OutputNotifier};
use tidegate_engine::output::{OutputManager, transport};
use tidegate_engine::routing_table::RoutingTable;
use tidegate_plugin::{PluginFault, PluginInstance, Plugins};
use tidegate_store::Statement;

use super::endpoint::{EndpointAddress, MediaType, NotificationEndpoint, check_header};
use super::payload::{API, CONTEXT_FIELD};
use super::{NgsiSubscription, SubscriptionSettings};
use crate::entity_model::geojson::to_feature;
use crate::entity_model::render::ObjectBuilder;
use crate::{NgsiApp, tenants};

/// Maximum number of attempts for a notification that the endpoint refuses.
const MAX_REFUSALS: u32 = 3;
/// The parameters that follow the URL in a context link.
const LINK_PARAMETERS: &str = "rel=\"http://www.w3.org/ns/json-ld#context\"; type=\"application/ld+json\"";

/// The value of a `Link` header that names a context.
pub(crate) fn context_link(url: &str) -> String {
    format!("<{url}>; {LINK_PARAMETERS}")
}

/// Notifies the endpoint of one subscription.
pub(crate) struct SubscriptionNotifier {
    subscription: Arc<NgsiSubscription>,
    outputs: OutputManager,
    clock: Clock,
    routes: Arc<RoutingTable>,
    plugins: Plugins,
    /// The cached delivery settings, and the subscription settings they were built from.
    delivery: Mutex<Option<(Arc<SubscriptionSettings>, transport::DeliveryOptions)>>,
    /// The id of the newest message that was not an entity. Such a message is read again on each retry of an earlier
    /// one, but must count as lost only once.
    last_invalid_id: AtomicU64,
}

impl SubscriptionNotifier {
    pub(crate) fn new(app: &NgsiApp, subscription: Arc<NgsiSubscription>) -> Self {
        Self {
            subscription,
            outputs: app.outputs.clone(),
            clock: app.clock.clone(),
            routes: app.routes.clone(),
            plugins: app.plugins.clone(),
            delivery: Mutex::default(),
            last_invalid_id: AtomicU64::new(0),
        }
    }

    fn build_delivery(&self, endpoint: &NotificationEndpoint) -> transport::DeliveryOptions {
        let transport = match &endpoint.address {
            EndpointAddress::Http(uri) => self.outputs.http_transport(uri.clone(), endpoint.timeout),
            EndpointAddress::Mqtt(broker) => self.outputs.mqtt_transport(broker.clone()),
        };
        transport::DeliveryOptions {
            cooldown: endpoint.cooldown,
            on_refusal: transport::RefusalPolicy::DropAfter(MAX_REFUSALS),
            ..transport::DeliveryOptions::new(transport::Transport::Single(transport), endpoint.remote_endpoint())
        }
    }

    /// Replaces the headers of a notification with those that the metadata plugin returns. The body is unchanged.
    async fn apply_metadata_plugin(
        &self,
        outgoing: OutgoingMessage,
        metadata: &PluginInstance,
    ) -> Result<OutgoingMessage, ClientFailure> {
        let body = encode_payload(&outgoing, std::iter::empty()).into();
        let plugin_input = Arc::new(Message {
            tenant: self.subscription.topic.tenant.clone(),
            api: API,
            action: Action::Update,
            source: (&*self.subscription.id).into(),
            kind: None,
            time: "".into(),
            body,
            record: None,
        });
        let to_failure = |fault: &PluginFault| {
            let is_permanent = fault.is_from_call();
            let kind = if is_permanent { ClientFailureKind::Refused } else { ClientFailureKind::Unavailable };
            ClientFailure::new(kind, format!("tidegate.metadata: {fault}")).with_message_specific(is_permanent)
        };
        let entries = self.plugins.call_metadata(metadata, plugin_input).await.map_err(|fault| to_failure(&fault))?;
        let entries = JsonFields::parse(&entries, &JsonLimits::default()).and_then(|entries| {
            let entries = entries.iter().filter(|entry| !entry.name.eq_ignore_ascii_case("content-type"));
            let parse_entry = |parse_entry: &JsonField<'_>| {
                let value = string(parse_entry.raw, &parse_entry.name)?.into_owned();
                let is_tenant_header = parse_entry.name.eq_ignore_ascii_case(tenants::TENANT_HEADER);
                // Drop the invalid header rather than fail the notification.
                if let Err(reason) = check_header(&parse_entry.name, &value)
                    && !is_tenant_header
                {
                    tracing::warn!(subscription = %self.subscription.id, "tidegate.metadata {reason}; header omitted");
                    return Ok(None);
                }
                Ok(Some((parse_entry.name.to_string().into(), value)))
            };
            entries.filter_map(|entry| parse_entry(entry).transpose()).collect::<Result<_, InvalidInput>>()
        });
        let invalid = |error: InvalidInput| ClientFailure::message_refused(format!("tidegate.metadata: {error}"));
        Ok(OutgoingMessage { headers: entries.map_err(invalid)?, ..outgoing })
    }

    fn build_notification(&self, id: u64, stored: &Bytes) -> Result<Option<OutgoingMessage>, ClientFailure> {
        let now_ms = self.clock.now_ms();
        let settings = self.subscription.settings();
        let notification_frame::ParsedNotification { description, body, .. } =
            notification_frame::ParsedNotification::parse(stored);
        if is_gap(&description) {
            let gap: Value = serde_json::from_slice(&body).unwrap_or_default();
            let reason = gap["reason"].as_str().unwrap_or_default();
            self.subscription.record_loss(gap["missed"].as_u64().unwrap_or(1), reason, now_ms);
            return Ok(None);
        }
        if settings.spec.is_expired(&self.clock) {
            return Ok(None);
        }
        let body = str::from_utf8(&body).ok();
        let Some(data) = body
            .and_then(|body| NotificationData::parse(&format!("[{body}]"), settings.notification_context.reference()))
        else {
            if self.last_invalid_id.fetch_max(id, Ordering::Relaxed) < id {
                self.subscription.record_loss(1, "a plugin returned something that is not an entity", now_ms);
            }
            return Ok(None);
        };
        let accept = settings.spec.endpoint.accept;
        let mut notification = ObjectBuilder::default();
        let name = format!("urn:ngsi-ld:Notification:{}-{}", self.subscription.row_id, message_id(id));
        notification.push_text("id", &name);
        notification.push_text("type", "Notification");
        notification.push_text("subscriptionId", &self.subscription.id);
        notification.push_text("notifiedAt", &timestamps::format_ms(now_ms));
        notification.push("data", &data.render(accept));
        let mut headers = Vec::new();
        let has_header = |name: &str| {
            settings.spec.endpoint.receiver_info.iter().any(|(header_name, _)| header_name.eq_ignore_ascii_case(name))
        };
        if accept != MediaType::JsonLd && !has_header("link") {
            headers.push(("Link".into(), context_link(&data.context)));
        }
        let tenant = tenants::header_value(&self.subscription.topic.tenant);
        if let Some(tenant) = tenant {
            headers.push((tenants::TENANT_HEADER.into(), tenant.to_owned()));
        }
        let is_set = |name: &str| {
            name.eq_ignore_ascii_case("content-type")
                || tenant.is_some() && name.eq_ignore_ascii_case(tenants::TENANT_HEADER)
        };
        let extra_headers = settings.spec.endpoint.receiver_info.iter().filter(|(name, _)| !is_set(name));
        headers.extend(extra_headers.map(|(name, value)| (name.to_string().into(), value.to_string())));
        let (media_type, body) = (accept.media_type().into(), notification.finish().into());
        Ok(Some(OutgoingMessage { headers, media_type, body, ..OutgoingMessage::default() }))
    }
}

impl OutputNotifier for SubscriptionNotifier {
    fn options(&self) -> Option<transport::DeliveryOptions> {
        let settings = self.subscription.settings();
        let mut delivery = self.delivery.lock();
        // The queue of an expired subscription is still drained, without sending anything.
        if !settings.spec.is_active && !settings.spec.is_expired(&self.clock) {
            *delivery = None;
            return None;
        }
        match &*delivery {
            Some((cached_for, delivery)) if Arc::ptr_eq(cached_for, &settings) => Some(delivery.clone()),
            _ => Some(delivery.insert((settings.clone(), self.build_delivery(&settings.spec.endpoint))).1.clone()),
        }
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        self.subscription.changed.notified().boxed()
    }

    fn render<'a>(
        &'a self,
        id: u64,
        stored: &'a Bytes,
    ) -> BoxFuture<'a, Result<Option<OutgoingMessage>, ClientFailure>> {
        async move {
            let Some(outgoing) = self.build_notification(id, stored)? else { return Ok(None) };
            let route = self.routes.get(&self.subscription.topic.tenant, self.subscription.row_id);
            match route.as_ref().and_then(|route| route.metadata.as_ref()) {
                None => Ok(Some(outgoing)),
                Some(metadata) => self.apply_metadata_plugin(outgoing, metadata).await.map(Some),
            }
        }
        .boxed()
    }

    fn record_attempt(&self, outcome: &Result<(), ClientFailure>) {
        self.subscription.status().record_attempt(outcome.is_ok(), self.clock.now_ms());
    }

    fn status_statement(&self) -> Option<Statement> {
        Some(self.subscription.status_statement())
    }
}

/// Whether this is a gap message, which reports dropped messages: `/TENANT/gap/CONSUMER`.
fn is_gap(description: &[u8]) -> bool {
    description.split(|byte| *byte == b'/').nth(2) == Some(b"gap")
}

/// The entities of a notification.
struct NotificationData {
    entities: Vec<String>,
    /// The URL of the entities' context.
    context: String,
}

impl NotificationData {
    /// Parses an array of entities and removes `@context` from each. Returns `None` unless all elements are objects.
    fn parse(array: &str, context: &str) -> Option<Self> {
        let mut data = Self { entities: Vec::new(), context: context.to_owned() };
        serde_json::from_str::<serde::de::IgnoredAny>(array).ok()?;
        let limits = JsonLimits { fields: usize::MAX, ..JsonLimits::default() };
        let parse_result = for_each_element(array, |raw| {
            let mut entity = ObjectBuilder::default();
            for field in &JsonFields::from_validated(raw, &limits)? {
                if field.name == CONTEXT_FIELD {
                    data.context = string(field.raw, CONTEXT_FIELD)?.into_owned();
                } else {
                    entity.push(&field.name, field.raw);
                }
            }
            data.entities.push(entity.finish());
            Ok(())
        });
        parse_result.is_ok().then_some(data)
    }

    fn render(&self, accept: MediaType) -> String {
        match accept {
            MediaType::Json => format!("[{}]", self.entities.join(",")),
            MediaType::JsonLd => {
                let with_context = |entity: &String| with_context(entity, &self.context);
                format!("[{}]", self.entities.iter().map(with_context).collect::<Vec<_>>().join(","))
            }
            MediaType::GeoJson => {
                let features: Vec<_> = self.entities.iter().map(|entity| to_feature(entity, "location")).collect();
                format!("{{\"type\":\"FeatureCollection\",\"features\":[{}]}}", features.join(","))
            }
        }
    }
}

/// Appends `@context` to the text of a JSON object.
pub(crate) fn with_context(object: &str, url: &str) -> String {
    let mut context = Vec::new();
    write_string_field(CONTEXT_FIELD, url, &mut context);
    let context = String::from_utf8(context).expect("invariant: the input was UTF-8");
    let comma = if object.len() > 2 { "," } else { "" };
    format!("{}{comma}{context}}}", &object[..object.len() - 1])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn context_placement_follows_media_type() {
        let data = NotificationData::parse(r#"[{"id":"urn:a:1","@context":"http://c"},{"id":"urn:a:2"}]"#, "http://d")
            .unwrap();
        assert_eq!(
            (&*data.context, &*data.render(MediaType::Json)),
            ("http://c", r#"[{"id":"urn:a:1"},{"id":"urn:a:2"}]"#)
        );
        assert_eq!(
            data.render(MediaType::JsonLd),
            r#"[{"id":"urn:a:1","@context":"http://c"},{"id":"urn:a:2","@context":"http://c"}]"#
        );
        assert!(["[1]", "[{]", "[{},x]"].into_iter().all(|text| NotificationData::parse(text, "").is_none()));
    }

    #[test]
    fn feature_geometry_is_the_entity_location() {
        let location = r#"{"type":"GeoProperty","value":{"type":"Point","coordinates":[1.0,2.0]}}"#;
        assert_eq!(
            to_feature(&format!(r#"{{"id":"urn:a:1","type":"A","location":{location}}}"#), "location"),
            format!(
                r#"{{"id":"urn:a:1","type":"Feature","geometry":{{"type":"Point","coordinates":[1.0,2.0]}},"properties":{{"type":"A","location":{location}}}}}"#
            )
        );
        assert!(to_feature(r#"{"id":"urn:a:1"}"#, "location").contains("\"geometry\":null"));
    }
}
