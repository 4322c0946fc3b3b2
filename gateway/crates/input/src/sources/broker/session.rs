//! What an input knows about its session at the other broker, in `input.source_position`.
//!
//! A resumed session needs no SUBSCRIBE, after which brokers repeat their retained messages, some without the flag that
//! marks them. But a CONNECT can itself create an empty session, which the next one would resume. So the subscription
//! counts as unconfirmed from each CONNECT until its answer, also across a crash.

use serde::{Deserialize, Serialize};
use tidegate_client::mqtt::BacklogDetector;
use tidegate_engine::writer::Change;
use tidegate_store::WriteEffect;

use crate::context::InputContext;
use crate::queue::InputQueue;

/// Its serialized form is stored, so the names must never change.
#[derive(Serialize, Deserialize)]
struct StoredSession {
    /// The last filter that the broker has confirmed.
    filter: String,
    is_confirmed: bool,
    /// See [`BacklogDetector::checkpoint_ms`].
    #[serde(default)]
    caught_up_ms: Option<i64>,
}

/// The session of one input.
pub(super) struct RemoteSession<'a> {
    context: &'a InputContext,
    queue: &'a InputQueue,
    filter: &'a str,
    /// `None` until the broker has confirmed a subscription.
    stored: Option<StoredSession>,
    pub(super) backlog: BacklogDetector,
}

impl<'a> RemoteSession<'a> {
    /// If the state cannot be read, the input subscribes again.
    pub(super) async fn load(context: &'a InputContext, queue: &'a InputQueue, filter: &'a str) -> Self {
        let query = sqlx::query_scalar("SELECT source_position FROM input WHERE id = ?").bind(queue.id.cast_signed());
        let text: Option<String> = query.fetch_one(&context.app.store).await.unwrap_or_default();
        let stored: Option<StoredSession> = text.and_then(|text| serde_json::from_str(&text).ok());
        let backlog = BacklogDetector::new(queue.clock.clone(), stored.as_ref().and_then(|stored| stored.caught_up_ms));
        Self { context, queue, filter, stored, backlog }
    }

    /// Call this before CONNECT. Returns whether a resumed session has the input's subscription.
    pub(super) async fn begin_login(&mut self) -> bool {
        let Some(stored) = self.stored.as_mut().filter(|stored| stored.is_confirmed) else { return false };
        stored.is_confirmed = false;
        let has_subscription = stored.filter == self.filter;
        self.save().await;
        has_subscription
    }

    /// Call this if the broker has started a new session. Reports the loss of an earlier one.
    pub(super) fn record_new_session(&self) {
        if self.stored.is_none() {
            return;
        }
        let InputQueue { tenant, name, notices, .. } = self.queue;
        let text = "The broker has not kept the input's session, so the messages that were published while the input \
                    was disconnected are lost. Turn on the broker's persistence, and check that no other client uses \
                    the input's client id.";
        notices.report("lost session", text, self.context.app.clock.now_ms());
        tracing::warn!(%tenant, input = %name, "the broker of an input has lost its session; messages may be missing");
    }

    /// Records that the session has the input's subscription.
    pub(super) async fn confirm(&mut self) {
        self.stored = Some(StoredSession { filter: self.filter.to_owned(), is_confirmed: true, caught_up_ms: None });
        self.save().await;
    }

    /// A failing store is reported with the next message, and the state in memory applies until a restart.
    pub(super) async fn save(&mut self) {
        if let Some(change) = self.change() {
            let _ = self.context.app.writer.commit(change).await;
        }
    }

    /// Like [`RemoteSession::save`], but shares the commit of other writes, and does not wait for it.
    pub(super) async fn save_deferred(&mut self) {
        let Some(change) = self.change() else { return };
        self.context.app.writer.submit_deferred(change).await;
    }

    fn change(&mut self) -> Option<Change> {
        let stored = self.stored.as_mut()?;
        stored.caught_up_ms = self.backlog.checkpoint_ms();
        let text = serde_json::to_string(stored).expect("invariant: the state has only string keys");
        let statements = vec![self.queue.rows().source_position_statement(Some(text))];
        Some(Change { effect: WriteEffect::Bookkeeping, statements, ..Change::default() })
    }
}
