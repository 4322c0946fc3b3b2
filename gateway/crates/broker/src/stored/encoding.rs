//! The protobuf messages in the broker's tables. Their tags must never change.

use prost::Message as _;
use tidegate_server::mqtt::codec::SubscriptionOptions;
use tidegate_server::mqtt::message::DeliveryOptions;

use crate::queue::InFlightRecord;

const QOS: i64 = 0x03;
const NO_LOCAL: i64 = 0x04;
const RETAIN_AS_PUBLISHED: i64 = 0x08;
/// The first byte of each element of [`ReceiverList::receivers`]: the tag 1, and the wire type for a message.
const RECEIVER_KEY: u8 = 0x0A;
/// The usable part of a database page, and what a row of `mqtt_message` adds to its blobs.
const PAGE_BYTES: usize = 4_088;
const ROW_OVERHEAD_BYTES: usize = 24;

/// `mqtt_message.receivers`
#[derive(prost::Message)]
pub(super) struct ReceiverList {
    #[prost(message, repeated, tag = "1")]
    pub(super) receivers: Vec<ReceiverRecord>,
    /// The size with which the message counts in a queue.
    #[prost(uint64, tag = "2")]
    pub(super) message_bytes: u64,
}

#[derive(prost::Message)]
pub(super) struct ReceiverRecord {
    #[prost(int64, tag = "1")]
    pub(super) session: i64,
    /// Otherwise the QoS is 1.
    #[prost(bool, tag = "2")]
    pub(super) is_qos_2: bool,
    #[prost(bool, tag = "3")]
    pub(super) retain: bool,
    #[prost(uint32, repeated, tag = "4")]
    pub(super) subscription_ids: Vec<u32>,
    /// This many ids directly below the row's do not name the session. 0 if that is unknown.
    #[prost(uint32, tag = "5")]
    pub(super) gap: u32,
}

impl ReceiverRecord {
    pub(super) fn into_options(self) -> DeliveryOptions {
        let qos = 1 + u8::from(self.is_qos_2);
        DeliveryOptions {
            qos,
            retain: self.retain,
            subscription_ids: self.subscription_ids.into(),
            ..Default::default()
        }
    }

    /// The bytes with which each encoded record of a session starts.
    pub(super) fn prefix_of(session: i64) -> Vec<u8> {
        Self { session, ..Self::default() }.encode_to_vec()
    }
}

/// The part of a [`ReceiverRecord`] that a sweep needs.
#[derive(prost::Message)]
pub(super) struct ReceiverSession {
    #[prost(int64, tag = "1")]
    pub(super) session: i64,
}

/// Splits an encoded [`ReceiverList`] into its records without decoding them. Each of a row's receivers reads the row,
/// so decoding the whole list would take quadratic time.
pub(super) struct EncodedReceivers<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for EncodedReceivers<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut bytes = self.0.strip_prefix(&[RECEIVER_KEY])?;
        let length = prost::decode_length_delimiter(&mut bytes).ok()?;
        let (record, rest) = bytes.split_at_checked(length)?;
        self.0 = rest;
        Some(record)
    }
}

/// Estimates the disk space of a row of `mqtt_message` from the size of its blobs. Small rows leave the end of their
/// page unused. A large one has overflow pages, and on average half a page more.
pub(super) fn row_disk_bytes(blob_bytes: usize) -> u32 {
    let bytes = blob_bytes + ROW_OVERHEAD_BYTES;
    let estimate = match PAGE_BYTES / bytes {
        0 => bytes + bytes / 256 + PAGE_BYTES / 2,
        rows_per_page => PAGE_BYTES.div_ceil(rows_per_page),
    };
    estimate as u32
}

/// Follows the message in `mqtt_retained.message`. Its tags differ from the message's, so each decodes from the blob.
#[derive(prost::Message)]
pub(super) struct RetainedOriginRecord {
    #[prost(string, optional, tag = "12")]
    pub(super) client_id: Option<String>,
    #[prost(string, tag = "13")]
    pub(super) user: String,
    #[prost(bool, tag = "14")]
    pub(super) stays_connected: bool,
    #[prost(bool, tag = "15")]
    pub(super) awaits_inputs: bool,
}

/// `mqtt_session.in_flight`
#[derive(prost::Message)]
pub(super) struct InFlightList {
    #[prost(message, repeated, tag = "1")]
    pub(super) messages: Vec<InFlightRecord>,
    /// The filters whose retained messages the client has not all acknowledged.
    #[prost(string, repeated, tag = "2")]
    pub(super) awaiting_retained: Vec<String>,
    /// The delay of the will of a connected client, for which `will_due` is NULL.
    #[prost(uint32, tag = "3")]
    pub(super) will_delay_seconds: u32,
    /// The packet id of the last message that was sent. 0 if that is unknown.
    #[prost(uint32, tag = "4")]
    pub(super) last_packet_id: u32,
}

/// Encodes `mqtt_subscription.options`.
pub(super) fn encode_options(options: SubscriptionOptions) -> i64 {
    let flag = |is_set: bool, bit: i64| if is_set { bit } else { 0 };
    i64::from(options.qos) | flag(options.no_local, NO_LOCAL) | flag(options.retain_as_published, RETAIN_AS_PUBLISHED)
}

pub(super) fn decode_options(flags: i64, identifier: Option<u32>) -> SubscriptionOptions {
    let (no_local, retain_as_published) = (flags & NO_LOCAL != 0, flags & RETAIN_AS_PUBLISHED != 0);
    SubscriptionOptions { qos: (flags & QOS) as u8, no_local, retain_as_published, identifier }
}
