//! The rows of the table `replay`.
//!
//! `consumer` is negated for a refill. `spec` and `progress` are JSON. `batch` is empty, or else a zlib stream of
//! messages. The frames are so similar that compressing them saves most of what a replay would write to the disk.
//!
//! A message has these parts, with big-endian integers:
//!
//! | bytes | content |
//! |---|---|
//! | 4 | Two flags, and the number that is added to `first_message` to give its id |
//! | 8 | With [`HAS_OWN_ID`], the id that it has instead |
//! | 16 | With [`HAS_RECORD`], the id and the time of its record |
//! | 4 | The length of its frame, which follows |

use std::io::{self, Read as _, Write as _};

use bytes::{Buf as _, Bytes};
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use sqlx::SqlitePool;
use tidegate_base::message::RecordRef;
use tidegate_base::process::background::give_way;
use tidegate_engine::backlog::{ReplayKind, ReplayReceiver, ReplayedMessage, TopicKey};
use tidegate_store::{Statement, Value};

use super::plan::ReplaySpec;
use super::progress::Progress;

/// Each write to the encoder has a fixed cost, and other threads wait for its end.
const COMPRESSION_STEP_BYTES: usize = 32 << 10;
const HAS_OWN_ID: u32 = 1 << 31;
const HAS_RECORD: u32 = 1 << 30;

pub(super) struct StoredReplay {
    pub(super) id: u64,
    pub(super) topic: TopicKey,
    pub(super) consumer: String,
    pub(super) kind: ReplayKind,
    pub(super) spec: ReplaySpec,
    pub(super) progress: Progress,
    /// The messages with their ids, or `None` if the batch is damaged.
    pub(super) batch: Option<Vec<(u64, ReplayedMessage)>>,
}

pub(super) async fn load_all(store: &SqlitePool) -> sqlx::Result<Vec<StoredReplay>> {
    let sql =
        "SELECT replay.id, tenant, topic.name, consumer.name, spec, progress, first_message, batch, replay.consumer < 0
               FROM replay JOIN consumer ON consumer.id = abs(replay.consumer) JOIN topic ON topic.id = consumer.topic";
    type ReplayRow = (u64, String, String, String, String, String, u64, Vec<u8>, bool);
    let rows: Vec<ReplayRow> = sqlx::query_as(sql).fetch_all(store).await?;
    let parse = |(id, tenant, topic, consumer, spec, progress, first_message, batch, is_refill): ReplayRow| {
        let (Ok(spec), Ok(progress)) = (serde_json::from_str(&spec), serde_json::from_str(&progress)) else {
            tracing::error!(tenant, topic, consumer, "a stored replay is damaged; start it again");
            return None;
        };
        let topic = TopicKey { tenant: tenant.as_str().into(), name: topic.into(), non_persistent: false };
        let kind = if is_refill { ReplayKind::Refill } else { ReplayKind::Manual };
        Some(StoredReplay { id, topic, consumer, kind, spec, progress, batch: decode_batch(&batch, first_message) })
    };
    Ok(rows.into_iter().filter_map(parse).collect())
}

/// The id, the specification and the progress of a receiver's refill, unless it has none or the row is damaged.
pub(super) async fn load_refill(
    store: &SqlitePool,
    receiver: &ReplayReceiver,
) -> sqlx::Result<Option<(u64, ReplaySpec, Progress)>> {
    let query = sqlx::query_as("SELECT id, spec, progress FROM replay WHERE consumer = ?").bind(receiver.row_key());
    let row: Option<(u64, String, String)> = query.fetch_optional(store).await?;
    Ok(row.and_then(|(id, spec, progress)| {
        Some((id, serde_json::from_str(&spec).ok()?, serde_json::from_str(&progress).ok()?))
    }))
}

fn to_text(value: &impl serde::Serialize) -> Value {
    Value::Text(serde_json::to_string(value).expect("invariant: strings and numbers always serialize"))
}

/// Subscription number N of the replay stores its plugin state under the owner `id + N`.
pub(super) fn insert(id: u64, receiver: &ReplayReceiver, spec: &ReplaySpec, progress: &Progress) -> Statement {
    let last_owner = id + spec.owner_count() - 1;
    let mut values = [id.cast_signed(), last_owner.cast_signed(), receiver.row_key()].map(Value::Int).to_vec();
    values.extend([to_text(spec), to_text(progress)]);
    let sql = "INSERT INTO replay(id, last_owner, consumer, spec, progress, first_message, batch)
               SELECT ?1, ?2, ?3, ?4, ?5, 0, x'' FROM consumer WHERE id = abs(?3)";
    Statement { sql, values }
}

pub(super) fn update_progress(receiver: &ReplayReceiver, progress: &Progress) -> Statement {
    let values = vec![to_text(progress), Value::Int(receiver.row_key())];
    Statement { sql: "UPDATE replay SET progress = ? WHERE consumer = ?", values }
}

/// `batch` comes from [`encode_batch`].
pub(super) fn update_batch(receiver: &ReplayReceiver, batch: Bytes) -> Statement {
    let values = vec![Value::Blob(batch), Value::Int(receiver.row_key())];
    Statement { sql: "UPDATE replay SET batch = ? WHERE consumer = ?", values }
}

pub(super) fn delete_state(id: u64) -> Statement {
    let sql = "DELETE FROM plugin_state WHERE owner BETWEEN ?1 AND (SELECT last_owner FROM replay WHERE id = ?1)";
    Statement { sql, values: vec![Value::Int(id.cast_signed())] }
}

pub(super) fn delete(receiver: &ReplayReceiver) -> Statement {
    Statement { sql: "DELETE FROM replay WHERE consumer = ?", values: vec![Value::Int(receiver.row_key())] }
}

/// `pending` are the unacknowledged messages of earlier batches, with their ids.
pub(super) fn encode_batch(pending: &[(u64, ReplayedMessage)], new: &[ReplayedMessage]) -> Bytes {
    if pending.is_empty() && new.is_empty() {
        return Bytes::new();
    }
    let pending = pending.iter().map(|(id, message)| (HAS_OWN_ID, Some(*id), message));
    let messages = pending.chain((0..).zip(new).map(|(number, message)| (number, None, message)));
    let compress = || -> io::Result<Vec<u8>> {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        let mut plain = Vec::new();
        for (head, own_id, ReplayedMessage { frame, record }) in messages {
            plain.extend((head | record.map_or(0, |_| HAS_RECORD)).to_be_bytes());
            if let Some(id) = own_id {
                plain.extend(id.to_be_bytes());
            }
            if let Some(RecordRef { id, time_ms }) = record {
                plain.extend(id.to_be_bytes());
                plain.extend(time_ms.to_be_bytes());
            }
            plain.extend(u32::try_from(frame.len()).expect("invariant: frames are limited").to_be_bytes());
            plain.extend_from_slice(frame);
            if plain.len() >= COMPRESSION_STEP_BYTES {
                encoder.write_all(&plain)?;
                plain.clear();
                give_way();
            }
        }
        encoder.write_all(&plain)?;
        encoder.finish()
    };
    compress().expect("invariant: writing to memory succeeds").into()
}

fn decode_batch(stored: &[u8], first_id: u64) -> Option<Vec<(u64, ReplayedMessage)>> {
    let mut plain = Vec::new();
    if !stored.is_empty() {
        ZlibDecoder::new(stored).read_to_end(&mut plain).ok()?;
    }
    let mut plain = Bytes::from(plain);
    let mut messages = Vec::new();
    while plain.has_remaining() {
        let head = plain.try_get_u32().ok()?;
        let number = head & !(HAS_OWN_ID | HAS_RECORD);
        let id = if head & HAS_OWN_ID == 0 { first_id + u64::from(number) } else { plain.try_get_u64().ok()? };
        let mut record = None;
        if head & HAS_RECORD != 0 {
            record = Some(RecordRef { id: plain.try_get_u64().ok()?, time_ms: plain.try_get_i64().ok()? });
        }
        let length = plain.try_get_u32().ok()? as usize;
        let frame = (length <= plain.len()).then(|| plain.split_to(length))?;
        messages.push((id, ReplayedMessage { frame, record }));
    }
    Some(messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_decoded_whole_or_not_at_all() {
        let record = Some(RecordRef { id: 5, time_ms: -1 });
        let messages = [(7, "pending", record), (100, "", None), (101, "last", record)]
            .map(|(id, text, record)| (id, ReplayedMessage { frame: text.into(), record }));
        let stored = encode_batch(&messages[..1], &[messages[1].1.clone(), messages[2].1.clone()]);
        assert_eq!(decode_batch(&stored, 100), Some(messages.to_vec()));
        assert_eq!(decode_batch(&encode_batch(&[], &[]), 100), Some(Vec::new()));
        let mut damaged = stored.to_vec();
        damaged[stored.len() / 2] ^= 1;
        assert_eq!(decode_batch(&damaged, 100), None);
        assert_eq!(decode_batch(&stored[..stored.len() / 2], 100), None);
    }

    #[test]
    fn batch_of_version_0_5_is_decoded() {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(b"\0\0\0\x07\0\0\0\x02hi").expect("memory accepts it");
        let message = ReplayedMessage { frame: "hi".into(), record: None };
        assert_eq!(decode_batch(&encoder.finish().expect("memory accepts it"), 100), Some(vec![(107, message)]));
    }
}
