//! The outbound half of the engine: turns the backlog into frames for one consumer, and passes its acknowledgements
//! back.
//!
//! ```text
//! backlog ─▶ claim (window, share, order) ─▶ read bodies ─▶ frame or Notification ─▶ WebSocket or push
//! WebSocket or push ─▶ acknowledgement ─▶ consumer group ─▶ writer (the last reference deletes the message)
//! ```

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::backlog::{self, Attached, Bodies, Held};
use crate::base::message::{Action, Message, Tenant};
use crate::base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, ParsedNotification, find_blank_line};
use crate::base::random::random;
use crate::store::StoreError;

/// Limit on messages that are read and rendered at a time.
const PAGE_MESSAGES: usize = 256;
/// Limit on bytes that are read and rendered at a time, which is the memory cost of a stalled consumer. The first
/// message may exceed it.
const PAGE_BYTES: usize = 128 << 10;

/// Reconstructs a held message, and the type in its description line, from its stored form. Returns `None` if that is
/// corrupt.
#[must_use]
pub fn original(tenant: &Tenant, stored: &Bytes, held: &Held) -> Option<(Message, String)> {
    let ParsedNotification { description, action, body, .. } = ParsedNotification::parse(stored);
    let of_tenant = str::from_utf8(&description).ok()?.strip_prefix('/')?.strip_prefix(tenant.as_str())?;
    let (kind, source) = of_tenant.strip_prefix('/')?.split_once('/')?;
    let action = Action::ALL.into_iter().find(|known| known.as_str().as_bytes() == action)?;
    let Held { api, kind: type_, time, .. } = held;
    let (tenant, source) = (tenant.clone(), source.into());
    Some((
        Message {
            tenant,
            api: api.clone().with_type(kind),
            action,
            source,
            kind: type_.clone(),
            time: time.clone(),
            body,
        },
        kind.to_owned(),
    ))
}

/// Renders the frame that a consumer receives: acknowledgement id, description, action, `message-id`, blank line, body.
fn frame(epoch: u64, id: u64, stored: &str) -> String {
    let mut frame = String::with_capacity(MAX_DELIVERY_HEADER_BYTES + stored.len());
    STANDARD.encode_string(ack_bytes(epoch, id), &mut frame);
    frame.push('\n');
    with_id(frame, id, stored)
}

/// Appends the stored form to `frame`, inserting the `message-id` line.
fn with_id(mut frame: String, id: u64, stored: &str) -> String {
    let blank = find_blank_line(stored.as_bytes());
    frame.push_str(&stored[..blank.start]);
    frame.push_str("\nmessage-id:");
    frame.push_str(itoa::Buffer::new().format(backlog::message_id(id)));
    frame.push_str("\n\n");
    frame.push_str(&stored[blank.end..]);
    frame
}

/// A stored form is UTF-8, unless it was corrupted on disk.
fn text(stored: &[u8]) -> Cow<'_, str> {
    // The lossy conversion is much slower, even for valid input.
    str::from_utf8(stored).map_or_else(|_| String::from_utf8_lossy(stored), Cow::Borrowed)
}

fn ack_bytes(epoch: u64, id: u64) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&epoch.to_be_bytes());
    bytes[8..].copy_from_slice(&id.to_be_bytes());
    bytes
}

/// Gives each connection a unique epoch, so that acknowledgements from another connection can be recognised.
#[derive(Debug)]
pub struct Epochs(AtomicU64);

impl Epochs {
    /// Starts at a random number, so that epochs also differ across restarts.
    #[must_use]
    pub fn new() -> Self {
        Self(AtomicU64::new(u64::from_be_bytes(random())))
    }

    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

impl Default for Epochs {
    fn default() -> Self {
        Self::new()
    }
}

/// The meaning of a text message from a consumer.
#[derive(Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// An acknowledgement with this connection's epoch. [`Delivery::acknowledge`] checks whether the message is in
    /// flight.
    Own(u64),
    /// An acknowledgement for a message that was sent on another connection.
    Foreign,
    /// Not an acknowledgement.
    Garbage,
}

/// Delivers a consumer's messages to one connection.
pub struct Delivery {
    /// The connection's membership in its consumer.
    pub attached: Attached,
    bodies: Bodies,
    epoch: u64,
}

impl Delivery {
    /// Starts delivery at the consumer's first unacknowledged message.
    #[must_use]
    pub fn new(attached: Attached, bodies: Bodies, epochs: &Epochs) -> Self {
        Self { attached, bodies, epoch: epochs.next() }
    }

    /// Returns the next frames in order. Empty if the window is full or there are no messages.
    pub async fn next(&mut self) -> Result<Vec<String>, StoreError> {
        let epoch = self.epoch;
        Ok(self.claim(|id, stored| frame(epoch, id, stored)).await?.into_iter().map(|(_, frame)| frame).collect())
    }

    /// Returns the next messages with their ids, for a transport that has its own acknowledgements.
    pub async fn next_messages(&mut self) -> Result<Vec<(u64, String)>, StoreError> {
        self.claim(|id, stored| with_id(String::with_capacity(MAX_DELIVERY_HEADER_BYTES + stored.len()), id, stored))
            .await
    }

    async fn claim(&mut self, render: impl Fn(u64, &str) -> String) -> Result<Vec<(u64, String)>, StoreError> {
        loop {
            let ids = self.attached.claim(PAGE_MESSAGES, PAGE_BYTES);
            let stored = self.attached.read(&ids, &self.bodies).await?;
            if stored.is_empty() && !ids.is_empty() {
                // All claimed messages were dropped in the meantime, but later ones may exist.
                continue;
            }
            let render = |(id, stored): (u64, Bytes)| (id, render(id, &text(&stored)));
            return Ok(stored.into_iter().map(render).collect());
        }
    }

    /// Parses a text message from the consumer. Each acknowledgement covers one message.
    #[must_use]
    pub fn acknowledgement(&self, text: &str) -> Acknowledgement {
        let mut bytes = [0; 18];
        let Ok(16) = STANDARD.decode_slice(text, &mut bytes) else { return Acknowledgement::Garbage };
        let epoch = u64::from_be_bytes(bytes[..8].try_into().expect("invariant: 8 bytes"));
        let id = u64::from_be_bytes(bytes[8..16].try_into().expect("invariant: 8 bytes"));
        if epoch == self.epoch { Acknowledgement::Own(id) } else { Acknowledgement::Foreign }
    }

    /// Acknowledges messages. Returns those that were in flight on this connection.
    pub fn acknowledge(&mut self, ids: Vec<u64>) -> Vec<u64> {
        self.attached.acknowledge_all(ids)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::base::notification_frame::{encode_message, frame_bytes};

    #[test]
    fn a_frame_has_the_documented_lines() {
        let message = Message::example(Bytes::from_static(b"{}"));
        let stored = encode_message(&message, "measurements", &message.body);
        assert_eq!(&stored[..], b"/edge/measurements/1001\nCREATE\n\n{}");
        let held = Held { subscription: 1, step: 0, api: message.api.clone(), kind: None, time: "".into() };
        let (original, kind) = original(&message.tenant, &stored, &held).unwrap();
        assert_eq!((&*kind, encode_message(&original, &kind, &original.body)), ("measurements", stored.clone()));
        let longer = encode_message(&message, "measurementsWithChildren", &message.body);
        let original = self::original(&message.tenant, &longer, &held).unwrap().0;
        assert_eq!(frame_bytes(&original, &original.body), MAX_DELIVERY_HEADER_BYTES + longer.len(), "the type counts");
        let frame = frame(1, u64::MAX >> 1, std::str::from_utf8(&stored).unwrap());
        assert_eq!(
            frame,
            "AAAAAAAAAAF//////////w==\n/edge/measurements/1001\nCREATE\nmessage-id:9223372036854775807\n\n{}"
        );
        assert_eq!(frame.len(), stored.len() + MAX_DELIVERY_HEADER_BYTES);
    }
}
