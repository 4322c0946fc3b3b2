//! A reading that an input has acknowledged is in exactly one measurement, and in exactly one aggregate of the
//! processor `window`. Any other reading is in one of each, or in neither.
//!
//! The readings of one window are distinct powers of two, so the sum of an aggregate identifies its readings.
//!
//! The filter `sampling` passes exactly every other stored reading, because its state is committed with them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::AFTER_CUT;
use crate::harness::MqttClient;
use crate::storage::power_cut::client::{Client, publish, send_ok, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const TOPIC: &str = "Windows";
const SAMPLED_TOPIC: &str = "Sampled";
const MEASUREMENT_TYPE: &str = "reading";
const MQTT_TOPIC: &str = "readings/hall";
const WEBHOOK_SECRET: &str = "the-secret-of-the-webhook";
/// The time of round 0, in Unix seconds. It is the start of a window.
const START_SECONDS: i64 = 1_700_000_040;
const WINDOW_SECONDS: u64 = 60;
const ROUNDS_PER_WINDOW: u64 = 4;

/// Each transport has its own input and its own device, which the input creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Transport {
    Mqtt,
    Webhook,
}

impl Transport {
    const ALL: [Self; 2] = [Self::Mqtt, Self::Webhook];

    /// The name of the input, and the external id of its device.
    fn name(self) -> &'static str {
        match self {
            Self::Mqtt => "by-mqtt",
            Self::Webhook => "by-webhook",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Reading {
    transport: Transport,
    round: u64,
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    for transport in Transport::ALL {
        let mut input = match transport {
            Transport::Mqtt => json!({"topic": MQTT_TOPIC}),
            Transport::Webhook => json!({"webhook": {"secret": WEBHOOK_SECRET}}),
        };
        let settings = json!({"device": transport.name(), "type": MEASUREMENT_TYPE, "time": "/time"});
        input["decoder"] = json!({"plugin": "json", "settings": settings});
        client.put(&format!("/tidegate/v1/inputs/{}", transport.name()), &input).await?;
    }
    // The long grace period keeps windows open, so that most cuts find readings in the processor's state.
    let settings = json!({"seconds": WINDOW_SECONDS, "graceSeconds": 3600});
    let token = subscribe(client, TOPIC, json!({"transforms": [{"plugin": "window", "settings": settings}]})).await?;
    let every_other = json!({"filters": [{"plugin": "sampling", "settings": {"every": 2}}]});
    Ok(json!({"token": token, "sampledToken": subscribe(client, SAMPLED_TOPIC, every_other).await?}))
}

/// Subscribes to the readings with these plugins, and returns the token of a consumer that is away.
async fn subscribe(client: &Client<'_>, topic: &str, plugins: Value) -> Result<String> {
    let subscription = json!({
        "context": "tenant",
        "subscription": topic,
        "subscriptionFilter": {"apis": ["measurements"], "typeFilter": MEASUREMENT_TYPE},
        "tidegate": plugins,
    });
    client.post("/notification2/subscriptions", &subscription).await?;
    let request = json!({"subscription": topic, "subscriber": "away"});
    let token = string_field(&client.post("/notification2/token", &request).await?, "token")?;
    client.consumer(&token).await?.close().await;
    Ok(token)
}

/// Sends the reading of this round over both transports, and calls `acknowledged` for each acknowledgement.
async fn send(client: &Client<'_>, mqtt: &mut MqttClient, round: u64, acknowledged: impl Fn(Reading)) -> Result<()> {
    let time = Timestamp::from_second(START_SECONDS + i64::try_from(round * WINDOW_SECONDS / ROUNDS_PER_WINDOW)?)?;
    let payload =
        json!({"time": time.to_string(), "reading": {"round": round, "bit": 1 << (round % ROUNDS_PER_WINDOW)}});
    let over_mqtt = async {
        publish(mqtt, MQTT_TOPIC, payload.to_string()).await?;
        acknowledged(Reading { transport: Transport::Mqtt, round });
        anyhow::Ok(())
    };
    let over_webhook = async {
        let path = format!("/tidegate/v1/webhooks/edge/{}", Transport::Webhook.name());
        send_ok(client.gateway.post(&path, &payload).bearer(WEBHOOK_SECRET)).await?;
        acknowledged(Reading { transport: Transport::Webhook, round });
        anyhow::Ok(())
    };
    tokio::try_join!(over_mqtt, over_webhook).map(drop)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut mqtt = load.client.mqtt("thermometer", &load.client.password).await?;
    for round in load.rounds.clone() {
        send(&load.client, &mut mqtt, round, |reading| load.confirm(reading)).await?;
    }
    Ok(())
}

fn number(measurement: &Value, series: &str, field: &str) -> Result<f64> {
    measurement["reading"][series][field].as_f64().with_context(|| format!("no {series}.{field} in {measurement}"))
}

/// The rounds whose readings are in an aggregate. Fails if it has a reading more than once.
fn rounds_in(aggregate: &Value) -> Result<Vec<u64>> {
    let count = number(aggregate, "bit", "count")?;
    let sum = (number(aggregate, "bit", "value")? * count).round() as u64;
    let start = string_field(aggregate, "time")?.parse::<Timestamp>()?.as_second();
    let first_round = u64::try_from(start - START_SECONDS)? / WINDOW_SECONDS * ROUNDS_PER_WINDOW;
    let bits = (0..ROUNDS_PER_WINDOW).filter(|bit| sum >> bit & 1 == 1);
    let rounds: Vec<_> = bits.map(|bit| first_round + bit).collect();
    // Adding a power of two twice causes a carry, which leaves fewer bits than readings.
    ensure!(rounds.len() as f64 == count, "a reading is counted twice in {aggregate}");
    Ok(rounds)
}

/// Receives aggregates until both devices have one with [`AFTER_CUT`], and returns each with its rounds.
async fn receive_aggregates(client: &Client<'_>, token: &str) -> Result<Vec<(Value, Vec<u64>)>> {
    let mut consumer = client.consumer(token).await?;
    let (mut aggregates, mut finished) = (Vec::new(), 0);
    while finished < Transport::ALL.len() {
        let aggregate = consumer.next().await.json();
        let rounds = rounds_in(&aggregate)?;
        finished += usize::from(rounds.contains(&AFTER_CUT));
        aggregates.push((aggregate, rounds));
    }
    consumer.close().await;
    Ok(aggregates)
}

/// Checks that each device's first, third, … measurement was forwarded. One of those is from after the cut.
async fn check_sampling(client: &Client<'_>, token: &str, measurements: &[Value]) -> Result<()> {
    let add_round = |rounds: &mut BTreeMap<String, Vec<u64>>, measurement: &Value| {
        let round = number(measurement, "round", "value")? as u64;
        rounds.entry(string_field(&measurement["source"], "id")?).or_default().push(round);
        anyhow::Ok(round)
    };
    let mut expected = BTreeMap::new();
    for measurement in measurements {
        add_round(&mut expected, measurement)?;
    }
    for rounds in expected.values_mut() {
        rounds.sort_unstable();
        *rounds = rounds.iter().copied().step_by(2).collect();
    }
    let mut consumer = client.consumer(token).await?;
    let mut forwarded = BTreeMap::new();
    let mut finished = 0;
    while finished < Transport::ALL.len() {
        finished += usize::from(add_round(&mut forwarded, &consumer.next().await.json())? >= AFTER_CUT);
    }
    consumer.close().await;
    ensure!(forwarded == expected, "`sampling` has passed {forwarded:?} instead of {expected:?}");
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let client = check.client;
    // The first reading closes the window that was open at the cut. Its own aggregate, which the second reading
    // triggers, marks the end of the backlog.
    let mut mqtt = client.mqtt("thermometer", &client.password).await?;
    for round in [AFTER_CUT, AFTER_CUT + ROUNDS_PER_WINDOW] {
        send(client, &mut mqtt, round, drop).await?;
    }
    let aggregates = receive_aggregates(client, &string_field(check.setup, "token")?).await?;

    let mut transports = BTreeMap::new();
    for transport in Transport::ALL {
        let identity = client.get(&format!("/identity/externalIds/c8y_Serial/{}", transport.name())).await?;
        transports.insert(string_field(&identity["managedObject"], "id")?, transport);
    }
    let insert_once = |readings: &mut BTreeSet<Reading>, object: &Value, round: u64| {
        let transport = transports.get(&string_field(&object["source"], "id")?);
        let reading = Reading { transport: *transport.with_context(|| format!("unknown device in {object}"))?, round };
        ensure!(round >= AFTER_CUT || readings.insert(reading), "{reading:?} occurs a second time in {object}");
        Ok(())
    };
    let (mut measured, mut aggregated) = (BTreeSet::new(), BTreeSet::new());
    let path = format!("/measurement/measurements?type={MEASUREMENT_TYPE}&pageSize=2000");
    let measurements = client.list(&path, "/measurements").await?;
    check_sampling(client, &string_field(check.setup, "sampledToken")?, &measurements).await?;
    for measurement in &measurements {
        insert_once(&mut measured, measurement, number(measurement, "round", "value")? as u64)?;
    }
    for (aggregate, rounds) in &aggregates {
        rounds.iter().try_for_each(|round| insert_once(&mut aggregated, aggregate, *round))?;
    }

    for reading in check.confirmations::<Reading>() {
        check.expect(&reading, measured.contains(&reading.fact) && aggregated.contains(&reading.fact));
    }
    ensure!(
        measured == aggregated,
        "only in a measurement: {:?}; only in an aggregate: {:?}",
        &measured - &aggregated,
        &aggregated - &measured
    );
    Ok(())
}

/// The control proves that the check detects a loss. This test proves that it detects a reading that is counted twice.
#[test]
fn an_aggregate_identifies_its_readings() {
    let time = Timestamp::from_second(START_SECONDS + WINDOW_SECONDS as i64).unwrap().to_string();
    // Each of the four readings of the second window is added zero, one or two times.
    for combination in 1..81_u64 {
        let times = |bit: u64| combination / 3_u64.pow(bit as u32) % 3;
        let count: u64 = (0..4).map(times).sum();
        let sum: u64 = (0..4).map(|bit| times(bit) << bit).sum();
        let aggregate = json!({"time": time, "reading": {"bit": {"value": sum as f64 / count as f64, "count": count}}});
        let rounds: Vec<_> = (0..4).filter(|bit| times(*bit) > 0).map(|bit| 4 + bit).collect();
        let has_duplicate = (0..4).any(|bit| times(bit) > 1);
        assert_eq!(rounds_in(&aggregate).ok(), (!has_duplicate).then_some(rounds), "{aggregate}");
    }
}
