//! The lower half of the line: from the backlog to frames or requests for one consumer, and from its acknowledgements back.
//!
//! ```text
//! backlog ─▶ Group::claim (window, share, order) ─▶ bodies ─▶ frame, Notification ─▶ websocket or push
//! websocket or push ─▶ acknowledgement ─▶ Group::acknowledge ─▶ writer (the last reference frees the message)
//! ```

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::backlog::{self, Attached, Bodies, Held};
use crate::base::frame::{HEADER_BYTES, Notification, blank_line};
use crate::base::message::{Action, Message, Tenant};
use crate::base::random::random;
use crate::store::StoreError;

/// Messages that are read and rendered at a time.
const PAGE_MESSAGES: usize = 256;
/// Bytes that are read and rendered at a time, which each consumer that does not read costs (at least one message).
const PAGE_BYTES: usize = 128 << 10;

/// What a stored form was made of, and the type that stands in it; `None` if the disk has spoilt it.
#[must_use]
pub fn original(tenant: &Tenant, stored: &Bytes, held: &Held) -> Option<(Message, String)> {
    let Notification { description, action, body, .. } = Notification::of(stored);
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

/// The frame as the consumer gets it: acknowledgement, description, action, `message-id`, blank line, body.
fn frame(epoch: u64, id: u64, stored: &str) -> String {
    let mut frame = String::with_capacity(HEADER_BYTES + stored.len());
    STANDARD.encode_string(ack_bytes(epoch, id), &mut frame);
    frame.push('\n');
    with_id(frame, id, stored)
}

/// The stored form with the line `message-id`, behind what is there.
fn with_id(mut frame: String, id: u64, stored: &str) -> String {
    let blank = blank_line(stored.as_bytes());
    frame.push_str(&stored[..blank.start]);
    frame.push_str("\nmessage-id:");
    frame.push_str(itoa::Buffer::new().format(backlog::message_id(id)));
    frame.push_str("\n\n");
    frame.push_str(&stored[blank.end..]);
    frame
}

/// A stored form is text, unless the disk has spoilt it.
fn text(stored: &[u8]) -> Cow<'_, str> {
    // To replace what is wrong takes much longer, even where nothing is.
    str::from_utf8(stored).map_or_else(|_| String::from_utf8_lossy(stored), Cow::Borrowed)
}

fn ack_bytes(epoch: u64, id: u64) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&epoch.to_be_bytes());
    bytes[8..].copy_from_slice(&id.to_be_bytes());
    bytes
}

/// Tells the connections apart, so that an acknowledgement that belongs to another one is not taken for this one's.
#[derive(Debug)]
pub struct Epochs(AtomicU64);

impl Epochs {
    /// Begins at random, so that epochs of different starts differ too.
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

/// What a text from a consumer turned out to be.
#[derive(Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// Of this connection, for a message that was perhaps sent on it; see [`Delivery::acknowledge`].
    Own(u64),
    /// Of another connection.
    Foreign,
    /// Not an acknowledgement at all.
    Garbage,
}

/// The delivery to one connection.
pub struct Delivery {
    /// The hold on the consumer.
    pub attached: Attached,
    bodies: Bodies,
    epoch: u64,
}

impl Delivery {
    /// Begins with what the consumer has not acknowledged.
    #[must_use]
    pub fn new(attached: Attached, bodies: Bodies, epochs: &Epochs) -> Self {
        Self { attached, bodies, epoch: epochs.next() }
    }

    /// The next frames, in order; none while the window is full or nothing waits.
    pub async fn next(&mut self) -> Result<Vec<String>, StoreError> {
        let epoch = self.epoch;
        Ok(self.claim(|id, stored| frame(epoch, id, stored)).await?.into_iter().map(|(_, frame)| frame).collect())
    }

    /// The next messages by their ids, for a transport that has acknowledgements of its own.
    pub async fn next_messages(&mut self) -> Result<Vec<(u64, String)>, StoreError> {
        self.claim(|id, stored| with_id(String::with_capacity(HEADER_BYTES + stored.len()), id, stored)).await
    }

    async fn claim(&mut self, render: impl Fn(u64, &str) -> String) -> Result<Vec<(u64, String)>, StoreError> {
        loop {
            let ids = self.attached.claim(PAGE_MESSAGES, PAGE_BYTES);
            let stored = self.attached.read(&ids, &self.bodies).await?;
            if stored.is_empty() && !ids.is_empty() {
                // All of them were given up meanwhile; what follows may be there.
                continue;
            }
            let render = |(id, stored): (u64, Bytes)| (id, render(id, &text(&stored)));
            return Ok(stored.into_iter().map(render).collect());
        }
    }

    /// Reads a text from the consumer. Each acknowledgement stands for one message.
    #[must_use]
    pub fn acknowledgement(&self, text: &str) -> Acknowledgement {
        let mut bytes = [0; 18];
        let Ok(16) = STANDARD.decode_slice(text, &mut bytes) else { return Acknowledgement::Garbage };
        let epoch = u64::from_be_bytes(bytes[..8].try_into().expect("invariant: 8 bytes"));
        let id = u64::from_be_bytes(bytes[8..16].try_into().expect("invariant: 8 bytes"));
        if epoch == self.epoch { Acknowledgement::Own(id) } else { Acknowledgement::Foreign }
    }

    /// Takes acknowledgements. Returns those of messages that were sent on this connection and not acknowledged before.
    pub fn acknowledge(&mut self, ids: Vec<u64>) -> Vec<u64> {
        self.attached.acknowledge_all(ids)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::base::frame::{frame_bytes, stored_form};

    #[test]
    fn a_frame_has_the_documented_lines() {
        let message = Message::example(Bytes::from_static(b"{}"));
        let stored = stored_form(&message, "measurements", &message.body);
        assert_eq!(&stored[..], b"/edge/measurements/1001\nCREATE\n\n{}");
        let held = Held { subscription: 1, step: 0, api: message.api.clone(), kind: None, time: "".into() };
        let (original, kind) = original(&message.tenant, &stored, &held).unwrap();
        assert_eq!((&*kind, stored_form(&original, &kind, &original.body)), ("measurements", stored.clone()));
        let longer = stored_form(&message, "measurementsWithChildren", &message.body);
        let original = self::original(&message.tenant, &longer, &held).unwrap().0;
        assert_eq!(frame_bytes(&original, &original.body), HEADER_BYTES + longer.len(), "the type counts");
        let frame = frame(1, u64::MAX >> 1, std::str::from_utf8(&stored).unwrap());
        assert_eq!(
            frame,
            "AAAAAAAAAAF//////////w==\n/edge/measurements/1001\nCREATE\nmessage-id:9223372036854775807\n\n{}"
        );
        assert_eq!(frame.len(), stored.len() + HEADER_BYTES);
    }
}
