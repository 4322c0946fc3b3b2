//! Renders the messages of one attempt, and sends them separately or in batches.

use std::future::ready;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tokio::time::Instant;

use super::failures::record_overtaking;
use super::reporting::count_request;
use super::{DeliveryState, FailedAttempt, OutputSender, StoredMessage, unless_replaced};
use crate::output::transport::{BatchLimits, BatchTransport, DeliveryOptions, OutgoingMessage, OutputTransport};

/// The result for one message. `None` if the message is skipped.
type SendOutcome = Option<Result<(), ClientFailure>>;

impl OutputSender<'_> {
    /// Sends all messages and acknowledges them in order up to the first failure. Later messages are sent again even if
    /// they arrived, so that the endpoint ends up with them in the right order.
    pub(super) async fn send_separately(
        &self,
        options: &DeliveryOptions,
        transport: &dyn OutputTransport,
        stored: &[StoredMessage],
        state: &mut DeliveryState,
    ) -> Result<(), FailedAttempt> {
        // The stream ends early if the options are replaced.
        let sends = stream::iter(0..stored.len())
            .then(|index| self.start_send(options, transport, &stored[index]).boxed())
            .scan((), |(), send| ready(send));
        let mut outcomes = sends.buffered(stored.len()).ready_chunks(stored.len()).boxed();
        let mut messages = stored.iter();
        while let Some(outcomes) = unless_replaced(options, outcomes.next()).await.flatten() {
            outcomes.iter().flatten().for_each(count_request);
            let mut done = Vec::new();
            let mut result = Ok(());
            // A skipped message, such as a gap message, says nothing about the endpoint.
            let mut has_response = false;
            for (outcome, message) in outcomes.into_iter().zip(&mut messages) {
                if let Some(outcome) = outcome {
                    self.notifier.record_attempt(&outcome);
                    if outcome.is_ok() {
                        state.blame.record_delivery();
                        record_overtaking(options, message);
                    }
                    let is_named = outcome.as_ref().is_err_and(|failure| failure.kind == ClientFailureKind::Refused);
                    result = self.settle(options, message, if is_named { 1 } else { stored.len() }, outcome).await;
                    has_response |= result.is_ok();
                }
                if result.is_err() {
                    break;
                }
                done.push(message.0);
            }
            if has_response {
                self.record_success(options);
            }
            self.acknowledge(done).await;
            result?;
        }
        Ok(())
    }

    /// Renders a message and hands it to the transport. Returns `None` if the options have been replaced.
    async fn start_send(
        &self,
        options: &DeliveryOptions,
        transport: &dyn OutputTransport,
        message: &StoredMessage,
    ) -> Option<BoxFuture<'static, SendOutcome>> {
        let rendered = self.render(options, message).await;
        if matches!(rendered, Ok(Some(_))) {
            options.wait_for_pacer().await;
        }
        (!options.replaced.is_cancelled()).then(|| match rendered {
            Ok(Some(message)) => transport.send(message).map(Some).boxed(),
            Ok(None) => ready(None).boxed(),
            Err(failure) => ready(Some(Err(failure))).boxed(),
        })
    }

    /// Sends the messages with one request at a time, up to the first failure.
    pub(super) async fn send_in_batches(
        &self,
        options: &DeliveryOptions,
        transport: &dyn BatchTransport,
        limits: &BatchLimits,
        stored: &[StoredMessage],
        state: &mut DeliveryState,
    ) -> Result<(), FailedAttempt> {
        let mut waiting = Vec::new();
        let mut rendered = Vec::new();
        let mut done = Vec::new();
        let mut result = Ok(());
        for message in stored {
            let outgoing = self.render(options, message).await;
            if options.replaced.is_cancelled() {
                return Ok(());
            }
            match outgoing {
                Ok(Some(outgoing)) => {
                    waiting.push(message);
                    rendered.push(outgoing);
                    continue;
                }
                Ok(None) => {}
                Err(failure) => result = self.settle(options, message, 1, Err(failure)).await,
            }
            if result.is_err() {
                // The messages before this one are still sent.
                break;
            }
            done.push(message.0);
        }
        self.acknowledge(done).await;
        while !waiting.is_empty() {
            options.replaced.run_until_cancelled(options.wait_for_pacer()).await;
            if options.replaced.is_cancelled() || self.stopping.is_cancelled() {
                return Ok(());
            }
            let selected = limit_bytes(transport.select_batch(&rendered), &rendered, limits.max_bytes);
            let messages = remove_selected(&mut waiting, &selected);
            let started = Instant::now();
            let request = transport.send(remove_selected(&mut rendered, &selected));
            let Some(outcome) = unless_replaced(options, request).await else { return Ok(()) };
            count_request(&outcome);
            let elapsed = started.elapsed();
            if outcome.is_ok() {
                state.size.record_delivered_batch(messages.len(), elapsed);
                state.blame.record_delivery();
                for message in &messages {
                    record_overtaking(options, message);
                }
            }
            let decisive = if outcome.is_ok() { messages[messages.len() - 1] } else { messages[0] };
            let settled = self.settle(options, decisive, messages.len(), outcome).await;
            settled.map_err(|failed| FailedAttempt { elapsed, ..failed })?;
            self.record_success(options);
            self.acknowledge(messages.iter().map(|(id, _)| *id).collect()).await;
        }
        result
    }

    async fn render(
        &self,
        options: &DeliveryOptions,
        (id, stored): &StoredMessage,
    ) -> Result<Option<OutgoingMessage>, ClientFailure> {
        let message = self.notifier.render(*id, stored).await?.filter(|message| options.transport.accepts(message));
        if message.is_none() {
            self.notifier.record_skip(*id);
        }
        Ok(message)
    }
}

/// Shortens a selection to `max_bytes`, counting a separator for each message. The first message always stays.
fn limit_bytes(mut selected: Vec<usize>, messages: &[OutgoingMessage], max_bytes: usize) -> Vec<usize> {
    let mut bytes = 1;
    let fitting = selected.iter().take_while(|index| {
        bytes += messages[**index].body.len() + 1;
        bytes <= max_bytes
    });
    let count = fitting.count();
    selected.truncate(count.max(1));
    selected
}

/// Removes and returns the items at the ascending indices `selected`.
fn remove_selected<T>(items: &mut Vec<T>, selected: &[usize]) -> Vec<T> {
    let mut is_selected = (0..).map(|index| selected.binary_search(&index).is_ok());
    items.extract_if(.., |_| is_selected.next() == Some(true)).collect()
}
