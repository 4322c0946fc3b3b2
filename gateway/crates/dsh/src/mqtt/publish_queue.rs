//! The queue between a client's PUBLISH packets and the stream logs. It applies the rate limit and preserves order.
//!
//! Publications above the limit wait here, because MQTT 3.1.1 cannot refuse a message and pings must still be read. The
//! queue outlives the connection. A publication that cannot be stored closes the connection.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Sleep, sleep};

use crate::DshState;
use crate::access::permissions::TOPIC_PREFIX;
use crate::access::tokens::MqttClaims;
use crate::log::{AppendReceipt, PendingAppend, Qos, RecordAppendError};
use crate::streams::{NewPublication, Stream, StreamPublisher};

/// A publication and its target stream.
pub(super) type RoutedPublication = (Arc<Stream>, NewPublication);

/// The details of an unfinished publication, kept for reporting in case it is refused.
struct InFlightPublication {
    stream: Arc<Stream>,
    key: String,
    payload: Option<Bytes>,
    qos: Qos,
}

/// One connection's publications. They are appended and completed in arrival order.
pub(super) struct PublishQueue {
    app: Arc<DshState>,
    claims: Arc<MqttClaims>,
    publisher: StreamPublisher,
    /// The API client and the client id.
    client: String,
    /// The per-client lock. An earlier connection holds it until its publications are complete, so that ours cannot
    /// overtake them.
    lock: MaybeDone<BoxFuture<'static, OwnedMutexGuard<()>>>,
    /// Publications waiting for the lock or the rate limit, oldest first. The connection bounds this queue by pausing
    /// reads.
    throttled: VecDeque<RoutedPublication>,
    /// Fires when the rate limit allows the next publication.
    delay: Option<Pin<Box<Sleep>>>,
    is_rate_limited: bool,
    /// Publications that have passed the rate limit but are not yet appended, oldest first.
    admitted: VecDeque<RoutedPublication>,
    /// The append in progress.
    appending: Option<(InFlightPublication, PendingAppend)>,
    /// Appended publications, each with its receipt if the outcome has to be awaited.
    appended: VecDeque<(InFlightPublication, Option<AppendReceipt>)>,
    /// Completions not yet reported to the connection.
    completed: usize,
    failure: Option<Cow<'static, str>>,
}

impl PublishQueue {
    pub(super) fn new(app: Arc<DshState>, claims: Arc<MqttClaims>) -> Self {
        let client = format!("{}/{}", claims.tenant, claims.client_id);
        let (lock_owner, key) = (app.clone(), client.clone());
        Self {
            publisher: StreamPublisher::client(&claims.tenant, &claims.client_id),
            app,
            claims,
            client,
            lock: maybe_done(async move { lock_owner.access.publish_locks.lock(key).await }.boxed()),
            throttled: VecDeque::new(),
            delay: None,
            is_rate_limited: true,
            admitted: VecDeque::new(),
            appending: None,
            appended: VecDeque::new(),
            completed: 0,
            failure: None,
        }
    }

    /// Queues a publication, which counts against the client's rate limit.
    pub(super) fn push(&mut self, publication: RoutedPublication) {
        self.throttled.push_back(publication);
        // No waker is needed: the connection calls `poll_ready` next.
        self.admit(&mut Context::from_waker(Waker::noop()));
    }

    /// Whether any publication is waiting for the rate limit or for an earlier connection.
    pub(super) fn is_throttled(&self) -> bool {
        !self.throttled.is_empty()
    }

    /// Whether we hold the per-client lock, which means that no earlier connection has publications left.
    pub(super) fn holds_lock(&self) -> bool {
        matches!(self.lock, MaybeDone::Done(_))
    }

    /// Disables the rate limit, so that throttled publications are not lost when the gateway stops.
    pub(super) fn lift_rate_limit(&mut self) {
        (self.is_rate_limited, self.delay) = (false, None);
    }

    /// Ready when a publication has completed or failed.
    pub(super) fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.admit(context);
        // Append as many as possible before returning, so that they share a commit.
        while self.poll_step(context).is_ready() {}
        if self.completed > 0 || self.failure.is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Ready when all publications have completed, or one has failed.
    pub(super) fn poll_drained(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let _ = self.poll_ready(context);
        let is_empty = self.throttled.is_empty()
            && self.admitted.is_empty()
            && self.appending.is_none()
            && self.appended.is_empty();
        if is_empty || self.failure.is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Drops the throttled QoS 1 publications, which the client will resend. Otherwise they would use up the rate limit
    /// ahead of their duplicates, and a client that reconnects often would never get an acknowledgement.
    pub(super) fn discard_unacknowledged(&mut self) {
        self.throttled.retain(|(_, publication)| publication.qos == Qos::BestEffort);
    }

    /// Drops the remaining throttled publications and counts them as lost, since the client will not resend them.
    pub(super) fn discard_throttled(&mut self) {
        let explanation = self.failure.as_deref().unwrap_or("the API client was deleted");
        let mut lost = self.throttled.drain(..);
        let Some((stream, publication)) = lost.next() else { return };
        let (topic, payload) = (
            &format!("{TOPIC_PREFIX}/{}/{}", stream.name, publication.key),
            publication.payload.as_deref().unwrap_or_default(),
        );
        RefusedPublication {
            reason: RefusalReason::Interrupted,
            tenant: None,
            client: &self.client,
            topic,
            payload,
            explanation,
        }
        .record(1 + lost.count() as u64);
    }

    /// Reports that the connection ended with an unknown number of publications unread.
    pub(super) fn report_unread(&self) {
        let explanation =
            "the client reconnected while its rate limit queue was full; its unread publications are lost";
        let reason = RefusalReason::Interrupted;
        RefusedPublication { reason, tenant: None, client: &self.client, topic: "", payload: &[], explanation }
            .record(1);
    }

    /// Returns the number of completions since the last call, and the failure that stopped the queue, if any.
    pub(super) fn take_completed(&mut self) -> (usize, Option<Cow<'static, str>>) {
        // The failure is sticky. Otherwise a later completion would acknowledge the refused publication.
        (std::mem::take(&mut self.completed), self.failure.clone())
    }

    /// Admits as many throttled publications as the rate limit allows.
    fn admit(&mut self, context: &mut Context<'_>) {
        if self.failure.is_some() || self.lock.poll_unpin(context).is_pending() {
            return;
        }
        while !self.throttled.is_empty() {
            if self.delay.as_mut().is_some_and(|delay| delay.poll_unpin(context).is_pending()) {
                return;
            }
            let delay =
                if self.is_rate_limited { self.app.access.rate_limiter.try_acquire(&self.claims).err() } else { None };
            self.delay = delay.map(|delay| Box::pin(sleep(delay)));
            if self.delay.is_none() {
                self.admitted.extend(self.throttled.pop_front());
            }
        }
    }

    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.failure.is_some() {
            return Poll::Pending;
        }
        if let Some((_, appending)) = &mut self.appending {
            if let Poll::Ready(receipt) = appending.poll_unpin(context)
                && let Some((in_flight, _)) = self.appending.take()
            {
                // Keep the receipt of a QoS 0 publication only if it is already resolved, to report immediate refusals.
                let receipt = (in_flight.qos == Qos::Reliable || receipt.is_ready()).then_some(receipt);
                self.appended.push_back((in_flight, receipt));
                return Poll::Ready(());
            }
        } else if let Some((stream, publication)) = self.admitted.pop_front() {
            let key = publication.key.clone();
            let payload = publication.payload.clone();
            let qos = publication.qos;
            let appending = stream.publish(&self.publisher, publication);
            self.appending = Some((InFlightPublication { stream, key, payload, qos }, appending));
            return Poll::Ready(());
        }
        let Some((_, first_receipt)) = self.appended.front_mut() else { return Poll::Pending };
        let outcome = match first_receipt {
            Some(receipt) => ready!(receipt.poll_unpin(context)).map(drop),
            None => Ok(()),
        };
        let Some((in_flight, _)) = self.appended.pop_front() else { return Poll::Pending };
        match outcome {
            Ok(()) => self.completed += 1,
            Err(error) => {
                self.record_refusal(&in_flight, &error);
                // Disconnecting is the only way to reject a message in MQTT 3.1.1.
                self.failure = Some(format!("a message could not be stored: {error}").into());
            }
        }
        Poll::Ready(())
    }

    fn record_refusal(&self, in_flight: &InFlightPublication, error: &RecordAppendError) {
        let reason = match error {
            RecordAppendError::Deleted => RefusalReason::UnknownTopic,
            RecordAppendError::TooLarge { .. } | RecordAppendError::TooLargeForKafka { .. } => RefusalReason::TooLarge,
            RecordAppendError::LatestFull => RefusalReason::LatestFull,
            RecordAppendError::Store(_) | RecordAppendError::SpoolFull if in_flight.qos == Qos::BestEffort => {
                RefusalReason::Interrupted
            }
            // Not a loss: the client will resend it.
            RecordAppendError::Store(_) | RecordAppendError::SpoolFull | RecordAppendError::Unconfirmed => return,
        };
        let (topic, explanation) =
            (&format!("{TOPIC_PREFIX}/{}/{}", in_flight.stream.name, in_flight.key), &error.to_string());
        let payload = in_flight.payload.as_deref().unwrap_or_default();
        RefusedPublication { reason, tenant: None, client: &self.client, topic, payload, explanation }.record(1);
    }
}
