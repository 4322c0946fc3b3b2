//! A writer for the unit tests of this and other crates.

use std::sync::LazyLock;

use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_store::{StoreError, WriteConnection};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::{ConsumerLimits, Writer};
use crate::backlog::{BacklogLimits, BodyCache, Ledger, TopicRegistry};
use crate::consumer::GroupLimits;

/// A writer's thread outlives its test by a moment. On the test's own runtime, it could poll a timer during the shutdown,
/// and that panic would end the whole test process.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("invariant: tests can start threads")
});

/// A running writer, with the handles of its backlog.
pub struct WriterFixture {
    /// Sends commands to the writer.
    pub writer: Writer,
    /// Ends after [`Writer::stop`].
    pub task: JoinHandle<Result<(), StoreError>>,
    /// The topics that have consumers.
    pub topics: TopicRegistry,
    /// The bodies of their messages.
    pub bodies: BodyCache,
}

impl WriterFixture {
    /// Starts a writer whose limits suffice for a few small topics.
    pub async fn start(connection: WriteConnection, readers: &SqlitePool, clock: &Clock) -> Result<Self, StoreError> {
        let backlog = BacklogLimits {
            quota_bytes: 1 << 20,
            ttl_seconds: 3_600,
            cache_bytes: 1 << 20,
            non_persistent_quota_bytes: 1 << 20,
            yields_to_history: false,
        };
        let group = GroupLimits { window: 100, max_members: 1 };
        let consumers = ConsumerLimits { max_topics: 1, max_consumers: 1, group };
        Self::start_with(connection, readers, clock, backlog, consumers).await
    }

    pub(super) async fn start_with(
        mut connection: WriteConnection,
        readers: &SqlitePool,
        clock: &Clock,
        backlog: BacklogLimits,
        consumers: ConsumerLimits,
    ) -> Result<Self, StoreError> {
        let ledger = Ledger::load(&mut connection, readers.clone(), backlog, clock.clone()).await?;
        let topics = ledger.topics();
        let bodies = ledger.bodies();
        let _entered = RUNTIME.enter();
        let (writer, task) = Writer::spawn(connection, ledger, clock.clone(), consumers);
        Ok(Self { writer, task, topics, bodies })
    }
}
