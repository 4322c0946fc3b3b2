//! Throughput of NGSI-LD entity updates that are pushed to an MQTT broker. It is compared with measurements delivered
//! over Notifications 2.0, and measured with many non-matching subscriptions and with an endpoint that never responds.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::Plan;
use crate::consumer::Consumer;
use crate::gateway::{Gateway, USER};
use crate::http::{Answer, Client, post};
use crate::inbox::Inbox;
use crate::load::Load;
use crate::measurement::{MOST, Request, SendTimes, TYPES, now};
use crate::report::{Report, Row, Target, note};
use crate::scene::Scene;
use crate::sink::Sink;
use crate::stats::{median, percentile};

const SUBSCRIPTIONS: [usize; 3] = [1, 100, 5_000];
const ENDPOINTS: usize = 100;
const ROOMS: usize = 100;
const IN_FLIGHT: usize = 64;
/// The update rate when each update goes to all endpoints.
const PER_SECOND: f64 = 20.0;
const PATIENCE: Duration = Duration::from_secs(60);
const JSON: &str = "Content-Type: application/json\r\n";
const ALLOWED: (&str, &str) = ("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1");

/// A gateway, the requests sent to it, and the receiver of its notifications.
struct Place {
    gateway: Gateway,
    requests: Arc<[Request]>,
    inbox: Inbox,
    rates: Vec<f64>,
    p99: Vec<f64>,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let sent = Arc::new(SendTimes::new());
    note("entities: setting up");
    let line = Gateway::start(&folder.path().join("line"))?;
    let scene = Scene::set_up(line.http, 1, None)?;
    let consumer = Consumer::connect(line.http, &scene.token, sent.clone())?;
    let requests = [Request::single(&scene.devices[0], TYPES[0], &now(), "PERSISTENT")].into();
    let mut line = Place { gateway: line, requests, inbox: consumer.inbox.clone(), rates: Vec::new(), p99: Vec::new() };
    let mut places = Vec::new();
    for count in SUBSCRIPTIONS {
        let (gateway, requests) = rooms(&folder.path().join(count.to_string()), ROOMS)?;
        let sink = Sink::start(&sent, false)?;
        let mut client = Client::connect(gateway.http)?;
        for number in 1..count {
            // Half of the subscriptions are for another type, and half for another entity.
            let other = if number % 2 == 0 {
                json!({"type": "Car"})
            } else {
                json!({"type": "Room", "id": room(ROOMS + number)})
            };
            subscribe(&mut client, &other, &sink)?;
        }
        subscribe(&mut client, &json!({"type": "Room", "idPattern": "Room:"}), &sink)?;
        places.push(Place { gateway, requests, inbox: sink.inbox, rates: Vec::new(), p99: Vec::new() });
    }
    for _ in 0..plan.rounds {
        line.round(plan, &sent)?;
        places.iter_mut().try_for_each(|place| place.round(plan, &sent))?;
    }
    for (at, (count, place)) in SUBSCRIPTIONS.into_iter().zip(&places).enumerate() {
        let (beside, name, must) =
            if at == 0 { (&line, "measurements to WebSocket", 0.5) } else { (&places[0], "1 subscription", 0.8) };
        let ratios: Vec<_> = place.rates.iter().zip(&beside.rates).map(|(rate, beside)| rate / beside).collect();
        let (rate, p99) = (median(place.rates.clone()), median(place.p99.clone()));
        report.add(Row {
            figure: format!("entity updates to MQTT, {count} subscriptions"),
            measured: format!("{rate:.0}/s, p99 {p99:.1} ms"),
            beside: format!("{name} {:.0}/s", median(beside.rates.clone())),
            target: Some(Target::at_least(median(ratios.clone()), must, 1.0)),
            ratios,
        });
    }
    drop((line, places, consumer));
    silence(plan, folder.path(), &sent, report)
}

impl Place {
    /// Sends requests for one round, and waits until all notifications have arrived.
    fn round(&mut self, plan: &Plan, sent: &Arc<SendTimes>) -> Result<()> {
        sent.clear();
        let began = Instant::now();
        let count = load(&self.gateway, &self.requests, sent, plan.round, None)?;
        self.inbox.wait(count, PATIENCE)?;
        self.rates.push(count as f64 / began.elapsed().as_secs_f64());
        self.p99.push(percentile(self.inbox.take(count)?.delays, 0.99));
        Ok(())
    }
}

/// Compares the latency at many endpoints with and without one endpoint that never responds.
fn silence(plan: &Plan, folder: &Path, sent: &Arc<SendTimes>, report: &mut Report) -> Result<()> {
    let mut all = Vec::new();
    for is_silent in [false, true] {
        // Use one room. With several, each would get the same value as in the previous round, which is not a change.
        let (gateway, requests) = rooms(&folder.join(format!("silent-{is_silent}")), 1)?;
        let mut client = Client::connect(gateway.http)?;
        let mut sinks = Vec::new();
        for number in 0..ENDPOINTS {
            let sink = Sink::start(sent, is_silent && number == 0)?;
            subscribe(&mut client, &json!({"type": "Room"}), &sink)?;
            sinks.push(sink);
        }
        all.push((gateway, requests, sinks.split_off(1), Vec::new()));
    }
    for _ in 0..plan.rounds {
        for (gateway, requests, sinks, p99) in &mut all {
            sent.clear();
            let count = load(gateway, requests, sent, plan.round, Some(PER_SECOND))?;
            let mut delays = Vec::new();
            for sink in sinks {
                sink.inbox.wait(count, PATIENCE)?;
                delays.append(&mut sink.inbox.take(count)?.delays);
            }
            p99.push(percentile(delays, 0.99));
        }
    }
    let [without, with] = [0, 1].map(|at| all[at].3.clone());
    let ratios: Vec<_> = with.iter().zip(&without).map(|(with, without)| with / without).collect();
    report.add(Row {
        figure: format!("p99 at {} endpoints while another does not respond", ENDPOINTS - 1),
        measured: format!("{:.1} ms", median(with)),
        beside: format!("all responding {:.1} ms", median(without)),
        target: Some(Target::at_most(median(ratios.clone()), 1.2, "")),
        ratios,
    });
    Ok(())
}

fn load(
    gateway: &Gateway,
    requests: &Arc<[Request]>,
    sent: &Arc<SendTimes>,
    time: Duration,
    per_second: Option<f64>,
) -> Result<u64> {
    let load = Load { to: gateway.http, requests, sent, in_flight: IN_FLIGHT, most: MOST, per_second, time };
    Ok(load.run().context("updating")?.created)
}

fn room(number: usize) -> String {
    format!("urn:ngsi-ld:Room:{number}")
}

/// Starts a gateway with `count` room entities, and returns it with an update request for each room.
fn rooms(data: &Path, count: usize) -> Result<(Gateway, Arc<[Request]>)> {
    let gateway = Gateway::start_with(data, &[ALLOWED])?;
    let mut client = Client::connect(gateway.http)?;
    let mut requests = Vec::new();
    for number in 0..count {
        create(&mut client, "entities", &json!({"id": room(number), "type": "Room"}))?;
        let body = r##"{"temperature":{"type":"Property","value":21.5,"unitCode":"#0000000","observedAt":"2026-12-01T10:00:00Z"},"pressure":{"type":"Property","value":1013.25,"unitCode":"A97"}}"##;
        let path = format!("/ngsi-ld/v1/entities/{}/attrs", room(number));
        requests.push(Request::new(post(USER, &path, JSON, body).into_bytes()));
    }
    Ok((gateway, requests.into()))
}

fn subscribe(client: &mut Client, entities: &Value, sink: &Sink) -> Result<()> {
    let endpoint =
        json!({"uri": format!("mqtt://{}/rooms", sink.at), "notifierInfo": [{"key": "MQTT-QoS", "value": "1"}]});
    let subscription = json!({"type": "Subscription", "entities": [entities], "notification": {"endpoint": endpoint}});
    create(client, "subscriptions", &subscription)
}

fn create(client: &mut Client, path: &str, body: &Value) -> Result<()> {
    let answer = client.exchange(post(USER, &format!("/ngsi-ld/v1/{path}"), JSON, &body.to_string()).as_bytes())?;
    let parsed = Answer::parse(&answer)?.context("incomplete response")?;
    ensure!(parsed.status == 201, "{path}: {}", String::from_utf8_lossy(&answer));
    Ok(())
}
