//! A writer for commands that work on the database of a stopped gateway.
//!
//! It has no backlog, because such a command may lack the gateway's settings, and must not expire or evict messages.

use std::sync::Arc;
use std::time::Duration;

use tidegate_store::{Transaction, WriteConnection};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::commit_loop::to_write_error;
use super::commit_timing::DeferredSchedule;
use super::gathering::Gathering;
use super::health::WriterHealth;
use super::{Change, QUEUE_CAPACITY, Writer, WriterCommand};
use crate::backlog::FullTopics;

impl Writer {
    /// Creates a writer that commits only the statements of changes, and manages space. The future executes its
    /// commands until [`Writer::stop`].
    pub fn offline(connection: &mut WriteConnection) -> (Self, impl Future<Output = ()>) {
        let (commands, queue) = mpsc::channel(QUEUE_CAPACITY);
        let writer = Self {
            state_pool: Arc::default(),
            gathering: Gathering::default(),
            commands,
            health: WriterHealth::default(),
            full_topics: FullTopics::default(),
            growth: Arc::default(),
            audit_entries: Arc::default(),
            schedule: DeferredSchedule::new(Instant::now(), Duration::ZERO),
        };
        (writer, execute(connection, queue))
    }
}

async fn execute(connection: &mut WriteConnection, mut queue: mpsc::Receiver<WriterCommand>) {
    loop {
        match queue.recv().await {
            Some(WriterCommand::Changes { changes, .. }) => {
                for (Change { effect, statements, .. }, reply) in changes {
                    let committed =
                        connection.commit(&Transaction { effect, statements, ..Transaction::default() }).await;
                    let _ = reply.send(committed.map_err(|error| to_write_error(&error)));
                }
            }
            Some(WriterCommand::ManageSpace { request, reply }) => {
                let result = connection.manage_space(request).await;
                let _ = reply.send(result.map_err(|error| to_write_error(&error)));
            }
            _ => return,
        }
    }
}
