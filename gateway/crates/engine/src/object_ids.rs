//! Allocates object ids from one counter for all types and tenants. Ids are reserved on disk in blocks, so none is ever
//! reused.

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_store::{Statement, StoreError, Value};

use super::writer::{WriteError, Writer};
use crate::audit;

/// Number of ids per reservation. A restart skips the rest of a block.
const BLOCK_SIZE: u64 = 1 << 16;

/// The allocator of object ids.
pub struct ObjectIds {
    block: Mutex<IdBlock>,
    /// Held while a block is being reserved.
    reservation_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct IdBlock {
    next: u64,
    end: u64,
}

impl ObjectIds {
    /// Starts at the first id that has not been reserved.
    pub async fn load(readers: &sqlx::SqlitePool) -> Result<Self, StoreError> {
        let next: i64 = sqlx::query_scalar("SELECT v FROM meta WHERE k = 'object_id'").fetch_one(readers).await?;
        let next = next.cast_unsigned();
        Ok(Self { block: Mutex::new(IdBlock { next, end: next }), reservation_lock: tokio::sync::Mutex::new(()) })
    }

    /// Allocates `count` consecutive ids and returns the first. Waits for a commit if the block is used up.
    pub async fn allocate(&self, count: u64, writer: &Writer) -> Result<u64, WriteError> {
        if let Some(first) = self.try_allocate(count) {
            return Ok(first);
        }
        self.reserve_and_allocate(count, writer).await
    }

    /// An upper bound on the ids that have been allocated.
    pub fn newest(&self) -> u64 {
        self.block.lock().next - 1
    }

    fn reserve_and_allocate<'a>(&'a self, count: u64, writer: &'a Writer) -> BoxFuture<'a, Result<u64, WriteError>> {
        Box::pin(async move {
            let _guard = self.reservation_lock.lock().await;
            // Another request may have reserved a block while this one waited.
            if let Some(first) = self.try_allocate(count) {
                return Ok(first);
            }
            let start = self.block.lock().end;
            let end = start + count + BLOCK_SIZE;
            let values = vec![Value::Int(end.cast_signed())];
            let statement = Statement { sql: "UPDATE meta SET v = ? WHERE k = 'object_id'", values };
            audit::suspended(writer.commit_bookkeeping(vec![statement])).await?;
            *self.block.lock() = IdBlock { next: start + count, end };
            Ok(start)
        })
    }

    fn try_allocate(&self, count: u64) -> Option<u64> {
        let mut block = self.block.lock();
        let first = block.next;
        if first + count > block.end {
            return None;
        }
        block.next += count;
        Some(first)
    }
}
