//! The outbound half of the engine: turns the backlog into frames for one consumer, and passes its acknowledgements
//! back.
//!
//! ```text
//! backlog ─▶ claim (window, share, order) ─▶ read bodies ─▶ frame or Notification ─▶ WebSocket or push
//! WebSocket or push ─▶ acknowledgement ─▶ consumer group ─▶ writer (the last reference deletes the message)
//! ```
//!
//! An acknowledgement identifies its connection, so a late one from an earlier connection is ignored.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use tidegate_base::media_type;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, ParsedNotification, find_blank_line};
use tidegate_base::random::random;
use tidegate_store::StoreError;

use super::backlog::{self, BodyCache, ConsumerConnection, HeldMetadata};

/// Limit on messages that are read and rendered at a time.
const MAX_PAGE_MESSAGES: usize = 256;
/// Limit on bytes that are read and rendered at a time, which is the memory cost of a stalled consumer. The first
/// message may exceed it.
const MAX_PAGE_BYTES: usize = 128 << 10;

/// Reconstructs a held message, and the type in its description line, from the stored form. Returns `None` if the
/// stored form is corrupt.
#[must_use]
pub fn decode_held(tenant: &Tenant, stored: &Bytes, held: &HeldMetadata) -> Option<(Message, String)> {
    let ParsedNotification { description, action, body, .. } = ParsedNotification::parse(stored);
    let path = str::from_utf8(&description).ok()?.strip_prefix('/')?.strip_prefix(tenant.as_str())?;
    let (kind, source) = path.strip_prefix('/')?.split_once('/')?;
    let action = Action::ALL.into_iter().find(|candidate| candidate.as_str().as_bytes() == action)?;
    let HeldMetadata { api, kind: message_type, time, .. } = held;
    let (tenant, source) = (tenant.clone(), source.into());
    Some((
        Message {
            tenant,
            api: api.clone().with_type(kind),
            action,
            source,
            kind: message_type.clone(),
            time: time.clone(),
            body,
            record: held.record,
        },
        kind.to_owned(),
    ))
}

/// Renders the frame that a consumer receives: acknowledgement id, description, action, `message-id`, blank line, body.
fn render_frame(epoch: u64, id: u64, stored: &str) -> String {
    let mut frame = String::with_capacity(MAX_DELIVERY_HEADER_BYTES + stored.len());
    STANDARD.encode_string(ack_bytes(epoch, id), &mut frame);
    frame.push('\n');
    append_with_id(frame, id, stored)
}

/// Appends the stored form to `frame`, inserting the `message-id` line.
fn append_with_id(mut frame: String, id: u64, stored: &str) -> String {
    let blank_line = find_blank_line(stored.as_bytes());
    frame.push_str(&stored[..blank_line.start]);
    frame.push_str("\nmessage-id:");
    frame.push_str(itoa::Buffer::new().format(backlog::message_id(id)));
    frame.push_str("\n\n");
    frame.push_str(&stored[blank_line.end..]);
    frame
}

/// Returns the body of a stored form. A transform's output that is not JSON becomes a JSON string, which contains
/// Base64 if the output is binary.
fn json_body(stored: &Bytes) -> Bytes {
    let ParsedNotification { body, media_type, .. } = ParsedNotification::parse(stored);
    if media_type::is_json(&media_type) {
        return body;
    }
    serde_json::Value::from(to_text(&stored[find_blank_line(stored).end..])).to_string().into()
}

/// A stored form is UTF-8, unless it was corrupted on disk.
fn to_text(stored: &[u8]) -> Cow<'_, str> {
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
pub struct ConnectionEpochs(AtomicU64);

impl ConnectionEpochs {
    /// Starts at a random number, so that epochs also differ across restarts.
    #[must_use]
    pub fn new() -> Self {
        Self(AtomicU64::new(u64::from_be_bytes(random())))
    }

    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

impl Default for ConnectionEpochs {
    fn default() -> Self {
        Self::new()
    }
}

/// The meaning of a text message from a consumer.
#[derive(Debug, PartialEq, Eq)]
pub enum ParsedAck {
    /// An acknowledgement with this connection's epoch. [`Delivery::acknowledge`] checks whether the message is in
    /// flight.
    ThisConnection(u64),
    /// An acknowledgement for a message that was sent on another connection.
    OtherConnection,
    /// Not an acknowledgement.
    Malformed,
}

/// A message that is in flight on a connection.
pub struct ClaimedMessage {
    /// The id of a gap message is flagged; see [`backlog::message_id`].
    pub id: u64,
    /// The stored frame.
    pub stored: Bytes,
    /// This delivery, and the earlier ones since the gateway started that count against the message.
    pub delivery_count: u32,
}

impl ClaimedMessage {
    /// The frame without its acknowledgement id, for a transport that has its own acknowledgements.
    #[must_use]
    pub fn to_frame(&self) -> String {
        let frame = String::with_capacity(MAX_DELIVERY_HEADER_BYTES + self.stored.len());
        append_with_id(frame, self.id, &to_text(&self.stored))
    }
}

/// Delivers a consumer's messages to one connection.
pub struct Delivery {
    /// The connection's membership in its consumer.
    pub connection: ConsumerConnection,
    bodies: BodyCache,
    epoch: u64,
}

impl Delivery {
    /// Starts delivery at the consumer's first unacknowledged message.
    #[must_use]
    pub fn new(mut connection: ConsumerConnection, bodies: BodyCache, epochs: &ConnectionEpochs) -> Self {
        connection.sends_what_it_reads = true;
        Self { connection, bodies, epoch: epochs.next() }
    }

    /// Returns the next frames in order. Empty if the window is full or there are no messages.
    pub async fn next_frames(&mut self) -> Result<Vec<String>, StoreError> {
        let messages = self.claim_stored().await?;
        Ok(messages.iter().map(|(id, stored)| render_frame(self.epoch, *id, &to_text(stored))).collect())
    }

    /// Returns the ids of the next messages, and their bodies as JSON. Gap messages have an id but no body here,
    /// because without header lines they would look like data.
    pub async fn next_json(&mut self) -> Result<(Vec<u64>, Vec<Bytes>), StoreError> {
        let messages = self.claim_stored().await?;
        let bodies =
            messages.iter().filter(|(id, _)| backlog::message_id(*id) == *id).map(|(_, stored)| json_body(stored));
        Ok((messages.iter().map(|(id, _)| *id).collect(), bodies.collect()))
    }

    /// Returns the next messages as they are stored, with their delivery counts.
    pub async fn next_claimed(&mut self) -> Result<Vec<ClaimedMessage>, StoreError> {
        let messages = self.claim_stored().await?;
        let counts = self.connection.delivery_counts(messages.iter().map(|(id, _)| *id));
        let to_message = |((id, stored), delivery_count)| ClaimedMessage { id, stored, delivery_count };
        Ok(messages.into_iter().zip(counts).map(to_message).collect())
    }

    /// Reads a message that is in flight. Returns `None` if its topic has dropped it.
    pub(crate) async fn read_again(&self, id: u64) -> Result<Option<Bytes>, StoreError> {
        Ok(self.connection.read(&[id], &self.bodies).await?.pop().map(|(_, stored)| stored))
    }

    async fn claim_stored(&mut self) -> Result<Vec<(u64, Bytes)>, StoreError> {
        loop {
            let ids = self.connection.claim(MAX_PAGE_MESSAGES, MAX_PAGE_BYTES);
            let stored = self.connection.read(&ids, &self.bodies).await?;
            if stored.is_empty() && !ids.is_empty() {
                // All claimed messages were dropped in the meantime, but later ones may exist.
                continue;
            }
            return Ok(stored);
        }
    }

    /// Parses a text message from the consumer. Each acknowledgement covers one message.
    #[must_use]
    pub fn parse_ack(&self, text: &str) -> ParsedAck {
        let mut bytes = [0; 18];
        let Ok(16) = STANDARD.decode_slice(text, &mut bytes) else { return ParsedAck::Malformed };
        let epoch = u64::from_be_bytes(bytes[..8].try_into().expect("invariant: 8 bytes"));
        let id = u64::from_be_bytes(bytes[8..16].try_into().expect("invariant: 8 bytes"));
        if epoch == self.epoch { ParsedAck::ThisConnection(id) } else { ParsedAck::OtherConnection }
    }

    /// Acknowledges messages. Returns those that were in flight on this connection.
    pub fn acknowledge(&mut self, ids: Vec<u64>) -> Vec<u64> {
        self.connection.acknowledge_all(ids)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::notification_frame::{encode_message, frame_bytes};

    use super::*;

    #[test]
    fn json_body_is_always_json() {
        let cases: [(&[u8], &str); 5] = [
            (br#"{"a": 1.10}"#, r#"{"a": 1.10}"#),
            (b"21.5", "21.5"),
            (b"a,\"b\"\n\nc", r#""a,\"b\"\n\nc""#),
            (b"", r#""""#),
            // The Base64 text of these bytes would also be a JSON number.
            (b"\xd7\x6d\xf8", r#""1234""#),
        ];
        for (body, expected) in cases {
            assert_eq!(json_body(&encode_message(&Message::example(Bytes::new()), "events", body)), expected);
        }
    }

    #[test]
    fn frame_has_the_documented_lines() {
        let message = Message::example(Bytes::from_static(b"{}"));
        let stored = encode_message(&message, "measurements", &message.body);
        assert_eq!(&stored[..], b"/edge/measurements/1001\nCREATE\n\n{}");
        let held = HeldMetadata {
            results: Vec::new(),
            record: None,
            subscription: 1,
            step: 0,
            processors: 0,
            arrived_ms: None,
            error: None,
            set_aside: None,
            api: message.api.clone(),
            kind: None,
            time: "".into(),
        };
        let (original, kind) = decode_held(&message.tenant, &stored, &held).unwrap();
        assert_eq!((&*kind, encode_message(&original, &kind, &original.body)), ("measurements", stored.clone()));
        let longer = encode_message(&message, "measurementsWithChildren", &message.body);
        let original = self::decode_held(&message.tenant, &longer, &held).unwrap().0;
        assert_eq!(frame_bytes(&original, &original.body), MAX_DELIVERY_HEADER_BYTES + longer.len(), "the type counts");
        let frame = render_frame(1, u64::MAX >> 1, std::str::from_utf8(&stored).unwrap());
        assert_eq!(
            frame,
            "AAAAAAAAAAF//////////w==\n/edge/measurements/1001\nCREATE\nmessage-id:9223372036854775807\n\n{}"
        );
        assert_eq!(frame.len(), stored.len() + MAX_DELIVERY_HEADER_BYTES);
    }
}
