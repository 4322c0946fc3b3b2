//! `/tidegate/v1/live`: one endless response with a JSON line for each overview, MQTT message, message of a topic, or
//! report of a device's values.
//!
//! The stream polls its sources, and only when the connection asks for more data. So a slow client gets a smaller
//! sample, and nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use hyper::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderName};
use hyper::{HeaderMap, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_broker::{LastMessage, RecentCursor};
use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_engine::backlog::{TopicKey, TopicWatcher};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::{AuthError, Principal};
use tidegate_server::http::caller::{Caller, bearer_token};
use tidegate_server::http::keep_alive::EndlessResponse;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::revocable_body::ChecksOwnAccess;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::http::stream_limits::{StreamLimits, StreamPermit};
use tidegate_server::mqtt::topics::check_filter;
use tokio::time::{Instant, sleep};

use super::device_values::WatchedDevices;
use super::mqtt_topics::{MqttLastMessage, render_message};
use super::topic_messages::RenderedMessage;
use super::{mqtt_topics, topic_messages};
use crate::devices::ValueReport;
use crate::overview::Overview;
use crate::state::ApiState;
use crate::{mqtt, overview};

/// The path of the live stream.
pub const LIVE_PATH: &str = "/tidegate/v1/live";
const LIMITS: StreamLimits = StreamLimits {
    per_user: 8,
    per_tenant: 32,
    total: usize::MAX,
    name: "live streams",
    advice: "Close one, such as a console tab.",
};
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Without messages to poll, the stream wakes up this often to check the login.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const OVERVIEW_INTERVAL: Duration = Duration::from_secs(2);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// A poll's MQTT messages are sampled down to about this size.
const MAX_MQTT_BYTES: usize = 256 << 10;

/// One line of the live stream.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
#[schemars(rename = "LiveLine")]
enum Line<'a> {
    /// The first line. The stream covers everything that happens after it.
    Ready,
    /// Sent after 5 seconds without another line.
    Heartbeat,
    /// The sample omits this many messages.
    Skipped {
        #[schemars(range(min = 1))]
        count: u64,
    },
    /// The overview, as in the response to `GET /tidegate/v1/overview`.
    Overview { overview: Box<Overview> },
    /// The last message of an ordinary MQTT topic.
    Mqtt(MqttLastMessage),
    /// The values that a device has reported together.
    Values(ValueReport),
    /// A new message of the watched queue.
    Message(&'a RenderedMessage),
}

/// A line of the live stream, for a client that reads only the values of devices.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum ValueStreamLine {
    /// The first line.
    Ready,
    /// Reports have arrived too fast.
    Skipped {
        /// How many the stream omits.
        count: u64,
    },
    /// The values that a device has reported together.
    Values(ValueReport),
    /// Any other line, including those of a newer gateway.
    #[serde(other)]
    Other,
}

impl Line<'_> {
    fn render(&self) -> String {
        serde_json::to_string(self).expect("invariant: all variants are objects with string keys") + "\n"
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(LIVE_PATH).get(Access::AnyUser, open, describe_open)]
}

fn describe_open() -> Operation {
    let persistence = json!({"type": "string", "enum": ["persistent", "non-persistent"], "default": "persistent"});
    Operation::new("Operation of the gateway", "Stream the overview, values, MQTT messages or the messages of a queue")
        .description(
            "An endless response with one JSON object per line. At least one of `overview`, `values`, `mqtt` and \
             `topic` is required, and they can be combined. Messages are sampled four times a second: at most 100 or \
             256 KiB from each source, and only the last one of each MQTT topic. The response ends when the gateway \
             stops, or when the login or a required role is no longer valid. A user may have 8 streams, and a tenant \
             32.",
        )
        .parameter(Parameter::flag("overview", "Whether to send the overview, at once and every 2 seconds."))
        .parameter(Parameter::query("mqtt", "A filter for ordinary MQTT topics. It needs `ROLE_TIDEGATE_MQTT_ADMIN`."))
        .parameter(Parameter::query(
            "topic",
            "The name of a queue to watch without becoming a consumer. It needs `ROLE_TIDEGATE_NOTIFICATION_READ` or \
             `ROLE_NOTIFICATION_2_ADMIN`.",
        ))
        .parameter(Parameter::query("persistence", "The persistence of `topic`.").schema(persistence))
        .parameter(Parameter::flag(
            "values",
            "Whether to send the values that devices report, at most about 1,000 reports at a time. It needs \
             `ROLE_INVENTORY_READ` and `ROLE_MEASUREMENT_READ`, unless the caller owns `device`.",
        ))
        .parameter(Parameter::query("device", "Limits `values` to the device with this address."))
        .empty_response(200, "The lines.")
        .content("application/x-ndjson", schema::<Line<'static>>())
        .errors(&[404, 409, 422, 429])
}

async fn open(
    State(app): GatewayExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    let user = &caller.principal;
    reject_unknown_parameters(&query, &["overview", "mqtt", "topic", "persistence", "values", "device"])?;
    let flag = |name: &str| {
        let text = parameter(&query, name).unwrap_or("false");
        text.parse::<bool>().map_err(|_| InvalidInput::new(name, "must be true or false"))
    };
    let wants_overview = flag("overview")?;
    let wants_values = flag("values")?;
    let device = parameter(&query, "device");
    if device.is_some() && !wants_values {
        return Err(InvalidInput::new("device", "needs values=true").into());
    }
    let (filter, topic) = (parameter(&query, "mqtt"), parameter(&query, "topic"));
    if !wants_overview && !wants_values && filter.is_none() && topic.is_none() {
        return Err(ApiError::unprocessable(
            "Select what to stream with overview=true, values=true, mqtt=FILTER or topic=NAME.",
        ));
    }
    authorize(user, filter.is_some(), topic.is_some())?;
    filter.map(check_filter).transpose().map_err(|reason| mqtt_topics::invalid_filter("mqtt", reason))?;
    let persistence = parameter(&query, "persistence").unwrap_or("persistent");
    if !["persistent", "non-persistent"].contains(&persistence) {
        return Err(InvalidInput::new("persistence", "must be persistent or non-persistent").into());
    }
    let topic = topic.map(|name| topic_messages::readable_topic(&app, user, persistence, name)).transpose()?;
    let values = if wants_values { Some(WatchedDevices::open(&app, &caller, device).await?) } else { None };
    let permit = app.state::<ApiState>().live_streams.acquire(user, &LIMITS)?;
    let mut first_lines = Line::Ready.render();
    if wants_overview {
        first_lines += &Line::Overview { overview: overview::render(&app, user).await?.into() }.render();
    }
    let live = LiveStream {
        token: bearer_token(&headers).map(Box::from),
        next_overview: wants_overview.then(|| Instant::now() + OVERVIEW_INTERVAL),
        mqtt: filter.map(|filter| app.broker.recent_cursor(&user.tenant, filter)),
        topic: topic.map(|topic| (topic.clone(), app.topics.watchers().watch(topic))),
        values,
        caller,
        app,
        _permit: permit,
    };
    let later_lines = stream::unfold(live, async |mut live| Some((live.next_lines().await?, live)));
    let lines = stream::iter([first_lines]).chain(later_lines).map(Ok::<_, !>);
    let headers = [
        (CONTENT_TYPE, "application/x-ndjson"),
        (CACHE_CONTROL, "no-store"),
        (CONNECTION, "close"),
        // Otherwise nginx, as a reverse proxy, holds lines back until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    let mut response = (headers, Body::from_stream(lines)).into_response();
    response.extensions_mut().insert(EndlessResponse);
    response.extensions_mut().insert(ChecksOwnAccess);
    Ok(response)
}

/// The overview needs no role, because it contains only the parts that the user may see.
fn authorize(user: &Principal, reads_mqtt: bool, reads_topic: bool) -> Result<(), AuthError> {
    if reads_mqtt {
        user.require(mqtt::ROLE)?;
    }
    if reads_topic { topic_messages::READERS.check(user) } else { Ok(()) }
}

struct LiveStream {
    app: Arc<Gateway>,
    /// The user at the time of the request.
    caller: Caller,
    /// The token of the request, unless it had a password.
    token: Option<Box<[u8]>>,
    next_overview: Option<Instant>,
    mqtt: Option<RecentCursor>,
    topic: Option<(Arc<TopicKey>, TopicWatcher)>,
    values: Option<WatchedDevices>,
    _permit: StreamPermit,
}

impl LiveStream {
    /// Returns the next lines, or `None` to end the response.
    async fn next_lines(&mut self) -> Option<String> {
        let heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        let has_messages = self.mqtt.is_some() || self.topic.is_some() || self.values.is_some();
        let interval = if has_messages { POLL_INTERVAL } else { IDLE_INTERVAL };
        loop {
            self.app.closing.run_until_cancelled(sleep(interval)).await?;
            let user = self.current_user()?;
            let mut lines = self.mqtt_lines() + &self.topic_lines(&user);
            lines += &self.value_lines(&user).await.ok()?;
            if self.next_overview.is_some_and(|due| due <= Instant::now()) {
                self.next_overview = Some(Instant::now() + OVERVIEW_INTERVAL);
                lines += &Line::Overview { overview: overview::render(&self.app, &user).await.ok()?.into() }.render();
            }
            if !lines.is_empty() {
                return Some(lines);
            }
            if heartbeat_at <= Instant::now() {
                return Some(Line::Heartbeat.render());
            }
        }
    }

    /// The user with the current roles, or `None` if the login or a required role is gone.
    fn current_user(&self) -> Option<Principal> {
        let app = &self.app;
        let user = match &self.token {
            Some(token) => app.login_tokens.verify(token, &app.auth, app.clock.now_ms()).ok()?,
            None => app.auth.refresh(&self.caller.principal)?,
        };
        authorize(&user, self.mqtt.is_some(), self.topic.is_some()).ok()?;
        let may_watch = self.topic.as_ref().is_none_or(|(topic, _)| DataOwner::Queue(topic).may_read(app, &user));
        may_watch.then_some(user)
    }

    fn mqtt_lines(&mut self) -> String {
        let Some(cursor) = &mut self.mqtt else { return String::new() };
        let (messages, skipped) = self.app.broker.poll_recent(cursor);
        render_mqtt_poll(messages, skipped)
    }

    async fn value_lines(&self, user: &Principal) -> Result<String, ApiError> {
        let Some(watched) = &self.values else { return Ok(String::new()) };
        let caller = Caller { principal: user.clone(), base_url: self.caller.base_url.clone() };
        let (reports, skipped) = watched.poll(&self.app, &caller).await?;
        let lines = reports.into_iter().map(|report| Line::Values(report).render());
        Ok(skipped_line(skipped).into_iter().chain(lines).collect())
    }

    fn topic_lines(&self, user: &Principal) -> String {
        let watched = self.topic.as_ref().map(|(_, watcher)| watcher.take()).unwrap_or_default();
        let messages = watched.messages.iter().map(|message| RenderedMessage::new(message.id, &message.stored));
        skipped_line(watched.skipped)
            .into_iter()
            .chain(
                messages.filter(|message| message.is_visible_to(user)).map(|message| Line::Message(&message).render()),
            )
            .collect()
    }
}

/// Renders the newest of `messages` that fit into [`MAX_MQTT_BYTES`], and adds the others to `skipped`.
fn render_mqtt_poll(mut messages: Vec<LastMessage>, skipped: u64) -> String {
    let (mut newest_first, mut bytes) = (Vec::new(), 0);
    while bytes < MAX_MQTT_BYTES
        && let Some(message) = messages.pop()
    {
        bytes += newest_first.push_mut(Line::Mqtt(render_message(&message)).render()).len();
    }
    skipped_line(skipped + messages.len() as u64).into_iter().chain(newest_first.into_iter().rev()).collect()
}

fn skipped_line(count: u64) -> Option<String> {
    (count > 0).then(|| Line::Skipped { count }.render())
}

#[cfg(test)]
mod tests {
    use tidegate_server::mqtt::message::ApplicationMessage;

    use super::*;

    #[test]
    fn mqtt_poll_keeps_the_newest_256_kib() {
        let message = |number: usize| {
            let message =
                ApplicationMessage { topic: format!("t{number}"), payload: vec![b'x'; 4_096], ..Default::default() };
            LastMessage { message: Arc::new(message), payload_bytes: 4_096, client_id: None, time_ms: 0 }
        };
        let text = render_mqtt_poll((0..100).map(message).collect(), 5);
        let lines: Vec<_> = text.lines().collect();
        let shown = lines.len() - 1;
        assert!((MAX_MQTT_BYTES..MAX_MQTT_BYTES + 4_400).contains(&text.len()), "{} bytes", text.len());
        assert_eq!(lines[0], format!(r#"{{"type":"skipped","count":{}}}"#, 105 - shown));
        assert!(lines[shown].contains(r#""topic":"t99""#));
    }
}
