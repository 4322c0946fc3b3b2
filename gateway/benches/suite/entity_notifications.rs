//! Throughput of NGSI-LD entity updates that are pushed to an MQTT broker. It is compared with measurements delivered
//! over Notifications 2.0, and measured with many non-matching subscriptions and with an endpoint that never responds.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, post};
use crate::inbox::Inbox;
use crate::load::Load;
use crate::mqtt_sink::MqttSink;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, now};
use crate::scenario::Scenario;
use crate::stats::{median, percentile};
use crate::websocket_consumer::BackgroundConsumer;

const SUBSCRIPTIONS: [usize; 3] = [1, 100, 5_000];
const ENDPOINTS: usize = 100;
const ENTITY_COUNT: usize = 100;
const IN_FLIGHT: usize = 64;
/// The update rate when each update goes to all endpoints.
const FAN_OUT_UPDATES_PER_SECOND: f64 = 20.0;
const TIMEOUT: Duration = Duration::from_secs(60);
const JSON: &str = "Content-Type: application/json\r\n";
const ALLOW_LOOPBACK: (&str, &str) = ("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1");

/// A gateway, the requests sent to it, and the receiver of its notifications.
struct Fixture {
    gateway: Gateway,
    requests: Arc<[RequestTemplate]>,
    inbox: Inbox,
    rates: Vec<f64>,
    p99: Vec<f64>,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let sent = Arc::new(SendTimes::new());
    log_progress("entities: setting up");
    let measurements = Gateway::start(&dir.path().join("measurements"))?;
    let scenario = Scenario::set_up(measurements.http, 1, None)?;
    let consumer = BackgroundConsumer::connect(measurements.http, &scenario.token, sent.clone())?;
    let requests = [RequestTemplate::single(&scenario.devices[0], TYPES[0], &now(), "PERSISTENT")].into();
    let mut measurements =
        Fixture { gateway: measurements, requests, inbox: consumer.inbox.clone(), rates: Vec::new(), p99: Vec::new() };
    let mut fixtures = Vec::new();
    for count in SUBSCRIPTIONS {
        let (gateway, requests) = start_with_entities(&dir.path().join(count.to_string()), ENTITY_COUNT)?;
        let sink = MqttSink::start(&sent, false)?;
        let mut client = HttpClient::connect(gateway.http)?;
        for number in 1..count {
            // Half of the subscriptions are for another type, and half for another entity.
            let other = if number % 2 == 0 {
                json!({"type": "Car"})
            } else {
                json!({"type": "Room", "id": entity_id(ENTITY_COUNT + number)})
            };
            subscribe(&mut client, &other, &sink)?;
        }
        subscribe(&mut client, &json!({"type": "Room", "idPattern": "Room:"}), &sink)?;
        fixtures.push(Fixture { gateway, requests, inbox: sink.inbox, rates: Vec::new(), p99: Vec::new() });
    }
    for _ in 0..plan.rounds {
        measurements.round(plan, &sent)?;
        fixtures.iter_mut().try_for_each(|fixture| fixture.round(plan, &sent))?;
    }
    for (at, (count, fixture)) in SUBSCRIPTIONS.into_iter().zip(&fixtures).enumerate() {
        let (baseline, name, min_ratio) = if at == 0 {
            (&measurements, "measurements to WebSocket", 0.5)
        } else {
            (&fixtures[0], "1 subscription", 0.8)
        };
        let ratios: Vec<_> =
            fixture.rates.iter().zip(&baseline.rates).map(|(rate, baseline)| rate / baseline).collect();
        let (rate, p99) = (median(fixture.rates.clone()), median(fixture.p99.clone()));
        report.add(Row {
            name: format!("entity updates to MQTT, {count} subscription{}", if count == 1 { "" } else { "s" }),
            measured: format!("{rate:.0}/s, p99 {p99:.1} ms"),
            baseline: format!("{name} {:.0}/s", median(baseline.rates.clone())),
            target: Some(Target::at_least(median(ratios.clone()), min_ratio)),
            ratios,
        });
    }
    drop((measurements, fixtures, consumer));
    measure_silent_endpoint(plan, dir.path(), &sent, report)
}

impl Fixture {
    /// Sends requests for one round, and waits until all notifications have arrived.
    fn round(&mut self, plan: &Plan, sent: &Arc<SendTimes>) -> Result<()> {
        sent.clear();
        let began = Instant::now();
        let count = load(&self.gateway, &self.requests, sent, plan.round_duration, None)?;
        self.inbox.wait(count, TIMEOUT)?;
        self.rates.push(count as f64 / began.elapsed().as_secs_f64());
        self.p99.push(percentile(self.inbox.take(count)?.delays, 0.99));
        Ok(())
    }
}

/// Compares the latency at many endpoints with and without one endpoint that never responds.
fn measure_silent_endpoint(plan: &Plan, dir: &Path, sent: &Arc<SendTimes>, report: &mut Report) -> Result<()> {
    let mut all = Vec::new();
    for is_silent in [false, true] {
        // Use one room. With several, each would get the same value as in the previous round, which is not a change.
        let (gateway, requests) = start_with_entities(&dir.join(format!("silent-{is_silent}")), 1)?;
        let mut client = HttpClient::connect(gateway.http)?;
        let mut sinks = Vec::new();
        for number in 0..ENDPOINTS {
            let sink = MqttSink::start(sent, is_silent && number == 0)?;
            subscribe(&mut client, &json!({"type": "Room"}), &sink)?;
            sinks.push(sink);
        }
        all.push((gateway, requests, sinks.split_off(1), Vec::new()));
    }
    for _ in 0..plan.rounds {
        for (gateway, requests, sinks, p99) in &mut all {
            sent.clear();
            let count = load(gateway, requests, sent, plan.round_duration, Some(FAN_OUT_UPDATES_PER_SECOND))?;
            let mut delays = Vec::new();
            for sink in sinks {
                sink.inbox.wait(count, TIMEOUT)?;
                delays.append(&mut sink.inbox.take(count)?.delays);
            }
            p99.push(percentile(delays, 0.99));
        }
    }
    let [without, with] = [0, 1].map(|at| all[at].3.clone());
    let ratios: Vec<_> = with.iter().zip(&without).map(|(with, without)| with / without).collect();
    report.add(Row {
        name: format!("p99 at {} endpoints while another does not respond", ENDPOINTS - 1),
        measured: format!("{:.1} ms", median(with)),
        baseline: format!("all responding {:.1} ms", median(without)),
        target: Some(Target::at_most(median(ratios.clone()), 1.2, "")),
        ratios,
    });
    Ok(())
}

fn load(
    gateway: &Gateway,
    requests: &Arc<[RequestTemplate]>,
    sent: &Arc<SendTimes>,
    duration: Duration,
    per_second: Option<f64>,
) -> Result<u64> {
    let load = Load {
        to: gateway.http,
        requests,
        sent,
        in_flight: IN_FLIGHT,
        max_messages: MAX_SEQUENCE_NUMBERS,
        per_second,
        duration,
    };
    Ok(load.run().context("updating")?.created)
}

fn entity_id(number: usize) -> String {
    format!("urn:ngsi-ld:Room:{number}")
}

/// Starts a gateway with `count` room entities, and returns it with an update request for each room.
fn start_with_entities(data: &Path, count: usize) -> Result<(Gateway, Arc<[RequestTemplate]>)> {
    let gateway = Gateway::start_with(data, &[ALLOW_LOOPBACK])?;
    let mut client = HttpClient::connect(gateway.http)?;
    let mut requests = Vec::new();
    for number in 0..count {
        create(&mut client, "entities", &json!({"id": entity_id(number), "type": "Room"}))?;
        let body = concat!(
            r##"{"temperature":{"type":"Property","value":21.5,"unitCode":"#0000000","##,
            r#""observedAt":"2026-12-01T10:00:00Z"},"pressure":{"type":"Property","value":1013.25,"unitCode":"A97"}}"#,
        );
        let path = format!("/ngsi-ld/v1/entities/{}/attrs", entity_id(number));
        requests.push(RequestTemplate::new(post(USER, &path, JSON, body).into_bytes()));
    }
    Ok((gateway, requests.into()))
}

fn subscribe(client: &mut HttpClient, entities: &Value, sink: &MqttSink) -> Result<()> {
    let endpoint =
        json!({"uri": format!("mqtt://{}/rooms", sink.addr), "notifierInfo": [{"key": "MQTT-QoS", "value": "1"}]});
    let subscription = json!({"type": "Subscription", "entities": [entities], "notification": {"endpoint": endpoint}});
    create(client, "subscriptions", &subscription)
}

fn create(client: &mut HttpClient, path: &str, body: &Value) -> Result<()> {
    let response = client.exchange(post(USER, &format!("/ngsi-ld/v1/{path}"), JSON, &body.to_string()).as_bytes())?;
    let parsed = ParsedResponse::parse(&response)?.context("incomplete response")?;
    ensure!(parsed.status == 201, "{path}: {}", String::from_utf8_lossy(&response));
    Ok(())
}
