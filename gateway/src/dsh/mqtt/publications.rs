//! What a client has published, on its way into the streams.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::{Sleep, sleep};

use crate::base::telemetry::{RefusalReason, RefusedPublication};
use crate::dsh::access::permissions::PREFIX;
use crate::dsh::access::rates::Rates;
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
    publisher: Publisher,
    /// The API client and the client id.
    client: String,
    /// Those that have no place yet, the oldest first.
    new: VecDeque<New>,
    /// One that comes too early for the client's rate, and the time until it may go on.
    early: Option<(New, Pin<Box<Sleep>>)>,
    /// The one that is getting its place.
    placing: Option<(Sent, Placing)>,
    /// Those that have theirs, with what tells when they are on the disk, if the client waits for that.
    placed: VecDeque<(Sent, Option<Receipt>)>,
    /// How many are done.
    done: usize,
    failure: Option<Cow<'static, str>>,
}

impl Publications {
    pub(super) fn new(claims: &MqttClaims) -> Self {
        let publisher = Publisher::client(&claims.tenant, &claims.client_id);
        let (new, placed) = (VecDeque::new(), VecDeque::new());
        let client = format!("{}/{}", claims.tenant, claims.client_id);
        Self { publisher, client, new, early: None, placing: None, placed, done: 0, failure: None }
    }

    /// Takes the next one, which counts for the client's rate.
    pub(super) fn push(&mut self, new: New, rates: &Rates, claims: &MqttClaims) {
        match rates.take(claims) {
            Ok(()) => self.new.push_back(new),
            Err(pause) => self.early = Some((new, Box::pin(sleep(pause)))),
        }
    }

    /// Whether the client has to wait before it publishes more.
    pub(super) fn is_held_up(&self) -> bool {
        self.early.is_some()
    }

    /// Ready once some are done.
    pub(super) fn poll_ready(&mut self, context: &mut Context<'_>, rates: &Rates, claims: &MqttClaims) -> Poll<()> {
        // All that can do so get their places first, so that they share a commit.
        while self.step(context, rates, claims).is_ready() {}
        if self.done > 0 || self.failure.is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// How many are done since the last call, and why no more will be.
    pub(super) fn take(&mut self) -> (usize, Option<Cow<'static, str>>) {
        // It stays, so that nothing later is done and acknowledged in the place of what was refused.
        (std::mem::take(&mut self.done), self.failure.clone())
    }

    fn step(&mut self, context: &mut Context<'_>, rates: &Rates, claims: &MqttClaims) -> Poll<()> {
        if self.failure.is_some() {
            return Poll::Pending;
        }
        if let Some((new, mut pause)) = self.early.take() {
            if pause.poll_unpin(context).is_ready() {
                self.push(new, rates, claims);
                return Poll::Ready(());
            }
            self.early = Some((new, pause));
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
