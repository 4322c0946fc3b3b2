//! What an input knows about its session at the other broker, in `input.source_position`.
//!
//! A resumed session needs no SUBSCRIBE, after which brokers repeat their retained messages, some without the flag that
//! marks them. But a CONNECT can itself create an empty session, which the next one would resume. So the subscription
//! counts as unconfirmed from each CONNECT until its answer, also across a crash.

use serde::{Deserialize, Serialize};

use crate::context::InputContext;
use crate::queue::InputQueue;

/// Its serialized form is stored, so the names must never change.
#[derive(Serialize, Deserialize)]
struct StoredSession {
    /// The last filter that the broker has confirmed.
    filter: String,
    is_confirmed: bool,
}

/// The session of one input.
pub(super) struct RemoteSession<'a> {
    context: &'a InputContext,
    queue: &'a InputQueue,
    filter: &'a str,
    /// `None` until the broker has confirmed a subscription.
    stored: Option<StoredSession>,
}

impl<'a> RemoteSession<'a> {
    /// If the state cannot be read, the input subscribes again.
    pub(super) async fn load(context: &'a InputContext, queue: &'a InputQueue, filter: &'a str) -> Self {
        let query = sqlx::query_scalar("SELECT source_position FROM input WHERE id = ?").bind(queue.id.cast_signed());
        let text: Option<String> = query.fetch_one(&context.app.store).await.unwrap_or_default();
        Self { context, queue, filter, stored: text.and_then(|text| serde_json::from_str(&text).ok()) }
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
        self.stored = Some(StoredSession { filter: self.filter.to_owned(), is_confirmed: true });
        self.save().await;
    }

    async fn save(&self) {
        let text = serde_json::to_string(&self.stored).expect("invariant: the state has only string keys");
        let statement = self.queue.rows().source_position_statement(Some(text));
        // A failing store is reported with the next message, and the state in memory applies until a restart.
        let _ = self.context.app.writer.commit_bookkeeping(vec![statement]).await;
    }
}
