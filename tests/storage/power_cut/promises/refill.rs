//! A consumer whose queue is too small gets every confirmed measurement that it has not acknowledged, in order.
//!
//! The consumer connects in every fourth round, and alternately catches up or stops halfway.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{AFTER_CUT, numbers_of};
use crate::harness::{measurement, measurement_subscription, value_of, with_timeout};
use crate::storage::power_cut::client::{Client, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const TOPIC: &str = "Refilled";

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    Stored(u64),
    /// Recorded before the acknowledgement is sent: from now on, the gateway may forget the message.
    Acknowledging(u64),
}

async fn send(client: &Client<'_>, setup: &Value, number: u64) -> Result<Value> {
    client.post("/measurement/measurements", &measurement(&string_field(setup, "device")?, "refilled", number)).await
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    let device = client.device().await?;
    client.post("/notification2/subscriptions", &measurement_subscription(TOPIC, &device)).await?;
    let settings = json!({"quotaBytes": 1_000, "onFull": "refill"});
    client.put(&format!("/tidegate/v1/topics/persistent/{TOPIC}"), &settings).await?;
    let request = json!({"subscription": TOPIC, "subscriber": "slow"});
    let token = string_field(&client.post("/notification2/token", &request).await?, "token")?;
    client.consumer(&token).await?.close().await;
    Ok(json!({"device": device, "token": token}))
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut refilled = 0;
    for round in load.rounds.clone() {
        for number in numbers_of(round) {
            send(&load.client, load.setup, number).await?;
            load.confirm(Fact::Stored(number));
        }
        if round % 4 != 3 {
            continue;
        }
        let last = numbers_of(if round % 8 == 3 { round - 1 } else { round })[1];
        let mut consumer = load.client.consumer(&string_field(load.setup, "token")?).await?;
        loop {
            let frame =
                with_timeout("a message", consumer.try_next()).await.context("the consumer was disconnected")?;
            let number = value_of(&frame.json());
            refilled += usize::from(frame.headers.iter().any(|header| header == "replayed:true"));
            load.confirm(Fact::Acknowledging(number));
            consumer.try_ack(&frame).await;
            if number == last {
                break;
            }
        }
        consumer.close().await;
    }
    ensure!(refilled > 0, "the queue was never full");
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    send(check.client, check.setup, AFTER_CUT).await?;
    let mut consumer = check.client.consumer(&string_field(check.setup, "token")?).await?;
    let mut reached = BTreeSet::new();
    while reached.last() != Some(&AFTER_CUT) {
        let frame = consumer.receive().await;
        let number = value_of(&frame.json());
        ensure!(reached.last() < Some(&number), "{number} came after {:?}", reached.last());
        reached.insert(number);
    }
    consumer.close().await;
    let confirmations = check.confirmations();
    for confirmation in &confirmations {
        if let Fact::Acknowledging(number) = confirmation.fact {
            reached.insert(number);
        }
    }
    for confirmation in &confirmations {
        if let Fact::Stored(number) = &confirmation.fact {
            check.expect(confirmation, reached.contains(number));
        }
    }
    Ok(())
}
