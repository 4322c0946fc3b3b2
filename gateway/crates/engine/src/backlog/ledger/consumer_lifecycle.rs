//! Creates, attaches, unparks and removes consumers.

use std::sync::Arc;

use sqlx::Row as _;
use tidegate_base::process::fault_points;
use tidegate_store::{CursorRow, Statement, StoreError, Transaction, Value, WriteConnection, WriteEffect};

use super::{Ledger, id_watermark_statement};
use crate::backlog::topic::Topic;
use crate::backlog::topic_key::TopicKey;
use crate::backlog::topic_log::TopicLog;
use crate::backlog::{AttachRequest, ConsumerConnection, FIRST_CONSUMER, TEMPORARY_MARKER, staged_batch};
use crate::consumer::{Cursor, GroupLimits, JoinError};
use crate::store_admission::StoreAdmission;

impl Ledger {
    /// Adds the placeholder for the first consumer, unless the topic has a durable consumer.
    pub(crate) async fn await_first_consumer(
        &mut self,
        write_connection: &mut WriteConnection,
        key: &Arc<TopicKey>,
        admission: StoreAdmission,
    ) -> Result<(), StoreError> {
        let is_read = |topic: Arc<Topic>| topic.log().consumers.keys().any(|name| !name.contains(TEMPORARY_MARKER));
        if self.topics.get(key).is_some_and(is_read) {
            return Ok(());
        }
        self.create_consumer(write_connection, key, FIRST_CONSUMER, self.topics.wall_ms(), admission).await
    }

    /// Gives the placeholder, if the topic has one, the name of the durable consumer that connects.
    pub(crate) async fn take_over_placeholder(
        &self,
        write_connection: &mut WriteConnection,
        AttachRequest { topic: key, consumer: name, .. }: &AttachRequest,
    ) -> Result<(), StoreError> {
        let Some(topic) = self.topics.get(key).filter(|_| !name.contains(TEMPORARY_MARKER)) else { return Ok(()) };
        let Some(row_id) = topic.log().consumers.get(FIRST_CONSUMER).map(|consumer| consumer.id) else { return Ok(()) };
        let statements = vec![Statement {
            sql: "UPDATE consumer SET name = ? WHERE id = ?",
            values: vec![Value::Text(name.to_string()), Value::Int(row_id)],
        }];
        // A full store accepts this, because the consumer is about to drain the backlog.
        let transaction = Transaction { effect: WriteEffect::Bookkeeping, statements, ..Transaction::default() };
        write_connection.commit(&transaction).await?;
        let mut log = topic.log();
        if let Some(consumer) = log.consumers.remove(FIRST_CONSUMER) {
            log.consumers.insert(name.clone(), consumer);
        }
        Ok(())
    }

    /// Unparks a consumer that connects, so that it gets every message from now on.
    pub(crate) async fn unpark(
        &self,
        write_connection: &mut WriteConnection,
        request: &AttachRequest,
    ) -> Result<(), StoreError> {
        let Some(topic) = self.topics.get(&request.topic) else { return Ok(()) };
        let parked = |log: &TopicLog| {
            log.consumers.get(&request.consumer).filter(|consumer| consumer.parked).map(|consumer| consumer.id)
        };
        let Some(consumer) = parked(&topic.log()) else { return Ok(()) };
        let cursor = CursorRow { consumer, hi: self.next_id, ..CursorRow::default() };
        let statements = vec![staged_batch::park_statement(consumer, false)];
        write_connection
            .commit(&Transaction {
                effect: WriteEffect::Bookkeeping,
                statements,
                cursors: vec![cursor],
                ..Transaction::default()
            })
            .await?;
        topic.log().unpark(&request.consumer, self.next_id);
        Ok(())
    }

    /// Attaches to a consumer. Returns `None` if it does not exist; see [`Ledger::create_consumer`].
    #[must_use]
    pub(crate) fn attach(
        &self,
        request: &AttachRequest,
        limits: GroupLimits,
    ) -> Option<Result<ConsumerConnection, JoinError>> {
        ConsumerConnection::attach(&self.topics.get(&request.topic)?, request, limits, &self.topics)
    }

    /// Creates a consumer, and its topic if necessary. A consumer is created when it first connects, and gets every
    /// message from then on.
    pub(crate) async fn create_consumer(
        &mut self,
        write_connection: &mut WriteConnection,
        key: &Arc<TopicKey>,
        name: &str,
        now_ms: i64,
        admission: StoreAdmission,
    ) -> Result<(), StoreError> {
        if key.non_persistent {
            self.topics.add_non_persistent(key, name, self.next_non_persistent_id);
            return Ok(());
        }
        let next_id = self.next_id.cast_signed();
        let text = |text: &str| Value::Text(text.to_owned());
        let topic_values = vec![text(key.tenant.as_str()), text(&key.name)];
        let mut consumer_values = vec![text(name), Value::Int(now_ms)];
        consumer_values.extend(topic_values.clone());
        let transaction = Transaction {
            statements: vec![
                Statement { sql: "INSERT OR IGNORE INTO topic(tenant, name) VALUES (?, ?)", values: topic_values },
                Statement {
                    sql: "INSERT INTO consumer(topic, name, created)
                          SELECT id, ?, ? FROM topic WHERE tenant = ? AND name = ?",
                    values: consumer_values,
                },
                Statement {
                    sql: "INSERT INTO cursor(consumer, hi, holes) VALUES (last_insert_rowid(), ?, '[]')",
                    values: vec![Value::Int(next_id)],
                },
                id_watermark_statement(self.next_id),
            ],
            ..admission.transaction(WriteEffect::Grows)
        };
        write_connection.commit(&transaction).await?;
        fault_points::point("consumer-create");
        let row = sqlx::query("SELECT topic, id FROM consumer WHERE id = (SELECT max(id) FROM consumer)")
            .fetch_one(write_connection.connection())
            .await?;
        let topic = self.topics.get(key).unwrap_or_else(|| {
            let topic = Arc::new(Topic::new(row.get(0), key.clone(), self.topics.configured_policy(key)));
            topic.log().newest_record = self.newest_record;
            self.topics.insert(topic.clone());
            topic
        });
        topic.log().add_consumer(name, row.get(1), Cursor::starting_at(self.next_id));
        // A new topic has no share yet.
        self.shared_quota.make_due();
        self.update_shared_quota(write_connection);
        Ok(())
    }

    /// Removes a consumer and the messages that only it needs. Removing the last consumer also removes the topic.
    /// Returns false if the consumer does not exist.
    pub(crate) async fn remove_consumer(
        &mut self,
        write_connection: &mut WriteConnection,
        key: &TopicKey,
        name: &str,
        audit_entries: Vec<Statement>,
    ) -> Result<bool, StoreError> {
        if key.non_persistent {
            return Ok(self.topics.remove_non_persistent(key, name));
        }
        let Some(topic) = self.topics.get(key) else { return Ok(false) };
        let Some((consumer_row_id, is_last)) = ({
            let log = topic.log();
            log.consumers.get(name).map(|consumer| (consumer.id, log.consumers.len() == 1))
        }) else {
            return Ok(false);
        };
        let mut statements = vec![
            Statement { sql: "DELETE FROM cursor WHERE consumer = ?", values: vec![Value::Int(consumer_row_id)] },
            Statement { sql: "DELETE FROM consumer WHERE id = ?", values: vec![Value::Int(consumer_row_id)] },
            Statement { sql: "DELETE FROM gap WHERE consumer = ?", values: vec![Value::Int(consumer_row_id)] },
            id_watermark_statement(self.next_id),
        ];
        statements.extend(audit_entries);
        if is_last {
            statements.push(Statement { sql: "DELETE FROM topic WHERE id = ?", values: vec![Value::Int(topic.id)] });
        }
        write_connection
            .commit(&Transaction { effect: WriteEffect::Frees, statements, ..Transaction::default() })
            .await?;
        fault_points::point("unsubscribe");
        let mut log = topic.log();
        self.garbage.extend(log.release_all(name).drain());
        if is_last {
            let held = log.held.ids_below(u64::MAX);
            self.garbage.extend(held.iter().copied());
            log.remove_held(held);
        }
        if let Some(consumer) = log.consumers.remove(name) {
            log.parked_count -= usize::from(consumer.parked);
            consumer.disconnect();
        }
        // Lock order: the topic map comes before a topic's log.
        drop(log);
        if is_last {
            self.topics.remove(key);
        }
        Ok(true)
    }
}
