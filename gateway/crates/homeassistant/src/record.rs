//! The table `home_assistant_topics`: what has been published where, so that it can be withdrawn later.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidegate_base::json::JsonLimits;
use tidegate_core::App;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_store::{Statement, Value};

/// Where an output publishes. An edit that changes it withdraws everything from the previous one. It is stored, so the
/// serialized names must not change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) tenant: String,
    pub(crate) broker: String,
    pub(crate) id: String,
}

impl Destination {
    fn key(&self) -> Value {
        Value::Text(serde_json::json!(self).to_string())
    }
}

/// What has been published at one destination.
pub(crate) struct Record {
    /// The settings of the last output that published here, with the login that a withdrawal needs.
    pub(crate) target: OutputTarget,
    /// The topics that may have a message at the broker.
    pub(crate) topics: BTreeSet<String>,
    /// The target and the topics in the row, if they are known.
    stored: Option<(String, BTreeSet<String>)>,
}

impl Record {
    pub(crate) fn new(target: OutputTarget) -> Self {
        Self { target, topics: BTreeSet::new(), stored: None }
    }

    /// Skips damaged rows.
    pub(crate) async fn load_all(app: &App) -> sqlx::Result<Vec<(Destination, Self)>> {
        let sql = "SELECT destination, target, topics FROM home_assistant_topics";
        let rows: Vec<(String, String, String)> = sqlx::query_as(sql).fetch_all(&app.store).await?;
        let parse = |(destination, text, topics): (String, String, String)| {
            let target = OutputTarget::parse(app.outputs.kinds(), &text, &JsonLimits::default()).ok()?;
            let topics: BTreeSet<String> = serde_json::from_str(&topics).ok()?;
            let record = Self { target, topics: topics.clone(), stored: Some((text, topics)) };
            Some((serde_json::from_str(&destination).ok()?, record))
        };
        Ok(rows.into_iter().filter_map(parse).collect())
    }

    /// Writes the row if it has changed. A failure only risks a missed withdrawal, and the next call tries again.
    pub(crate) async fn save(&mut self, app: &App, destination: &Destination) {
        let target = self.target.to_stored_json();
        if self.stored.as_ref().is_some_and(|stored| stored.0 == target && stored.1 == self.topics) {
            return;
        }
        // The task can be cancelled during the commit.
        self.stored = None;
        let topics = serde_json::json!(self.topics).to_string();
        let statement = Statement {
            sql: "INSERT OR REPLACE INTO home_assistant_topics(destination, target, topics) VALUES (?, ?, ?)",
            values: vec![destination.key(), Value::Text(target.clone()), Value::Text(topics)],
        };
        if app.writer.commit_bookkeeping(vec![statement]).await.is_ok() {
            self.stored = Some((target, self.topics.clone()));
        }
    }

    /// After a failure, the next start repeats the withdrawal.
    pub(crate) async fn delete(&mut self, app: &App, destination: &Destination) {
        self.stored = None;
        let sql = "DELETE FROM home_assistant_topics WHERE destination = ?";
        let _ = app.writer.delete_rows(vec![Statement { sql, values: vec![destination.key()] }]).await;
    }
}
