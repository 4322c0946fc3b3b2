//! If a QoS 1 message for connected persistent sessions got a PUBACK, each session has either acknowledged it or still
//! receives it. Each session gets the messages in order.
//!
//! A message has two subscribers: the witness, which always acknowledges at once, and one with a [`Behaviour`]. The
//! behaviours rotate, so an unacknowledged message stays in its queue for several rounds, where a cut can lose it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AFTER_CUT, numbers_of};
use crate::harness::Mqtt5Client;
use crate::storage::power_cut::client::{Client, SESSION_SECONDS, number_in, publish_number, receive_until};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const PUBLISHER: &str = "live-publisher";
const WITNESS: &str = "live-witness";
/// A late subscriber waits for up to this long, which covers the broker's wait and the commit that follows it.
const MAX_LATENESS_MS: u64 = 47;

/// What a subscriber does with the second message of its round.
#[derive(Clone, Copy, Debug)]
enum Behaviour {
    Prompt,
    Late,
    /// Stays connected, and does not acknowledge.
    Silent,
    /// Disconnects when the message has arrived, while the broker waits for the acknowledgement.
    LeavesOnDelivery,
    /// Disconnects while the message is being published.
    LeavesOnPublish,
}

impl Behaviour {
    const ALL: [Self; 5] = [Self::Prompt, Self::Late, Self::Silent, Self::LeavesOnDelivery, Self::LeavesOnPublish];

    /// The subscriber's client id, which is also its topic.
    fn name(self) -> String {
        format!("live/{self:?}")
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    /// The publisher has received PUBACK for a message to this subscriber and the witness.
    Accepted { subscriber: String, number: u64 },
    /// Recorded before the subscriber's PUBACK is sent: from now on, its session may forget the message.
    Acknowledging { subscriber: String, number: u64 },
}

struct Subscriber<'a> {
    name: &'a str,
    mqtt: Mqtt5Client,
    load: &'a Workload<'a>,
}

impl<'a> Subscriber<'a> {
    async fn connect(load: &'a Workload<'a>, name: &'a str) -> Result<Self> {
        Ok(Self { name, mqtt: load.client.mqtt5(name, SESSION_SECONDS).await?, load })
    }

    async fn next_message(&mut self) -> Result<MqttPublish> {
        match self.mqtt.next().await {
            Some(MqttPacket::Publish5(message)) => Ok(message),
            other => bail!("{} expected PUBLISH, got {other:?}", self.name),
        }
    }

    /// Acknowledges messages up to and including `last`.
    async fn acknowledge_until(&mut self, last: u64) -> Result<()> {
        loop {
            let message = self.next_message().await?;
            let number = number_in(&message)?;
            self.load.confirm(Fact::Acknowledging { subscriber: self.name.to_owned(), number });
            self.mqtt.acknowledge(&message).await;
            if number == last {
                return Ok(());
            }
        }
    }

    /// Returns the subscriber if it stays connected.
    async fn react(mut self, behaviour: Behaviour, number: u64) -> Result<Option<Self>> {
        match behaviour {
            Behaviour::Prompt => self.acknowledge_until(number).await?,
            Behaviour::Late => {
                tokio::time::sleep(Duration::from_millis(number % MAX_LATENESS_MS)).await;
                self.acknowledge_until(number).await?;
            }
            Behaviour::Silent => {}
            Behaviour::LeavesOnDelivery => {
                self.next_message().await?;
                return Ok(None);
            }
            Behaviour::LeavesOnPublish => return Ok(None),
        }
        Ok(Some(self))
    }
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    client.create_session(WITNESS, "live/+", 1).await?;
    for name in Behaviour::ALL.map(Behaviour::name) {
        client.create_session(&name, &name, 1).await?;
    }
    Ok(Value::Null)
}

async fn publish(load: &Workload<'_>, publisher: &mut Mqtt5Client, subscriber: &str, number: u64) -> Result<()> {
    publish_number(publisher, subscriber, number).await?;
    load.confirm(Fact::Accepted { subscriber: subscriber.to_owned(), number });
    Ok(())
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut publisher = load.client.mqtt5(PUBLISHER, 0).await?;
    let mut witness = Subscriber::connect(load, WITNESS).await?;
    for round in load.rounds.clone() {
        let behaviour = Behaviour::ALL[round as usize % Behaviour::ALL.len()];
        let name = behaviour.name();
        let mut subscriber = Subscriber::connect(load, &name).await?;
        // The first message must not overtake the subscriber's backlog. The second one finds the queue empty.
        let [first, second] = numbers_of(round);
        tokio::try_join!(
            publish(load, &mut publisher, &name, first),
            witness.acknowledge_until(first),
            subscriber.acknowledge_until(first),
        )?;
        tokio::try_join!(
            publish(load, &mut publisher, &name, second),
            witness.acknowledge_until(second),
            subscriber.react(behaviour, second),
        )?;
    }
    // A late PUBACK can confirm a message during its commit. CONNACK waits for that commit, so the gateway has then
    // counted all stored messages.
    Subscriber::connect(load, WITNESS).await.map(drop)
}

/// Publishes to the silent subscriber until a commit fails. The message of that commit must have been delivered.
pub(in crate::storage::power_cut) async fn run_until_a_commit_fails(load: &Workload<'_>) -> Result<()> {
    let name = Behaviour::Silent.name();
    let mut publisher = load.client.mqtt5(PUBLISHER, 0).await?;
    let mut subscriber = Subscriber::connect(load, &name).await?;
    for number in load.rounds.clone().flat_map(numbers_of) {
        let published = publish(load, &mut publisher, &name, number).await;
        let delivered = number_in(&subscriber.next_message().await?)?;
        ensure!(delivered == number, "{name} received {delivered} instead of {number}");
        if published.is_err() {
            return Ok(());
        }
    }
    bail!("no commit failed")
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let confirmations = check.confirmations::<Fact>();
    let mut received: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for confirmation in &confirmations {
        if let Fact::Acknowledging { subscriber, number } = &confirmation.fact {
            received.entry(subscriber).or_default().push(*number);
        }
    }
    let names = Behaviour::ALL.map(Behaviour::name);
    let mut publisher = check.client.mqtt5(PUBLISHER, 0).await?;
    for name in &names {
        publish_number(&mut publisher, name, AFTER_CUT).await?;
    }
    for name in names.iter().map(String::as_str).chain([WITNESS]) {
        let mut mqtt = check.client.mqtt5(name, SESSION_SECONDS).await?;
        received.entry(name).or_default().extend(receive_until(&mut mqtt, AFTER_CUT).await?);
    }

    for confirmation in &confirmations {
        if let Fact::Accepted { subscriber, number } = &confirmation.fact {
            let survived = received[subscriber.as_str()].contains(number) && received[WITNESS].contains(number);
            check.expect(confirmation, survived);
        }
    }
    for (name, numbers) in &received {
        let mut seen = BTreeSet::new();
        let first_deliveries = numbers.iter().filter(|number| seen.insert(**number));
        ensure!(first_deliveries.is_sorted(), "{name} received its messages out of order: {numbers:?}");
    }
    Ok(())
}
