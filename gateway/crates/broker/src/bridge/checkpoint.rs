//! Stores when a bridge last received messages without delay, as `caught_up_ms` in the JSON of `mqtt_bridge.state`.
//!
//! Failures are ignored: with an older time or none, the next backlog only counts as later than it is.

use std::sync::Arc;

use tidegate_client::mqtt::BacklogDetector;
use tidegate_engine::writer::Change;
use tidegate_store::{Statement, Value, WriteEffect};

use super::local_session::LocalSession;
use crate::service::Broker;

pub(super) struct BridgeCheckpoint {
    broker: Arc<Broker>,
    tenant: String,
    name: String,
}

impl BridgeCheckpoint {
    pub(super) fn new(local: &LocalSession, name: &str) -> Self {
        Self { broker: local.broker.clone(), tenant: local.tenant.to_string(), name: name.to_owned() }
    }

    pub(super) async fn load(&self) -> Option<i64> {
        let sql = "SELECT json_extract(state, '$.caught_up_ms') FROM mqtt_bridge WHERE tenant = ? AND name = ?";
        let query = sqlx::query_scalar(sql).bind(&self.tenant).bind(&self.name);
        query.fetch_one(&self.broker.store).await.unwrap_or_default()
    }

    pub(super) async fn save(&self, backlog: &BacklogDetector) {
        let _ = self.broker.writer.commit(self.change(backlog)).await;
    }

    /// Shares the commit of other writes, and does not wait for it.
    pub(super) async fn save_deferred(&self, backlog: &BacklogDetector) {
        self.broker.writer.submit_deferred(self.change(backlog)).await;
    }

    fn change(&self, backlog: &BacklogDetector) -> Change {
        let sql = "UPDATE mqtt_bridge SET state = json_set(state, '$.caught_up_ms', ?)
                   WHERE tenant = ? AND name = ? AND json_valid(state)";
        let time = backlog.checkpoint_ms().map_or(Value::Null, Value::Int);
        let values = vec![time, Value::Text(self.tenant.clone()), Value::Text(self.name.clone())];
        Change { effect: WriteEffect::Bookkeeping, statements: vec![Statement { sql, values }], ..Change::default() }
    }
}
