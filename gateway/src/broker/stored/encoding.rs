//! The protobuf messages in the broker's tables. Their tags must never change.

use crate::broker::queue::InFlightRecord;
use crate::mqtt::codec::SubscriptionOptions;

const QOS: i64 = 0x03;
const NO_LOCAL: i64 = 0x04;
const RETAIN_AS_PUBLISHED: i64 = 0x08;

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
}

/// `mqtt_session.in_flight`
#[derive(prost::Message)]
pub(super) struct InFlightList {
    #[prost(message, repeated, tag = "1")]
    pub(super) messages: Vec<InFlightRecord>,
    /// The filters whose retained messages the client has not all acknowledged.
    #[prost(string, repeated, tag = "2")]
    pub(super) awaiting_retained: Vec<String>,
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
