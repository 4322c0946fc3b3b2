//! Encodes the rows that one step has gathered, and builds the statements of its commit.

use tidegate_store::chunk::{ChunkRow, Encoded, MAX_BYTES, MAX_ROWS, Position, table};
use tidegate_store::{Statement, chunk};

use super::boundaries::Boundaries;

/// New rows of one source, merged with those of the chunk that they replace.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) source: u64,
    pub(super) replaced_chunk: Option<i64>,
    pub(super) rows: Vec<ChunkRow>,
    /// The rows that are not from the replaced chunk, in ascending order.
    pub(super) new: Vec<Position>,
    /// See [`table::supersede`].
    pub(super) has_recent: bool,
    /// Rows that were passed over, because they are too large or lie inside a damaged chunk.
    pub(super) skipped: Vec<Position>,
}

/// The commit of one step.
#[derive(Default)]
pub(super) struct SealedBatch {
    pub(super) statements: Vec<Statement>,
    pub(super) sealed: u64,
    /// The measurements that stay rows.
    pub(super) unsealable: Vec<Position>,
}

impl SealedBatch {
    pub(super) fn encode(tenant: &str, boundaries: &Boundaries, drafts: Vec<Draft>) -> Self {
        let mut batch = Self::default();
        for draft in drafts {
            batch.add(tenant, boundaries, draft);
        }
        batch
    }

    fn add(&mut self, tenant: &str, boundaries: &Boundaries, mut draft: Draft) {
        self.unsealable.append(&mut draft.skipped);
        let Encoded { chunks, rejected } = draft.encode(boundaries);
        // A measurement from the replaced chunk has no row that it could stay in.
        let would_lose_data = rejected.iter().any(|position| draft.new.binary_search(position).is_err());
        if would_lose_data || rejected.len() == draft.new.len() {
            self.unsealable.append(&mut draft.new);
            return;
        }
        draft.new.retain(|position| rejected.binary_search(position).is_err());
        // Delete first, so that a full store has space for the inserts.
        self.statements.extend(table::supersede(tenant, draft.source, &draft.new, draft.has_recent));
        self.statements.extend(draft.replaced_chunk.map(table::delete));
        self.statements.extend(chunks.into_iter().map(|chunk| table::insert(tenant, draft.source, chunk)));
        self.sealed += draft.new.len() as u64;
        self.unsealable.extend(rejected);
    }
}

impl Draft {
    pub(super) fn body_bytes(&self) -> usize {
        self.rows.iter().map(|row| row.body.len()).sum()
    }

    pub(super) fn encode(&mut self, boundaries: &Boundaries) -> Encoded {
        self.rows.sort_unstable_by_key(|row| row.position);
        let positions: Vec<Position> = self.rows.iter().map(|row| row.position).collect();
        // Split an overfull chunk in the middle. Otherwise each late row would split off a chunk of one row.
        let is_overfull = positions.len() > MAX_ROWS || self.body_bytes() > MAX_BYTES;
        let max_length = if is_overfull { positions.len().div_ceil(2) } else { MAX_ROWS };
        let mut encoded = Encoded { chunks: Vec::new(), rejected: Vec::new() };
        let mut start = 0;
        while start < positions.len() {
            let end = start + boundaries.first_chunk_length(&positions[start..]).min(max_length);
            let part = chunk::encode(self.source, &self.rows[start..end]);
            encoded.chunks.extend(part.chunks);
            encoded.rejected.extend(part.rejected);
            start = end;
        }
        encoded
    }
}
