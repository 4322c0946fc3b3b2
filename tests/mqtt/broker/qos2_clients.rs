//! A publisher and a subscriber that follow the QoS 2 rules across connections.
//!
//! Like a device with its own storage, each records a [`Step`] before it sends the next packet. Any prefix of the steps
//! is therefore a state from which they can resume. The payloads are numbers.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::pubcomp::MqttPubComp;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::pubrec::MqttPubRec;
use flowsdk::mqtt_serde::mqttv5::pubrel::MqttPubRel;
use serde::{Deserialize, Serialize};

use crate::harness::{Mqtt5Client, publication};

pub(crate) const TOPIC: &str = "exactly/once";
/// Every publication has this packet id. A broker that forgets a PUBREL then mistakes the next one for a duplicate.
const PACKET_ID: u16 = 1_000;
const PACKET_ID_NOT_FOUND: u8 = 0x92;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// The publisher is about to send this number.
    Publishing(u64),
    /// The publisher has received PUBREC.
    Accepted(u64),
    /// The publisher has received PUBCOMP.
    Completed(u64),
    /// The subscriber has received a new message.
    Delivered { packet_id: u16, number: u64 },
    /// The subscriber has received PUBREL.
    Released { packet_id: u16 },
}

pub(crate) struct Qos2Publisher<'a> {
    pub(crate) client: Mqtt5Client,
    topic: &'a str,
    record: &'a dyn Fn(Step),
}

impl<'a> Qos2Publisher<'a> {
    /// Completes the handshake that `steps` leave open, if any.
    pub(crate) async fn resume(client: Mqtt5Client, steps: &[Step], record: &'a dyn Fn(Step)) -> Result<Self> {
        Self::resume_on(TOPIC, client, steps, record).await
    }

    /// Like [`Self::resume`], for another topic than [`TOPIC`].
    pub(crate) async fn resume_on(
        topic: &'a str,
        client: Mqtt5Client,
        steps: &[Step],
        record: &'a dyn Fn(Step),
    ) -> Result<Self> {
        ensure!(client.session_present, "the publisher's session is lost");
        let mut publisher = Self { client, topic, record };
        match steps.iter().rfind(|step| !matches!(step, Step::Delivered { .. } | Step::Released { .. })) {
            Some(Step::Publishing(number)) => publisher.send(*number, true).await?,
            Some(Step::Accepted(number)) => publisher.release(*number, true).await?,
            _ => {}
        }
        Ok(publisher)
    }

    pub(crate) async fn publish(&mut self, number: u64) -> Result<()> {
        (self.record)(Step::Publishing(number));
        self.send(number, false).await
    }

    async fn send(&mut self, number: u64, dup: bool) -> Result<()> {
        let message = MqttPublish { packet_id: Some(PACKET_ID), dup, ..publication(self.topic, 2, number.to_string()) };
        self.client.send(&message).await;
        match self.client.next().await {
            Some(MqttPacket::PubRec5(ack)) if ack.packet_id == PACKET_ID && ack.reason_code == 0 => {}
            other => bail!("expected PUBREC, got {other:?}"),
        }
        (self.record)(Step::Accepted(number));
        self.release(number, false).await
    }

    async fn release(&mut self, number: u64, is_repeated: bool) -> Result<()> {
        self.client.send(&MqttPubRel::new_success(PACKET_ID)).await;
        let is_valid = |code| code == 0 || (is_repeated && code == PACKET_ID_NOT_FOUND);
        match self.client.next().await {
            Some(MqttPacket::PubComp5(ack)) if ack.packet_id == PACKET_ID && is_valid(ack.reason_code) => {}
            other => bail!("expected PUBCOMP, got {other:?}"),
        }
        (self.record)(Step::Completed(number));
        Ok(())
    }
}

pub(crate) struct Qos2Subscriber<'a> {
    client: Mqtt5Client,
    record: &'a dyn Fn(Step),
    /// A PUBLISH with one of these packet ids is a duplicate.
    awaiting_pubrel: BTreeSet<u16>,
    /// What the application has received, including on earlier connections.
    pub(crate) delivered: Vec<u64>,
}

impl<'a> Qos2Subscriber<'a> {
    pub(crate) fn resume(client: Mqtt5Client, steps: &[Step], record: &'a dyn Fn(Step)) -> Result<Self> {
        ensure!(client.session_present, "the subscriber's session is lost");
        let mut subscriber = Self { client, record, awaiting_pubrel: BTreeSet::new(), delivered: Vec::new() };
        steps.iter().for_each(|step| subscriber.apply(*step));
        Ok(subscriber)
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Delivered { packet_id, number } => {
                self.awaiting_pubrel.insert(packet_id);
                self.delivered.push(number);
            }
            Step::Released { packet_id } => drop(self.awaiting_pubrel.remove(&packet_id)),
            _ => {}
        }
    }

    fn take_step(&mut self, step: Step) {
        (self.record)(step);
        self.apply(step);
    }

    /// Receives messages until `number` has arrived.
    pub(crate) async fn receive(&mut self, number: u64) -> Result<()> {
        while !self.delivered.contains(&number) {
            self.handle_packet().await?;
        }
        Ok(())
    }

    /// Completes all open handshakes.
    pub(crate) async fn complete(&mut self) -> Result<()> {
        while !self.awaiting_pubrel.is_empty() {
            self.handle_packet().await?;
        }
        Ok(())
    }

    async fn handle_packet(&mut self) -> Result<()> {
        match self.client.next().await {
            Some(MqttPacket::Publish5(message)) => {
                let number = str::from_utf8(&message.payload)?.parse()?;
                let packet_id = message.packet_id.context("the message has QoS 0")?;
                if message.qos == 1 {
                    self.delivered.push(number);
                    self.client.acknowledge(&message).await;
                    return Ok(());
                }
                if !self.awaiting_pubrel.contains(&packet_id) {
                    self.take_step(Step::Delivered { packet_id, number });
                }
                self.client.send(&MqttPubRec::new_success(packet_id)).await;
            }
            Some(MqttPacket::PubRel5(release)) => {
                self.take_step(Step::Released { packet_id: release.packet_id });
                self.client.send(&MqttPubComp::new_success(release.packet_id)).await;
            }
            other => bail!("expected PUBLISH or PUBREL, got {other:?}"),
        }
        Ok(())
    }
}
