//! The rows of the table `replay`.
//!
//! `spec` and `progress` are JSON. `batch` is empty, or else a zlib stream of messages, each of which is its number and
//! its length as big-endian 32-bit integers, followed by its frame. The frames are so similar that compressing them
//! saves most of what a replay would write to the disk.

use std::io::{self, Read as _, Write as _};

use bytes::{Buf as _, Bytes};
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use sqlx::SqlitePool;
use tidegate_base::process::background::give_way;
use tidegate_engine::backlog::{ReplayedMessage, TopicKey};
use tidegate_store::{Statement, Value};

use super::plan::ReplaySpec;
use super::progress::Progress;

/// Each write to the encoder has a fixed cost, and other threads wait for its end.
const COMPRESSION_STEP_BYTES: usize = 32 << 10;

pub(super) struct StoredReplay {
    pub(super) id: u64,
    pub(super) topic: TopicKey,
    pub(super) consumer: String,
    pub(super) spec: ReplaySpec,
    pub(super) progress: Progress,
    pub(super) first_message: u64,
    /// `None` if the batch is damaged.
    pub(super) batch: Option<Vec<ReplayedMessage>>,
}

pub(super) async fn load_all(store: &SqlitePool) -> sqlx::Result<Vec<StoredReplay>> {
    let sql = "SELECT replay.id, tenant, topic.name, consumer.name, spec, progress, first_message, batch FROM replay
               JOIN consumer ON consumer.id = replay.consumer JOIN topic ON topic.id = consumer.topic";
    type ReplayRow = (u64, String, String, String, String, String, u64, Vec<u8>);
    let rows: Vec<ReplayRow> = sqlx::query_as(sql).fetch_all(store).await?;
    let parse = |(id, tenant, topic, consumer, spec, progress, first_message, batch): ReplayRow| {
        let (Ok(spec), Ok(progress)) = (serde_json::from_str(&spec), serde_json::from_str(&progress)) else {
            tracing::error!(tenant, topic, consumer, "a stored replay is damaged; start it again");
            return None;
        };
        let topic = TopicKey { tenant: tenant.as_str().into(), name: topic.into(), non_persistent: false };
        Some(StoredReplay { id, topic, consumer, spec, progress, first_message, batch: decode_batch(&batch) })
    };
    Ok(rows.into_iter().filter_map(parse).collect())
}

fn to_text(value: &impl serde::Serialize) -> Value {
    Value::Text(serde_json::to_string(value).expect("invariant: strings and numbers always serialize"))
}

/// Subscription number N of the replay stores its plugin state under the owner `id + N`.
pub(super) fn insert(id: u64, consumer: u64, spec: &ReplaySpec, progress: &Progress) -> Statement {
    let last_owner = id + spec.subscriptions.len() as u64 - 1;
    let mut values = [id, last_owner, consumer].map(|id| Value::Int(id.cast_signed())).to_vec();
    values.extend([to_text(spec), to_text(progress)]);
    let sql = "INSERT INTO replay(id, last_owner, consumer, spec, progress, first_message, batch)
               SELECT ?1, ?2, id, ?4, ?5, 0, x'' FROM consumer WHERE id = ?3";
    Statement { sql, values }
}

/// `batch` comes from [`encode_batch`].
pub(super) fn update(id: u64, progress: &Progress, batch: Bytes) -> Statement {
    let values = vec![to_text(progress), Value::Blob(batch), Value::Int(id.cast_signed())];
    Statement { sql: "UPDATE replay SET progress = ?, batch = ? WHERE id = ?", values }
}

pub(super) fn delete_state(id: u64) -> Statement {
    let sql = "DELETE FROM plugin_state WHERE owner BETWEEN ?1 AND (SELECT last_owner FROM replay WHERE id = ?1)";
    Statement { sql, values: vec![Value::Int(id.cast_signed())] }
}

pub(super) fn delete(consumer: u64) -> Statement {
    Statement { sql: "DELETE FROM replay WHERE consumer = ?", values: vec![Value::Int(consumer.cast_signed())] }
}

pub(super) fn encode_batch(messages: &[ReplayedMessage]) -> Bytes {
    if messages.is_empty() {
        return Bytes::new();
    }
    let compress = || -> io::Result<Vec<u8>> {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        let mut plain = Vec::new();
        for ReplayedMessage { number, frame } in messages {
            plain.extend(number.to_be_bytes());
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

fn decode_batch(stored: &[u8]) -> Option<Vec<ReplayedMessage>> {
    let mut plain = Vec::new();
    if !stored.is_empty() {
        ZlibDecoder::new(stored).read_to_end(&mut plain).ok()?;
    }
    let mut plain = Bytes::from(plain);
    let mut messages = Vec::new();
    while plain.has_remaining() {
        let number = plain.try_get_u32().ok()?;
        let length = plain.try_get_u32().ok()? as usize;
        let frame = (length <= plain.len()).then(|| plain.split_to(length))?;
        messages.push(ReplayedMessage { number, frame });
    }
    Some(messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_decoded_whole_or_not_at_all() {
        let messages =
            [(0, "first"), (7, ""), (9, "last")].map(|(number, text)| ReplayedMessage { number, frame: text.into() });
        let stored = encode_batch(&messages);
        assert_eq!(decode_batch(&stored), Some(messages.to_vec()));
        assert_eq!(decode_batch(&encode_batch(&[])), Some(Vec::new()));
        let mut damaged = stored.to_vec();
        damaged[stored.len() / 2] ^= 1;
        assert_eq!(decode_batch(&damaged), None);
        assert_eq!(decode_batch(&stored[..stored.len() / 2]), None);
    }
}
