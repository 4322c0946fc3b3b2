//! A retained message that got a PUBACK is sent to new subscribers, until it is replaced or deleted.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::AFTER_CUT;
use crate::storage::power_cut::client::{Client, number_in};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

/// Each round replaces this message, and creates one with its own topic.
const LATEST: &str = "retained/latest";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Fact {
    Created(u64),
    Replaced(u64),
    /// Recorded before the deletion is sent: from now on, the gateway may forget the message.
    Deleting(u64),
    Deleted(u64),
}

fn topic(round: u64) -> String {
    format!("retained/{round}")
}

pub(super) async fn prepare(_: &Client<'_>) -> Result<Value> {
    Ok(Value::Null)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut mqtt = load.client.mqtt5("retainer", 0).await?;
    let mut retain = async |topic: &str, payload: String| {
        let code = mqtt.retain(topic, payload).await;
        ensure!(code < 0x80, "the publication was refused with {code:#x}");
        Ok(())
    };
    for round in load.rounds.clone() {
        retain(&topic(round), round.to_string()).await?;
        load.confirm(Fact::Created(round));
        if round % 2 == 0 {
            load.confirm(Fact::Deleting(round - 1));
            retain(&topic(round - 1), String::new()).await?;
            load.confirm(Fact::Deleted(round - 1));
        } else {
            retain(LATEST, round.to_string()).await?;
            load.confirm(Fact::Replaced(round));
        }
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let mut mqtt = check.client.mqtt5("retainer", 0).await?;
    ensure!(mqtt.subscribe("retained/+", 0).await == 0, "the subscription was refused");
    // A live message marks the end of the retained ones.
    mqtt.publish(&topic(AFTER_CUT), 0, AFTER_CUT.to_string()).await;
    let mut stored = BTreeMap::new();
    while !stored.contains_key(&topic(AFTER_CUT)) {
        let message = mqtt.message().await;
        stored.insert(message.topic_name.clone(), number_in(&message)?);
    }
    let confirmations = check.confirmations::<Fact>();
    for confirmation in &confirmations {
        let survived = match confirmation.fact {
            Fact::Created(round) => {
                stored.get(&topic(round)) == Some(&round)
                    || confirmations.iter().any(|later| later.fact == Fact::Deleting(round))
            }
            Fact::Replaced(round) => stored.get(LATEST) >= Some(&round),
            Fact::Deleting(_) => continue,
            Fact::Deleted(round) => !stored.contains_key(&topic(round)),
        };
        check.expect(confirmation, survived);
    }
    Ok(())
}
