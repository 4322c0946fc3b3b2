//! Rules decide each transition exactly once, run their overdue timers, and send nothing after its deadline.
//!
//! One rule changes its state with each reading of a sensor, and records that as an event. Another switches a lamp on
//! when it reports motion, and off after a delay. The lamps' MQTT session stays offline until the check. By then, only
//! the commands that switch off are within their deadline.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::decoding::wait_until_decoded;
use super::{AFTER_CUT, numbers_of};
use crate::harness::eventually;
use crate::storage::power_cut::client::{Client, SESSION_SECONDS, publish, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

/// The name of the input and of the publishing client, and the type of the measurements.
const NAME: &str = "hallway";
const SENSOR_TOPIC: &str = "hallway/hallway-sensor";
const LAMPS_CLIENT: &str = "lamps";
const ROUNDS_PER_LAMP: u64 = 4;

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    Reading(u64),
    /// Reported by the lamp with this number.
    Motion(u64),
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    let command = json!({"topic": "lamps/{device}", "on": "ON", "off": "OFF", "devices": ["lamp*"]});
    let settings = json!({"device": "{1}", "type": NAME, "commands": {"relay": command, "buzzer": command}});
    // `maxLate` covers a reading that is decoded after the cut, which can be minutes after the recording.
    let site = json!({
        "inputs": {NAME: {"topic": "hallway/+", "decoder": {"plugin": "json", "settings": settings}}},
        "rules": {
            "parity": {
                "values": {"n": "hallway-sensor/count"}, "when": "n % 2 == 0", "maxLate": "1h",
                "then": [{"event": "{n}"}], "else": [{"event": "{n}"}],
            },
            "off-delay": {
                "values": {"motion": "*/motion"}, "on": "motion", "maxLate": "1h",
                "then": [
                    {"set": "*/relay", "to": true, "timeout": "1s"},
                    // Nothing replaces these two, so only their deadline removes them from the session's queue.
                    {"set": "*/buzzer", "to": true, "timeout": "100ms"},
                    {"publish": "lamps/{device}", "payload": "MOTION", "timeout": "100ms"},
                    {"set": "*/relay", "to": false, "after": "300ms", "timeout": "1h"},
                ],
            },
        },
    });
    client.put("/tidegate/v1/site", &site).await?;
    client.create_session(LAMPS_CLIENT, "lamps/+", 1).await?;
    Ok(Value::Null)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut mqtt = load.client.mqtt(NAME, &load.client.password).await?;
    for round in load.rounds.clone() {
        if round.is_multiple_of(ROUNDS_PER_LAMP) {
            publish(&mut mqtt, &format!("hallway/lamp{round}"), json!({"motion": round}).to_string()).await?;
            load.confirm(Fact::Motion(round));
        }
        for number in numbers_of(round) {
            publish(&mut mqtt, SENSOR_TOPIC, json!({"count": number}).to_string()).await?;
            load.confirm(Fact::Reading(number));
        }
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let client = check.client;
    // Whether this reading is a transition shows the state that survived the cut.
    let mut mqtt = client.mqtt(NAME, &client.password).await?;
    publish(&mut mqtt, SENSOR_TOPIC, json!({"count": AFTER_CUT}).to_string()).await?;
    wait_until_decoded(client, NAME).await?;
    let path = format!("/measurement/measurements?type={NAME}&pageSize=2000");
    let measurements = in_creation_order(client.list(&path, "/measurements").await?)?;
    let values_of = |name: &str| -> Vec<u64> {
        measurements.iter().filter_map(|measurement| measurement[name][name]["value"].as_u64()).collect()
    };
    let readings = values_of("count");
    let lamps = values_of("motion");
    for confirmation in check.confirmations::<Fact>() {
        let survived = match confirmation.fact {
            Fact::Reading(number) => readings.contains(&number),
            Fact::Motion(lamp) => lamps.contains(&lamp),
        };
        check.expect(&confirmation, survived);
    }
    ensure!(readings.last() == Some(&AFTER_CUT), "the reading after the cut is missing: {readings:?}");
    check_transitions(client, readings, check.has_degraded_run).await?;
    for lamp in &lamps {
        check_commands(client, *lamp).await?;
    }
    check_deliveries(client, &lamps).await
}

fn in_creation_order(objects: Vec<Value>) -> Result<Vec<Value>> {
    let mut by_id = BTreeMap::new();
    for object in objects {
        by_id.insert(string_field(&object, "id")?.parse::<u64>()?, object);
    }
    Ok(by_id.into_values().collect())
}

fn transitions(mut readings: Vec<u64>) -> Vec<u64> {
    readings.dedup_by_key(|number| *number % 2);
    readings
}

/// In the degraded mode, a rule also follows the reading that is refused. Its state is saved, but its event is not.
fn transitions_after_refused_reading(mut readings: Vec<u64>) -> Vec<u64> {
    let [first, _] = numbers_of(1);
    let stored_before = readings.iter().zip(first..).take_while(|(reading, number)| *reading == number).count();
    let refused = first + stored_before as u64;
    readings.insert(stored_before, refused);
    transitions(readings).into_iter().filter(|number| *number != refused).collect()
}

async fn check_transitions(client: &Client<'_>, readings: Vec<u64>, has_degraded_run: bool) -> Result<()> {
    let expected = transitions(readings.clone());
    let mut decided: Vec<u64> = Vec::new();
    for event in in_creation_order(client.list("/event/events?type=rule:parity&pageSize=2000", "/events").await?)? {
        decided.push(string_field(&event, "text")?.parse()?);
    }
    let has_followed_refused_reading = has_degraded_run && decided == transitions_after_refused_reading(readings);
    ensure!(
        decided == expected || has_followed_refused_reading,
        "the rule decided {decided:?} instead of {expected:?}"
    );
    Ok(())
}

/// Waits for the lamp's timer, and checks that the relay has got each command once.
async fn check_commands(client: &Client<'_>, lamp: u64) -> Result<()> {
    let path = format!("/tidegate/v1/devices/lamp{lamp}/commands?pageSize=10");
    let commands = eventually("the overdue command exists", async || match client.list(&path, "/commands").await {
        Ok(commands) => commands.iter().any(|command| command["value"] == false).then_some(Ok(commands)),
        Err(error) => Some(Err(error)),
    });
    let commands = in_creation_order(commands.await?)?;
    let values = commands.iter().filter(|command| command["name"] == "relay").map(|command| command["value"].as_bool());
    ensure!(values.eq([Some(true), Some(false)]), "lamp{lamp} has the commands {commands:?}");
    Ok(())
}

async fn check_deliveries(client: &Client<'_>, lamps: &[u64]) -> Result<()> {
    let mut waiting: BTreeSet<_> = lamps.iter().map(|lamp| format!("lamps/lamp{lamp}")).collect();
    let mut mqtt = client.mqtt5(LAMPS_CLIENT, SESSION_SECONDS).await?;
    while !waiting.is_empty() {
        let message = mqtt.receive().await;
        let payload = str::from_utf8(&message.payload).context("a command is not text")?;
        ensure!(payload == "OFF", "{} got {payload}, which had expired or been replaced", message.topic_name);
        waiting.remove(&message.topic_name);
    }
    Ok(())
}
