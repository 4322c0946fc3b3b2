//! A persistent session keeps the subscriptions that SUBACK and UNSUBACK have confirmed, and the QoS 1 messages that
//! were acknowledged while it was offline, in order.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::AFTER_CUT;
use crate::storage::power_cut::client::{Client, SESSION_SECONDS, receive_until};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

/// This client is always offline, and subscribed to [`QUEUE`].
const OFFLINE: &str = "offline";
const QUEUE: &str = "sessions/queue";
/// This client changes its subscriptions in each round.
const CHANGING: &str = "changing";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Fact {
    Queued(u64),
    Subscribed(u64),
    /// Recorded before UNSUBSCRIBE is sent: from now on, the gateway may forget the subscription.
    Unsubscribing(u64),
    Unsubscribed(u64),
}

fn topic(round: u64) -> String {
    format!("sessions/{round}")
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    client.create_session(OFFLINE, QUEUE, 1).await?;
    client.create_session(CHANGING, &topic(AFTER_CUT), 1).await?;
    Ok(Value::Null)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut mqtt = load.client.mqtt5(CHANGING, SESSION_SECONDS).await?;
    for round in load.rounds.clone() {
        ensure!(mqtt.publish(QUEUE, 1, round.to_string()).await == 0, "the message was not queued");
        load.confirm(Fact::Queued(round));
        ensure!(mqtt.subscribe(&topic(round), 1).await == 1, "the subscription was refused");
        load.confirm(Fact::Subscribed(round));
        if round % 2 == 0 {
            load.confirm(Fact::Unsubscribing(round - 1));
            mqtt.unsubscribe(&topic(round - 1)).await;
            load.confirm(Fact::Unsubscribed(round - 1));
        }
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let confirmations = check.confirmations::<Fact>();
    let mut changing = check.client.mqtt5(CHANGING, SESSION_SECONDS).await?;
    for confirmation in &confirmations {
        if let Fact::Subscribed(round) = confirmation.fact {
            changing.publish(&topic(round), 0, round.to_string()).await;
        }
    }
    changing.publish(&topic(AFTER_CUT), 0, AFTER_CUT.to_string()).await;
    let subscribed = receive_until(&mut changing, AFTER_CUT).await?;
    ensure!(changing.publish(QUEUE, 1, AFTER_CUT.to_string()).await == 0, "the offline session is lost");
    let queued = receive_until(&mut check.client.mqtt5(OFFLINE, SESSION_SECONDS).await?, AFTER_CUT).await?;
    for confirmation in &confirmations {
        let survived = match confirmation.fact {
            Fact::Queued(round) => queued.contains(&round),
            Fact::Subscribed(round) => {
                subscribed.contains(&round)
                    || confirmations.iter().any(|later| later.fact == Fact::Unsubscribing(round))
            }
            Fact::Unsubscribing(_) => continue,
            // The degraded mode removes a subscription only in memory, and then refuses the next round's message.
            Fact::Unsubscribed(round)
                if check.has_degraded_run
                    && !confirmations.iter().any(|later| later.fact == Fact::Queued(round + 2)) =>
            {
                continue;
            }
            Fact::Unsubscribed(round) => !subscribed.contains(&round),
        };
        check.expect(confirmation, survived);
    }
    ensure!(queued.is_sorted_by(|a, b| a < b), "the queue is out of order: {queued:?}");
    Ok(())
}
