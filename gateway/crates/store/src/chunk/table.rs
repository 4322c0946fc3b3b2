//! The statements that change `measurement_chunk`, and the rows that its chunks supersede.

use super::{EncodedChunk, Position};
use crate::measurements::index::INDEX_NEW;
use crate::{Statement, Value};

/// The largest value of the view `chunk_span`.
const MAX_SPAN: u64 = 1 << 62;

/// Rounds the length of a range up to a value of the view `chunk_span`, which lists the powers of four.
#[must_use]
pub(crate) fn span(length: u64) -> i64 {
    let bits = length.min(MAX_SPAN).next_power_of_two().ilog2();
    1 << bits.next_multiple_of(2)
}

/// Inserts a chunk. Its range must not overlap another chunk of the source.
#[must_use]
pub fn insert(tenant: &str, source: u64, chunk: EncodedChunk) -> Statement {
    let EncodedChunk { first, last, min_id, max_id, count, summary, data } = chunk;
    Statement {
        sql: "INSERT INTO measurement_chunk(tenant, source, first_time, first_id, last_time, last_id, min_id, max_id,
                time_span, id_span, count, summary, data) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Text(tenant.to_owned()),
            Value::Int(source.cast_signed()),
            Value::Int(first.time_ms),
            Value::Int(first.id.cast_signed()),
            Value::Int(last.time_ms),
            Value::Int(last.id.cast_signed()),
            Value::Int(min_id.cast_signed()),
            Value::Int(max_id.cast_signed()),
            Value::Int(span(last.time_ms.abs_diff(first.time_ms))),
            Value::Int(span(max_id - min_id)),
            Value::Int(count as i64),
            Value::Blob(summary.into()),
            Value::Blob(data.into()),
        ],
    }
}

/// Replaces a chunk's summary with another one of the same data.
pub fn replace_summary(chunk_id: i64, summary: Vec<u8>) -> Statement {
    Statement {
        sql: "UPDATE measurement_chunk SET summary = ? WHERE id = ?",
        values: vec![Value::Blob(summary.into()), Value::Int(chunk_id)],
    }
}

/// The statement that removes one chunk's row.
pub fn delete(chunk_id: i64) -> Statement {
    Statement { sql: "DELETE FROM measurement_chunk WHERE id = ?", values: vec![Value::Int(chunk_id)] }
}

/// Takes rows of one source out of `measurement_place`, and marks them for the sweep. `positions` must ascend.
/// `has_recent` says whether some of them were not yet in `measurement_by_source` when they were read.
pub fn supersede(tenant: &str, source: u64, positions: &[Position], has_recent: bool) -> Vec<Statement> {
    let (Some(first), Some(last)) = (positions.first(), positions.last()) else { return Vec::new() };
    let ids: Vec<u64> = positions.iter().map(|position| position.id).collect();
    let ids = json_array(&ids);
    let mut statements = Vec::new();
    if has_recent {
        // A row above the watermark is in the view without having an entry that could be deleted.
        statements.extend(INDEX_NEW.map(|sql| Statement { sql, values: Vec::new() }));
        statements.push(Statement {
            sql: "DELETE FROM measurement_recent WHERE id IN (SELECT value FROM json_each(?))",
            values: vec![ids.clone()],
        });
    }
    // The range alone is not enough, because late data may have arrived in it since it was read.
    statements.push(Statement {
        sql: "DELETE FROM measurement_by_source WHERE source = ? AND (time, id) >= (?, ?) AND (time, id) <= (?, ?)
                AND +id IN (SELECT value FROM json_each(?))",
        values: vec![
            Value::Int(source.cast_signed()),
            Value::Int(first.time_ms),
            Value::Int(first.id.cast_signed()),
            Value::Int(last.time_ms),
            Value::Int(last.id.cast_signed()),
            ids,
        ],
    });
    statements.push(Statement {
        sql: "INSERT INTO measurement_sweep(tenant, first_time, last_time) VALUES (?1, ?2, ?3)
              ON CONFLICT DO UPDATE SET first_time = min(first_time, ?2), last_time = max(last_time, ?3)",
        values: vec![Value::Text(tenant.to_owned()), Value::Int(first.time_ms), Value::Int(last.time_ms)],
    });
    statements
}

/// Deletes rows of `measurement`. Ids without a row are ignored.
pub fn delete_rows(ids: &[u64]) -> Statement {
    Statement {
        sql: "DELETE FROM measurement WHERE id IN (SELECT value FROM json_each(?))",
        values: vec![json_array(ids)],
    }
}

/// Deletes a source's superseded rows. This scans those of all sources, so prefer [`delete_rows`].
pub fn delete_superseded(source: u64) -> Statement {
    Statement {
        sql: "DELETE FROM measurement WHERE id IN (SELECT id FROM measurement_superseded WHERE source = ?)",
        values: vec![Value::Int(source.cast_signed())],
    }
}

/// Records that the tenant has no superseded rows before `time_ms`, or none at all.
pub fn advance_sweep(tenant: &str, time_ms: Option<i64>) -> Statement {
    let tenant = Value::Text(tenant.to_owned());
    match time_ms {
        Some(time_ms) => Statement {
            sql: "UPDATE measurement_sweep SET first_time = ? WHERE tenant = ?",
            values: vec![Value::Int(time_ms), tenant],
        },
        None => Statement { sql: "DELETE FROM measurement_sweep WHERE tenant = ?", values: vec![tenant] },
    }
}

fn json_array(ids: &[u64]) -> Value {
    Value::Text(serde_json::to_string(ids).expect("invariant: numbers always serialize"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_rounded_up_to_a_power_of_four() {
        assert_eq!([0, 1, 2, 4, 5, 16, 17, u64::MAX].map(span), [1, 1, 4, 4, 16, 16, 64, 1 << 62]);
    }
}
