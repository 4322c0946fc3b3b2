//! What a client has published, on its way into the streams.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Sleep, sleep};

use crate::base::telemetry::{RefusalReason, RefusedPublication};
use crate::dsh::App;
use crate::dsh::access::permissions::PREFIX;
use crate::dsh::access::tokens::MqttClaims;
use crate::dsh::log::{Placing, Qos, Receipt, Refused};
use crate::dsh::streams::{NewPublication, Publisher, Stream};

/// A publication for a stream.
pub(super) type New = (Arc<Stream>, NewPublication);

/// What is kept of a publication until it is done, to report it if it is refused.
struct Sent {
    stream: Arc<Stream>,
    key: String,
    payload: Option<Bytes>,
    qos: Qos,
}

/// The publications of a client. They get their places in their order, and are done in it.
pub(super) struct Publications {
    app: Arc<App>,
    claims: Arc<MqttClaims>,
    publisher: Publisher,
    /// The API client and the client id.
    client: String,
    /// The client's lock. An earlier connection holds it until its publications are done, so that these cannot overtake them.
    lock: MaybeDone<BoxFuture<'static, OwnedMutexGuard<()>>>,
    /// Those that wait for the lock or the rate limit, the oldest first. The connection bounds them: it stops reading.
    waiting: VecDeque<New>,
    /// Until the rate allows the next one.
    delay: Option<Pin<Box<Sleep>>>,
    is_rate_limited: bool,
    /// Those that have passed the rate limit and have no place yet, the oldest first.
    new: VecDeque<New>,
    /// The one that is getting its place.
    placing: Option<(Sent, Placing)>,
    /// Those that have theirs, with what tells when they are on the disk, if the client waits for that.
    placed: VecDeque<(Sent, Option<Receipt>)>,
    /// How many are done.
    done: usize,
    failure: Option<Cow<'static, str>>,
}

impl Publications {
    pub(super) fn new(app: Arc<App>, claims: Arc<MqttClaims>) -> Self {
        let client = format!("{}/{}", claims.tenant, claims.client_id);
        let (locks, key) = (app.clone(), client.clone());
        Self {
            publisher: Publisher::client(&claims.tenant, &claims.client_id),
            app,
            claims,
            client,
            lock: maybe_done(async move { locks.access.publishers.lock(key).await }.boxed()),
            waiting: VecDeque::new(),
            delay: None,
            is_rate_limited: true,
            new: VecDeque::new(),
            placing: None,
            placed: VecDeque::new(),
            done: 0,
            failure: None,
        }
    }

    /// Takes the next one, which counts for the client's rate.
    pub(super) fn push(&mut self, new: New) {
        self.waiting.push_back(new);
        // No waker is needed: the connection calls `poll_ready` next.
        self.admit(&mut Context::from_waker(Waker::noop()));
    }

    /// Whether some wait for the rate limit, or for those of an earlier connection.
    pub(super) fn is_throttled(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether no earlier connection of the client has publications left.
    pub(super) fn is_first(&self) -> bool {
        matches!(self.lock, MaybeDone::Done(_))
    }

    /// Lets all pass at once. They would be lost if the gateway stopped before their time.
    pub(super) fn lift_rate_limit(&mut self) {
        (self.is_rate_limited, self.delay) = (false, None);
    }

    /// Ready once some are done.
    pub(super) fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.admit(context);
        // All that can do so get their places first, so that they share a commit.
        while self.step(context).is_ready() {}
        if self.done > 0 || self.failure.is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Ready once all are done, or one has failed.
    pub(super) fn poll_drained(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let _ = self.poll_ready(context);
        let is_empty =
            self.waiting.is_empty() && self.new.is_empty() && self.placing.is_none() && self.placed.is_empty();
        if is_empty || self.failure.is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Drops the waiting publications that the client will send again. Kept, they would use up the rate ahead of their
    /// copies, and a client that reconnects often would never get an acknowledgement.
    pub(super) fn discard_unacknowledged(&mut self) {
        self.waiting.retain(|(_, new)| new.qos == Qos::BestEffort);
    }

    /// Gives up those that still wait, and counts them, since the client does not send them again.
    pub(super) fn discard_waiting(&mut self) {
        let why = self.failure.as_deref().unwrap_or("its API client was deleted");
        let mut lost = self.waiting.drain(..);
        let Some((stream, new)) = lost.next() else { return };
        let (topic, payload) =
            (&format!("{PREFIX}/{}/{}", stream.name, new.key), new.payload.as_deref().unwrap_or_default());
        RefusedPublication {
            reason: RefusalReason::Interrupted,
            tenant: None,
            client: &self.client,
            topic,
            payload,
            why,
        }
        .record(1 + lost.count() as u64);
    }

    /// Reports that the connection ended with publications unread. How many is not known.
    pub(super) fn count_unread(&self) {
        let why =
            "it connected again while its queue for the rate limit was full; publications beyond the queue are lost";
        let reason = RefusalReason::Interrupted;
        RefusedPublication { reason, tenant: None, client: &self.client, topic: "", payload: &[], why }.record(1);
    }

    /// How many are done since the last call, and why no more will be.
    pub(super) fn take(&mut self) -> (usize, Option<Cow<'static, str>>) {
        // It stays, so that nothing later is done and acknowledged in the place of what was refused.
        (std::mem::take(&mut self.done), self.failure.clone())
    }

    /// Moves on as many of those that wait as the rate allows.
    fn admit(&mut self, context: &mut Context<'_>) {
        if self.failure.is_some() || self.lock.poll_unpin(context).is_pending() {
            return;
        }
        while !self.waiting.is_empty() {
            if self.delay.as_mut().is_some_and(|delay| delay.poll_unpin(context).is_pending()) {
                return;
            }
            let delay = if self.is_rate_limited { self.app.access.rates.take(&self.claims).err() } else { None };
            self.delay = delay.map(|delay| Box::pin(sleep(delay)));
            if self.delay.is_none() {
                self.new.extend(self.waiting.pop_front());
            }
        }
    }

    fn step(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.failure.is_some() {
            return Poll::Pending;
        }
        if let Some((_, placing)) = &mut self.placing {
            if let Poll::Ready(receipt) = placing.poll_unpin(context)
                && let Some((sent, _)) = self.placing.take()
            {
                // What is refused at once is worth telling in any case.
                let receipt = (sent.qos == Qos::Reliable || receipt.is_known()).then_some(receipt);
                self.placed.push_back((sent, receipt));
                return Poll::Ready(());
            }
        } else if let Some((stream, new)) = self.new.pop_front() {
            let (key, payload, qos) = (new.key.clone(), new.payload.clone(), new.qos);
            let placing = stream.publish(&self.publisher, new);
            self.placing = Some((Sent { stream, key, payload, qos }, placing));
            return Poll::Ready(());
        }
        let Some((_, first)) = self.placed.front_mut() else { return Poll::Pending };
        let outcome = match first {
            Some(receipt) => ready!(receipt.poll_unpin(context)).map(drop),
            None => Ok(()),
        };
        let Some((sent, _)) = self.placed.pop_front() else { return Poll::Pending };
        match outcome {
            Ok(()) => self.done += 1,
            Err(error) => {
                self.count(&sent, &error);
                // MQTT 3.1.1 has no other way to say that a message was not taken.
                self.failure = Some(format!("a message could not be stored: {error}").into());
            }
        }
        Poll::Ready(())
    }

    fn count(&self, sent: &Sent, error: &Refused) {
        let reason = match error {
            Refused::Deleted => RefusalReason::UnknownTopic,
            Refused::TooLarge { .. } => RefusalReason::TooLarge,
            Refused::LatestFull => RefusalReason::LatestFull,
            Refused::Store(_) if sent.qos == Qos::BestEffort => RefusalReason::Interrupted,
            // The client sends it again.
            Refused::Store(_) => return,
        };
        let (topic, why) = (&format!("{PREFIX}/{}/{}", sent.stream.name, sent.key), &error.to_string());
        let payload = sent.payload.as_deref().unwrap_or_default();
        RefusedPublication { reason, tenant: None, client: &self.client, topic, payload, why }.record(1);
    }
}
