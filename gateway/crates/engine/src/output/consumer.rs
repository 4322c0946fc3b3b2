//! One output: its settings, which can be replaced while it runs, and its state.
//!
//! An edit replaces the `DeliveryOptions` and not the task, so the consumer stays attached and keeps its position. A
//! request in flight gets some time to complete, because aborting it can cause a duplicate.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_plugin::SourceDirectory;
use tidegate_store::Statement;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::formats::influx::InfluxState;
use super::formats::influx::units::InfluxUnits;
use super::loop_detection::{FeedbackLoop, OutputLoopGuard};
use super::rendering::{MessageRenderer, Rendered, test_frame};
use super::skips::{SkipCount, SkipCounter, SkipReason};
use super::status::OutputStatus;
use super::target_options::OutputTarget;
use super::transport::{DeliveryOptions, OutgoingMessage, OutputNotifier, Transport};
use crate::backlog::{Demand, TopicKey, TopicRegistry, message_id};
use crate::dead_letters::DeadLetters;
use crate::losses::{Loss, LossReason};
use crate::routing_table::RoutingTable;

/// What a user can change about an output.
pub struct OutputSettings {
    /// Where the messages are sent.
    pub target: OutputTarget,
    /// A paused consumer keeps its position and sends nothing.
    pub paused: bool,
}

/// A consumer whose messages the gateway pushes to a target.
pub struct Output {
    /// The id, from the sequence of object ids.
    pub id: u64,
    /// The topic that it consumes.
    pub topic: Arc<TopicKey>,
    /// The consumer's name.
    pub consumer: Box<str>,
    /// Creation time in ms since the epoch.
    pub created_ms: i64,
    /// The failures since the last successful delivery.
    pub status: OutputStatus,
    /// The messages that the endpoint has refused for good.
    pub dead_letters: Arc<DeadLetters>,
    /// Cancelled when the consumer is unsubscribed.
    pub(super) unsubscribed: CancellationToken,
    pub(super) sources: Arc<dyn SourceDirectory>,
    pub(super) active: Mutex<ActiveSettings>,
    pub(super) changed: Notify,
    pub(super) skipped: SkipCounter,
    pub(super) topics: TopicRegistry,
    pub(super) routes: Arc<RoutingTable>,
    pub(super) influx: InfluxState,
    /// Replaced together with the target.
    pub(super) loop_guard: Mutex<Arc<OutputLoopGuard>>,
}

pub(super) struct ActiveSettings {
    pub(crate) settings: Arc<OutputSettings>,
    /// `None` while the consumer's task is not running, so that the connections of the transport close.
    pub(crate) options: Option<DeliveryOptions>,
}

impl Output {
    /// The current settings.
    #[must_use]
    pub fn settings(&self) -> Arc<OutputSettings> {
        self.active.lock().settings.clone()
    }

    /// How many messages the target's format could not express since the gateway started.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.skips().iter().map(|skips| skips.count).sum()
    }

    /// The skipped messages by reason.
    #[must_use]
    pub fn skips(&self) -> Vec<SkipCount> {
        self.skipped.counts()
    }

    /// Why an uplink cannot exchange operations with the cloud, if it cannot.
    #[must_use]
    pub fn operations_error(&self) -> Option<String> {
        match &self.active.lock().options.as_ref()?.transport {
            Transport::Batched(transport, _) => transport.background_error(),
            Transport::Single(_) => None,
        }
    }

    /// Whether the endpoint may delay its response to a batch of this size. A full batch suggests a backlog.
    #[must_use]
    pub fn can_wait_after(&self, messages: usize) -> bool {
        self.options().is_some_and(|options| options.demand() == Demand::Relaxed && messages < options.max_messages())
    }

    /// The loop through inputs in which the consumer has recently skipped messages.
    pub fn feedback_loop(&self) -> Option<FeedbackLoop> {
        self.loop_guard.lock().detected_loop()
    }

    /// False once the consumer is unsubscribed, even if its task is still running.
    pub(super) fn is_subscribed(&self) -> bool {
        !self.unsubscribed.is_cancelled()
    }

    /// Replaces the settings, and wakes the delivery loop.
    pub(super) fn activate(&self, new: ActiveSettings) {
        let mut active = self.active.lock();
        // Cancel first, so that a message rendered with the new settings is never sent with the old transport.
        if let Some(options) = &active.options {
            options.replaced.cancel();
        }
        *active = new;
        self.changed.notify_one();
    }

    /// Sends a test message, even if the output is paused.
    pub async fn send_test(&self, now_ms: i64) -> Result<(), ClientFailure> {
        self.send_now(0, &test_frame(&self.topic, now_ms), false).await
    }

    /// Sends a dead letter again, even if the output is paused.
    pub async fn retry(&self, message_id: u64, stored: &Bytes) -> Result<(), ClientFailure> {
        self.send_now(message_id, stored, self.dead_letters.is_overtaken(message_id)).await?;
        self.dead_letters.record_overtaking(message_id, stored);
        Ok(())
    }

    /// Sends one stored message outside the order of the topic.
    async fn send_now(&self, message_id: u64, stored: &Bytes, is_overtaken: bool) -> Result<(), ClientFailure> {
        let (settings, options) = {
            let active = self.active.lock();
            (active.settings.clone(), active.options.clone())
        };
        let options =
            options.ok_or_else(|| ClientFailure::new(ClientFailureKind::Unavailable, "the consumer has stopped"))?;
        let message = self.render_for(&settings, message_id, stored, is_overtaken)?;
        let message = message.ok().filter(|message| message.is_test() || options.transport.accepts(message));
        let message =
            message.ok_or_else(|| ClientFailure::message_refused("the format cannot express this message"))?;
        options.wait_for_pacer().await;
        options.transport.send_alone(message).await
    }

    fn render_for(
        &self,
        settings: &OutputSettings,
        id: u64,
        stored: &Bytes,
        is_overtaken: bool,
    ) -> Result<Rendered, ClientFailure> {
        let Self { topic, consumer, sources, influx, routes, .. } = self;
        let target = &settings.target;
        let loop_guard = &self.loop_guard.lock().clone();
        let renderer = MessageRenderer { target, topic, consumer, sources: &**sources, influx, routes, loop_guard };
        renderer.render(id, stored, is_overtaken)
    }
}

impl OutputNotifier for Output {
    fn options(&self) -> Option<DeliveryOptions> {
        let active = self.active.lock();
        active.options.clone().filter(|_| !active.settings.paused)
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.changed.notified())
    }

    fn render<'a>(
        &'a self,
        id: u64,
        stored: &'a Bytes,
    ) -> BoxFuture<'a, Result<Option<OutgoingMessage>, ClientFailure>> {
        let id = message_id(id);
        let rendered = self.render_for(&self.settings(), id, stored, false);
        if let Ok(Err(reason)) = &rendered {
            self.skipped.note_reason(id, *reason);
        }
        Box::pin(ready(rendered.map(Result::ok)))
    }

    fn record_skip(&self, id: u64) {
        let reason = self.skipped.record(message_id(id));
        // Other skips are the purpose of a format. But nobody writes a transform to have its results discarded.
        if reason.is_some_and(SkipReason::concerns_body) && self.routes.has_uploaded_transforms(&self.topic) {
            let now_ms = self.topics.wall_ms();
            let loss = Loss::of_consumer(&self.topic, &self.consumer, LossReason::Skipped, 1, now_ms..=now_ms);
            self.topics.losses().record(loss);
        }
    }

    fn status_statement(&self) -> Option<Statement> {
        self.influx.points.save_statement()
    }

    fn influx_units(&self) -> Option<&InfluxUnits> {
        Some(&self.influx.units)
    }
}
