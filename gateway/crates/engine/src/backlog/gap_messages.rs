//! Gap messages. If they are enabled, a consumer that missed messages gets one ordinary message that reports the loss,
//! and acknowledges it like any other.
//!
//! A gap takes the id of the newest message that it replaces, so it is delivered in order. It does not count towards
//! the quota. Further losses are merged into a gap until it is delivered, so a consumer has at most one gap besides
//! those in flight. Messages that a full topic skipped never had an id, so their gap takes a new one and follows the
//! backlog.
//!
//! `GAP_FLAG` distinguishes a gap from the message whose id it takes, so a late acknowledgement of the lost message
//! does not acknowledge the gap.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use tidegate_base::message::{Action, Tenant};
use tidegate_base::notification_frame;
use tidegate_base::time::timestamps;
use tidegate_store::{Statement, StoreError, Value, WriteConnection};

use super::missed_messages::MissReason;
use super::topic_key::TopicKey;
use crate::consumer::{MessageOrigin, MessageRef, Slot};
use crate::losses::Loss;

/// Distinguishes a gap from the lost message with the same id, so that a late acknowledgement of that message does not
/// acknowledge the gap.
const GAP_FLAG: u64 = 1 << 63;
/// In a shared consumer, gaps go to the member that owns this slot.
const GAP_SLOT: Slot = 0;

/// Strips the gap flag from a claimed id, which gives the `message-id` that the client sees.
#[must_use]
pub fn message_id(id: u64) -> u64 {
    id & !GAP_FLAG
}

/// The claimed id of the gap that has taken the id of a lost message.
pub(crate) fn gap_id(message_id: u64) -> u64 {
    message_id | GAP_FLAG
}

/// Whether a claimed id refers to a gap.
pub(crate) fn is_gap(id: u64) -> bool {
    id & GAP_FLAG != 0
}

/// Describes a gap to a consumer group.
pub(super) fn message_ref(id: u64) -> MessageRef {
    MessageRef { id, slot: GAP_SLOT, len: 0, origin: MessageOrigin::Other }
}

/// An unacknowledged report of missed messages. Times are wall time, in ms since the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    /// Why the newest of the messages was dropped.
    pub(super) reason: MissReason,
    pub(super) missed: u64,
    pub(super) first_ms: i64,
    pub(super) last_ms: i64,
}

impl Gap {
    /// Combines this gap with a newer one.
    pub(super) fn merge(self, newer: Self) -> Self {
        Self {
            reason: newer.reason,
            missed: self.missed + newer.missed,
            first_ms: self.first_ms.min(newer.first_ms),
            last_ms: self.last_ms.max(newer.last_ms),
        }
    }

    pub(super) fn to_loss(self, topic: &TopicKey, consumer: &str) -> Loss {
        Loss::of_consumer(topic, consumer, self.reason.into(), self.missed, self.first_ms..=self.last_ms)
    }

    /// Encodes the gap in the stored form of a message.
    fn encode(&self, tenant: &Tenant, consumer: &str) -> Bytes {
        let Self { reason, missed, first_ms, last_ms } = *self;
        let mut body = format!(r#"{{"missed":{missed},"from":""#).into_bytes();
        timestamps::write(first_ms, &mut body);
        body.extend_from_slice(br#"","to":""#);
        timestamps::write(last_ms, &mut body);
        body.extend_from_slice(format!(r#"","reason":"{}"}}"#, reason.as_str()).as_bytes());
        notification_frame::encode_frame(tenant, "gap", consumer, Action::Create, "", &body)
    }
}

/// The gaps of one consumer, by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Gaps(BTreeMap<u64, Gap>);

impl Gaps {
    pub(super) fn contains(&self, id: u64) -> bool {
        self.0.contains_key(&id)
    }

    /// Sets the gap flag on those claimed `ids` that are gaps.
    pub(super) fn flag_gaps(&self, ids: &mut [u64]) {
        if !self.0.is_empty() {
            ids.iter_mut().filter(|id| self.contains(**id)).for_each(|id| *id |= GAP_FLAG);
        }
    }

    /// Encodes those of `ids` that are gaps. `count_received` says how many messages of a range the client has after all.
    pub(super) fn encode_all(
        &self,
        ids: &[u64],
        tenant: &Tenant,
        consumer: &str,
        count_received: impl Fn(RangeInclusive<u64>) -> u64,
    ) -> Vec<(u64, Bytes)> {
        let encode = |id: u64| {
            let gap = self.0.get(&id)?;
            let first_id = self.0.range(..id).next_back().map_or(0, |(previous_id, _)| previous_id + 1);
            let missed = gap.missed.saturating_sub(count_received(first_id..=id));
            Some(Gap { missed, ..*gap }.encode(tenant, consumer))
        };
        ids.iter().filter(|id| is_gap(**id)).filter_map(|id| Some((*id, encode(message_id(*id))?))).collect()
    }

    /// Removes the gaps among `ids` from both `self` and `ids`. Returns true if `self` had any of them.
    pub(super) fn acknowledge(&mut self, ids: &mut Vec<u64>) -> bool {
        let previous_len = self.0.len();
        ids.retain(|id| {
            if is_gap(*id) {
                self.0.remove(&message_id(*id));
            }
            !is_gap(*id)
        });
        self.0.len() < previous_len
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = u64> + '_ {
        self.0.keys().rev().copied()
    }

    /// Adds a gap, merging it with the one at `merge_with`. The result has the higher of the two ids.
    pub(super) fn add(&mut self, id: u64, gap: Gap, merge_with: Option<u64>) {
        let older = merge_with.and_then(|older| self.0.remove_entry(&older));
        let (id, gap) = older.map_or((id, gap), |(older_id, older)| (older_id.max(id), older.merge(gap)));
        self.0.insert(id, gap);
    }

    pub(super) fn insert(&mut self, id: u64, gap: Gap) {
        self.0.insert(id, gap);
    }

    /// The gaps that `before` lacks or has with other contents.
    pub(super) fn new_since(&self, before: &Self) -> impl Iterator<Item = (u64, Gap)> {
        self.0.iter().filter(|(id, gap)| before.0.get(id) != Some(gap)).map(|(id, gap)| (*id, *gap))
    }
}

/// Pending changes to the `gap` table.
#[derive(Default)]
pub(super) struct GapRows {
    deleted: Vec<(i64, u64)>,
    inserted: Vec<(i64, u64, &'static str, u64, i64, i64)>,
}

impl GapRows {
    /// Records the difference between a consumer's old and new gaps.
    pub(super) fn add(&mut self, consumer: i64, before: &Gaps, after: &Gaps) {
        self.deleted.extend(before.new_since(after).map(|(id, _)| (consumer, id)));
        let to_row = |(id, Gap { reason, missed, first_ms, last_ms })| {
            (consumer, id, reason.as_str(), missed, first_ms, last_ms)
        };
        self.inserted.extend(after.new_since(before).map(to_row));
    }

    pub(super) fn into_statements(self) -> impl Iterator<Item = Statement> {
        let delete = "DELETE FROM gap WHERE (consumer, id) IN (SELECT value->>0, value->>1 FROM json_each(?))";
        let insert = "INSERT INTO gap(consumer, id, reason, missed, first, last)
                      SELECT value->>0, value->>1, value->>2, value->>3, value->>4, value->>5 FROM json_each(?)";
        let deleted = (!self.deleted.is_empty()).then(|| (delete, serde_json::to_string(&self.deleted)));
        let inserted = (!self.inserted.is_empty()).then(|| (insert, serde_json::to_string(&self.inserted)));
        [deleted, inserted].into_iter().flatten().map(|(sql, rows)| {
            let rows = rows.expect("invariant: numbers and strings always serialize");
            Statement { sql, values: vec![Value::Text(rows)] }
        })
    }
}

/// Loads all gaps as (topic row id, consumer name, gap id, gap).
pub(super) async fn load(write_connection: &mut WriteConnection) -> Result<Vec<(i64, String, u64, Gap)>, StoreError> {
    let rows: Vec<(i64, String, i64, String, i64, i64, i64)> = sqlx::query_as(
        "SELECT topic, name, gap.id, reason, missed, first, last FROM gap JOIN consumer ON gap.consumer = consumer.id",
    )
    .fetch_all(write_connection.connection())
    .await?;
    let parse_row = |(topic, name, id, reason, missed, first_ms, last_ms): (_, _, i64, String, i64, _, _)| {
        let reason = reason.parse().map_err(|error: &str| sqlx::Error::Decode(error.into()))?;
        Ok((topic, name, id.cast_unsigned(), Gap { reason, missed: missed.cast_unsigned(), first_ms, last_ms }))
    };
    rows.into_iter().map(parse_row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap(reason: MissReason, missed: u64, first_ms: i64, last_ms: i64) -> Gap {
        Gap { reason, missed, first_ms, last_ms }
    }

    #[test]
    fn gap_is_encoded_like_a_message() {
        let mut gaps = Gaps::default();
        gaps.add(7, gap(MissReason::Expired, 3, 1_630_672_141_664, 1_630_672_200_000), None);
        let mut ids = [6, 7];
        gaps.flag_gaps(&mut ids);
        assert_eq!(ids.map(message_id), [6, 7]);
        let encoded = gaps.encode_all(&ids, &"t".into(), "sub", |_| 0);
        assert_eq!(encoded.len(), 1);
        assert_eq!(
            encoded[0],
            (
                ids[1],
                Bytes::from_static(
                    b"/t/gap/sub\nCREATE\n\n{\"missed\":3,\"from\":\"2021-09-03T12:29:01.664Z\",\
                      \"to\":\"2021-09-03T12:30:00.000Z\",\"reason\":\"expired\"}"
                )
            )
        );
        let mut acknowledged = vec![6, 7];
        assert!(!gaps.acknowledge(&mut acknowledged), "a late acknowledgement of the lost message");
        assert_eq!(acknowledged, [6, 7]);
        let mut acknowledged = ids.to_vec();
        assert!(gaps.acknowledge(&mut acknowledged));
        assert_eq!((acknowledged, gaps), (vec![6], Gaps::default()));
    }

    #[test]
    fn merging_gaps_updates_their_rows() {
        let mut before = Gaps::default();
        before.add(3, gap(MissReason::Expired, 1, 10, 20), None);
        before.add(5, gap(MissReason::Expired, 2, 30, 40), None);
        let mut after = before.clone();
        after.add(9, gap(MissReason::Evicted, 4, 50, 60), Some(5));
        let mut rows = GapRows::default();
        rows.add(77, &before, &after);
        assert_eq!(rows.deleted, [(77, 5)]);
        assert_eq!(rows.inserted, [(77, 9, "evicted", 6, 30, 60)]);
        assert_eq!(rows.into_statements().count(), 2);
        // Merging with a lower id keeps the higher one.
        after.add(8, gap(MissReason::Parked, 1, 70, 70), Some(9));
        let mut rows = GapRows::default();
        rows.add(77, &before, &after);
        assert_eq!((rows.deleted, rows.inserted), (vec![(77, 5)], vec![(77, 9, "parked", 7, 30, 70)]));
    }
}
