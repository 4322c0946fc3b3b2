//! The size of an input's stored messages, and the statements that change their rows.

use prost::Message as _;
use tidegate_base::raw_message::RawMessage;
use tidegate_store::{Statement, Value};

/// The quota overhead per message, which bounds the number of small messages.
const MESSAGE_OVERHEAD_BYTES: u32 = 64;
/// A batch has at most this size, unless it is one message.
pub(crate) const MAX_BATCH_BYTES: u64 = 1 << 20;

pub(crate) const DELETE_WAITING: &str =
    "DELETE FROM input_message WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";
pub(crate) const DELETE_HELD: &str =
    "DELETE FROM input_held WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";

/// What a message with this encoded length counts towards the quota.
pub(crate) fn quota_size(encoded_bytes: usize) -> u32 {
    u32::try_from(encoded_bytes).unwrap_or(u32::MAX).saturating_add(MESSAGE_OVERHEAD_BYTES)
}

/// Builds statements for the input with this id.
#[derive(Clone, Copy)]
pub(crate) struct InputRows(pub(crate) u64);

impl InputRows {
    /// A statement whose parameters are the input's id and `numbers`.
    pub(crate) fn statement<const N: usize>(self, sql: &'static str, numbers: [u64; N]) -> Statement {
        let values = [self.0].into_iter().chain(numbers).map(|number| Value::Int(number.cast_signed()));
        Statement { sql, values: values.collect() }
    }

    /// Stores a waiting message or a sample, unless the input has been deleted in the meantime.
    pub(crate) fn insert_statement(self, seq: u64, message: &RawMessage) -> Statement {
        let sql = "INSERT INTO input_message(input, seq, message) SELECT ?1, ?2, ?3 FROM input WHERE id = ?1";
        let encoded = Value::Blob(message.encode_to_vec().into());
        Statement { sql, values: vec![Value::Int(self.0.cast_signed()), Value::Int(seq.cast_signed()), encoded] }
    }

    /// Stores how far a stream has been read, or the state of the session at another broker.
    pub(crate) fn source_position_statement(self, position: Option<String>) -> Statement {
        let mut statement = self.statement("UPDATE input SET source_position = ?2 WHERE id = ?1", []);
        statement.values.push(position.map_or(Value::Null, Value::Text));
        statement
    }

    /// A statement whose parameters are the input's id and a JSON array of `seqs`, or `None` if there are none.
    pub(crate) fn list_statement(self, sql: &'static str, seqs: &[u64]) -> Option<Statement> {
        let values = || vec![Value::Int(self.0.cast_signed()), Value::Text(serde_json::Value::from(seqs).to_string())];
        (!seqs.is_empty()).then(|| Statement { sql, values: values() })
    }
}
