//! The retained message that says whether a bridge is connected: `1` or `0`, as in Mosquitto.

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::InvalidInput;
use tidegate_client::failure::ClientFailure;
use tidegate_client::mqtt::login_options::WillOptions;
use tidegate_client::mqtt::{MqttClient, RemoteMessage};

use crate::permissions::reserved_topics::{BRIDGE_STATE_PREFIX, check_ordinary_topic};

/// The packet id of the `1`, far above those of the session and of the subscriptions.
pub(super) const NOTIFICATION_PACKET_ID: u16 = u16::MAX;
const MAX_TOPIC_BYTES: usize = 1_024;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct NotificationFields {
    /// A topic on both brokers, without the prefixes, that retains `1` while the bridge is connected and `0` otherwise.
    /// It takes the place of `will`.
    notification_topic: Option<String>,
    /// Whether `notificationTopic` is published only on the gateway. Default: `false`.
    notifications_local_only: Option<bool>,
}

pub(super) struct Notification {
    pub(super) topic: String,
    is_local_only: bool,
}

impl Notification {
    pub(super) fn new(fields: &NotificationFields) -> Result<Option<Self>, InvalidInput> {
        let is_local_only = fields.notifications_local_only.unwrap_or(false);
        let Some(topic) = fields.notification_topic.clone() else {
            let error = InvalidInput::new("notificationsLocalOnly", "only applies with notificationTopic");
            return if is_local_only { Err(error) } else { Ok(None) };
        };
        check_notification_topic(&topic).map_err(|reason| InvalidInput::new("notificationTopic", reason))?;
        Ok(Some(Self { topic, is_local_only }))
    }

    pub(super) fn payload(is_connected: bool) -> &'static str {
        if is_connected { "1" } else { "0" }
    }

    pub(super) fn will(&self) -> Option<WillOptions> {
        let payload = Self::payload(false).to_owned();
        (!self.is_local_only).then(|| WillOptions { topic: self.topic.clone(), payload, qos: 1, retained: true })
    }

    /// Queues the message for the other broker, unless it is local. Returns whether an acknowledgement will follow.
    pub(super) fn send(&self, is_connected: bool, client: &mut MqttClient) -> Result<bool, ClientFailure> {
        if self.is_local_only {
            return Ok(false);
        }
        let limits = client.encoder.limits;
        let qos = limits.max_qos.min(1);
        client.encoder.publish(RemoteMessage {
            topic: self.topic.clone(),
            payload: Self::payload(is_connected).into(),
            qos,
            retain: limits.can_retain,
            // The `1` may still be in flight when the `0` follows.
            packet_id: NOTIFICATION_PACKET_ID - u16::from(!is_connected),
            ..RemoteMessage::default()
        })?;
        Ok(qos > 0)
    }
}

/// Accepts an ordinary topic, or one below `$SYS/broker/connection/`.
///
/// # Errors
/// Says what is wrong with the topic.
pub fn check_notification_topic(topic: &str) -> Result<(), String> {
    if topic.len() > MAX_TOPIC_BYTES {
        return Err(format!("the topic must have at most {MAX_TOPIC_BYTES} bytes"));
    }
    // Without its `$`, a bridge's state is an ordinary topic.
    check_ordinary_topic(if topic.starts_with(BRIDGE_STATE_PREFIX) { &topic[1..] } else { topic })
}
