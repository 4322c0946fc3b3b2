//! The message of a confirmed measurement is kept for each consumer until that consumer acknowledges it. Messages keep
//! their order and their ids, and no id is ever used for another message.
//!
//! One consumer is always disconnected. The other is connected, and acknowledges most messages.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::AFTER_CUT;
use crate::harness::{Frame, measurement, measurement_subscription, value_of, with_timeout};
use crate::storage::power_cut::client::{Client, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const TOPIC: &str = "Cuts";
const CONSUMERS: [&str; 2] = ["away", "live"];

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    Queued {
        round: u64,
    },
    Delivered {
        id: u64,
        round: u64,
    },
    /// Recorded before the acknowledgement is sent: from now on, the gateway may forget the message.
    Acknowledging {
        round: u64,
    },
}

fn id_and_round(frame: &Frame) -> (u64, u64) {
    (frame.message_id(), value_of(&frame.json()))
}

async fn send(client: &Client<'_>, setup: &Value, round: u64) -> Result<Value> {
    client.post("/measurement/measurements", &measurement(&string_field(setup, "device")?, "queued", round)).await
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    let device = client.device().await?;
    client.post("/notification2/subscriptions", &measurement_subscription(TOPIC, &device)).await?;
    let mut setup = json!({"device": device});
    for name in CONSUMERS {
        let request = json!({"subscription": TOPIC, "subscriber": name});
        let token = string_field(&client.post("/notification2/token", &request).await?, "token")?;
        client.consumer(&token).await?.close().await;
        setup[name] = json!(token);
    }
    Ok(setup)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut live = load.client.consumer(&string_field(load.setup, "live")?).await?;
    for new in load.rounds.clone() {
        let produce = async {
            send(&load.client, load.setup, new).await?;
            load.confirm(Fact::Queued { round: new });
            anyhow::Ok(())
        };
        let consume = async {
            loop {
                let frame =
                    with_timeout("a message", live.try_next()).await.context("the consumer was disconnected")?;
                let (id, round) = id_and_round(&frame);
                load.confirm(Fact::Delivered { id, round });
                if round % 4 != 0 {
                    load.confirm(Fact::Acknowledging { round });
                    live.try_ack(&frame).await;
                }
                if round == new {
                    return anyhow::Ok(());
                }
            }
        };
        tokio::try_join!(produce, consume)?;
    }
    live.close().await;
    Ok(())
}

/// Receives the backlog without causing a commit. After a crash, the gateway may have read some of it from the kernel's
/// cache rather than from the disk.
pub(in crate::storage::power_cut) async fn receive_backlog(load: &Workload<'_>) -> Result<()> {
    let mut live = load.client.consumer(&string_field(load.setup, "live")?).await?;
    for (id, round) in live.drain().await.iter().map(id_and_round) {
        load.confirm(Fact::Delivered { id, round });
    }
    live.close().await;
    Ok(())
}

/// The id of each round that a consumer receives, up to and including [`AFTER_CUT`].
async fn receive_all(client: &Client<'_>, token: &str) -> Result<BTreeMap<u64, u64>> {
    let mut consumer = client.consumer(token).await?;
    let (mut ids, mut last) = (BTreeMap::new(), (0, 0));
    while last.1 != AFTER_CUT {
        let (id, round) = id_and_round(&consumer.next().await);
        ensure!(id > last.0 && round > last.1, "(id, round) {:?} came after {last:?}", (id, round));
        ids.insert(round, id);
        last = (id, round);
    }
    consumer.close().await;
    Ok(ids)
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    // A new message marks the end of the backlog. A consumer that was lost would never receive it.
    let consumers = check.client.list(&format!("/tidegate/v1/topics/persistent/{TOPIC}"), "/consumers").await?;
    ensure!(consumers.len() == CONSUMERS.len(), "only these consumers are left: {consumers:?}");
    send(check.client, check.setup, AFTER_CUT).await?;
    let away = receive_all(check.client, &string_field(check.setup, "away")?).await?;
    let live = receive_all(check.client, &string_field(check.setup, "live")?).await?;

    let confirmations = check.confirmations();
    let (mut acknowledged, mut delivered) = (BTreeSet::new(), Vec::new());
    for confirmation in &confirmations {
        match confirmation.fact {
            Fact::Acknowledging { round } => drop(acknowledged.insert(round)),
            Fact::Delivered { id, round } => delivered.push((id, round)),
            Fact::Queued { .. } => {}
        }
    }
    for confirmation in &confirmations {
        if let Fact::Queued { round } = &confirmation.fact {
            let reaches_live = live.contains_key(round) || acknowledged.contains(round);
            check.expect(confirmation, away.contains_key(round) && reaches_live);
        }
    }
    for (old_id, old_round) in delivered {
        for (&round, &id) in away.iter().chain(&live) {
            ensure!(
                id.cmp(&old_id) == round.cmp(&old_round),
                "message ids went back or were reused: round {old_round} had id {old_id}, now round {round} has {id}"
            );
        }
    }
    Ok(())
}
