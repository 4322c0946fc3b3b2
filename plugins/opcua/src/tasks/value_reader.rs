//! Reads values of which nothing is known yet.
//!
//! A server in front of a dead machine can need a second for each of its values, and many servers answer nothing else
//! meanwhile. So requests start small, grow while they are quick, and end once too much time has been lost.

use super::context::TaskContext;
use crate::binary::{DataValue, NodeId, Result, status};
use crate::connection::operations::ValueSource;

/// A read that takes this long, and has a bad result, has probably waited for dead equipment.
pub(super) const SLOW_READ_MS: u64 = 500;
const FIRST_COUNT: usize = 4;
const MAX_LOST_MS: u64 = 4000;

pub(super) struct ValueReader {
    source: ValueSource,
    lost_ms: u64,
}

impl ValueReader {
    pub(super) fn new(source: ValueSource) -> Self {
        Self { source, lost_ms: 0 }
    }

    /// Returns one result for each node. Those that were left out are BadTimeout.
    pub(super) async fn read(&mut self, context: &TaskContext, nodes: &[NodeId]) -> Result<Vec<DataValue>> {
        let mut values = Vec::new();
        let mut count = FIRST_COUNT;
        while values.len() < nodes.len() && self.lost_ms < MAX_LOST_MS {
            let started = context.client.now();
            let end = nodes.len().min(values.len() + count);
            let batch = context.read_values(&nodes[values.len()..end], self.source).await?;
            let elapsed_ms = context.client.now() - started;
            if elapsed_ms >= SLOW_READ_MS && batch.iter().any(|data| data.status.is_bad()) {
                self.lost_ms += elapsed_ms;
                count = FIRST_COUNT;
            } else {
                count *= 2;
            }
            values.extend(batch);
        }
        values.resize_with(nodes.len(), || DataValue::failed(status::TIMEOUT));
        Ok(values)
    }
}
