//! Messages that arrive over HTTP: a user's publications, and retained messages from another broker's database.
//!
//! A publication takes the same path as a client's. An imported message is only retained: it is of unknown age, so
//! delivering it could repeat a command, or give an input an old reading as a new one.

use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_engine::writer::WriteError;
use tidegate_server::access::Principal;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::mqtt::codec::{Reason, ReasonCode};
use tidegate_server::mqtt::message::ApplicationMessage;

use super::service::Broker;
use super::session_state::ClientSignals;
use super::topics::retained::RetainedImport;

impl Broker {
    /// Publishes to an ordinary topic with a user's permissions. Returns the number of sessions and inputs that receive
    /// the message, at the time when a client would get its acknowledgement.
    pub async fn publish_as(&self, user: &Principal, message: ApplicationMessage) -> Result<usize, Problem> {
        let message = ApplicationMessage { time_ms: self.now_ms(), ..message };
        let signals = Arc::<ClientSignals>::default();
        let (receivers, receipt) = self.state.lock().publish_as(user, message, &signals).map_err(refusal)?;
        if let Some(receipt) = receipt {
            receipt.wait().await.map_err(WriteError::clone)?;
        }
        Ok(receivers)
    }

    /// Retains the messages whose topics have none yet, without a publisher. Returns one result for each.
    ///
    /// # Errors
    /// Fails if they are not all on disk. They stay in memory, and the write is retried.
    pub async fn import_retained(
        &self,
        tenant: &Tenant,
        messages: Vec<ApplicationMessage>,
        is_dry_run: bool,
    ) -> Result<Vec<RetainedImport>, WriteError> {
        let time_ms = self.now_ms();
        let to_retained = |message| Arc::new(ApplicationMessage { retain: true, time_ms, ..message });
        let messages: Vec<_> = messages.into_iter().map(to_retained).collect();
        let mut planned_bytes = is_dry_run.then_some(0);
        let mut results = Vec::new();
        for message in &messages {
            results.push(self.state.lock().import_retained(tenant, message, planned_bytes.as_mut()));
        }
        if is_dry_run || messages.is_empty() {
            return Ok(results);
        }
        self.state.lock().notify_inputs(tenant);
        let flushed = self.state.lock().writes.flush(None);
        flushed.await?;
        // Retained messages are written in changes of their own, whose failure a flush does not report.
        let state = self.state.lock();
        let mut retained = messages.iter().filter_map(|message| state.retained_message(tenant, &message.topic));
        if retained.any(|retained| retained.stored_bytes() == 0) { Err(WriteError::StoreFull) } else { Ok(results) }
    }
}

fn refusal(Reason { code, text, .. }: Reason) -> Problem {
    let kind = if code == ReasonCode::NotAuthorized { ProblemKind::Forbidden } else { ProblemKind::Invalid };
    Problem::new(kind, format!("The message was not published: {text}"))
}
