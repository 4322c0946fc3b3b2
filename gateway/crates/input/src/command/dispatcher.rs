//! The task that encodes and sends pending commands, and stores their results.
//!
//! The task itself never waits for a plugin or a commit. Each input encodes one batch at a time, and each tenant stores
//! one batch of results at a time, so a slow one delays only its own commands.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tidegate_base::message::Tenant;
use tidegate_broker::Outbound;
use tidegate_plugin::{Confirmation, DeviceValue, WaitingCommand};
use tidegate_server::mqtt::transmission::Ticket;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::batch_queues::BatchQueues;
use super::encoding::{EncodingJob, EncodingResult};
use super::lifecycle::NextStep;
use super::link::messages::{LinkCommand, SiteResult};
use super::model::{Command, CommandAction, CommandOutcome, CommandState};
use super::outbox::{Encoding, Outbox, PendingCommand};
use super::routes::SitePath;
use super::{Commands, TENANT_DELETED};
use crate::CommandMessage;
use crate::driver::commands::DriverResult;

/// Limits how long reports wait for the lock of the outbox.
const STEPS_PER_LOCK: usize = 256;

/// A tenant and the name of one of its inputs.
type InputKey = (Tenant, String);

struct Dispatcher<'a> {
    commands: &'a Commands,
    stop: &'a CancellationToken,
    to_encode: BatchQueues<InputKey, EncodingJob>,
    encodings: FuturesUnordered<BoxFuture<'a, (InputKey, Vec<EncodingResult>)>>,
    /// Each yields the id of a command once its message has left all queues, or has been delivered.
    settlements: FuturesUnordered<BoxFuture<'a, u64>>,
    /// Each yields `None` if its command has ended otherwise, or has to be offered again.
    driver_results: FuturesUnordered<BoxFuture<'a, Option<(u64, DriverResult)>>>,
    /// Each yields `None` if its command has ended otherwise.
    site_results: FuturesUnordered<BoxFuture<'a, Option<(u64, SiteResult)>>>,
    result_commits: FuturesUnordered<BoxFuture<'a, ()>>,
}

impl Commands {
    /// Runs until `stop` is cancelled, and then stores the remaining results. Pending commands stay in the store.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut dispatcher = Dispatcher {
            commands: &self,
            stop: &stop,
            to_encode: BatchQueues::default(),
            encodings: FuturesUnordered::new(),
            settlements: FuturesUnordered::new(),
            driver_results: FuturesUnordered::new(),
            site_results: FuturesUnordered::new(),
            result_commits: FuturesUnordered::new(),
        };
        while !stop.is_cancelled() {
            let next_step = self.outbox.update_quietly(|outbox| dispatcher.start_due_work(outbox));
            dispatcher.handle_next_event(next_step).await;
        }
        loop {
            self.outbox.update_quietly(|outbox| dispatcher.start_result_commits(outbox));
            if dispatcher.result_commits.next().await.is_none() {
                return;
            }
        }
    }

    /// The result of a command whose tenant, device, input or announcement was deleted.
    fn outcome_of_orphan(&self, PendingCommand { command, encoding, .. }: &PendingCommand) -> Option<CommandOutcome> {
        if !self.app.auth.has_tenant(&command.tenant) {
            return Some(CommandOutcome::new(CommandState::Cancelled, TENANT_DELETED));
        }
        let (device, _) = command.target()?;
        if !self.app.inventory.exists(&command.tenant, device) {
            return Some(CommandOutcome::new(CommandState::Cancelled, "the device was deleted"));
        }
        if command.body.policy.is_for_site {
            return None;
        }
        let Some(input) = self.inputs.get(&command.tenant, command.body.input.as_deref()?) else {
            return Some(CommandOutcome::failed("its input was deleted"));
        };
        let Encoding::Done(CommandMessage::Mqtt(message)) = encoding else { return None };
        let discovery = input.queue.discovery.as_ref()?;
        let is_announced = discovery.grants_topic(&self.app, &command.tenant, device, &message.topic);
        // An "off" that is sent at most once does not count as safe.
        let switches_off = command.body.value.as_ref().and_then(DeviceValue::as_on_off) == Some(false);
        let is_last = (command.body.policy.is_safe || switches_off) && input.queue.withdrawn.has_topic(&message.topic);
        (!is_announced && !is_last).then(|| CommandOutcome::failed("the device no longer announces its topic"))
    }
}

impl Dispatcher<'_> {
    /// Returns the time of the next step.
    fn start_due_work(&mut self, outbox: &mut Outbox) -> Option<Instant> {
        let now = Instant::now();
        for _ in 0..STEPS_PER_LOCK {
            let Some((_, id)) = outbox.next_step().filter(|(due, _)| *due <= now) else { break };
            self.advance(outbox, id);
        }
        for (input, batch) in self.to_encode.start_batches() {
            self.encodings.push(self.commands.encode(batch).map(|encoded| (input, encoded)).boxed());
        }
        self.start_result_commits(outbox);
        outbox.next_step().map(|(due, _)| due)
    }

    fn start_result_commits(&mut self, outbox: &mut Outbox) {
        for (tenant, batch) in outbox.results.start_batches() {
            let commit = self.commands.store_results(tenant, batch, outbox.expedite.clone(), self.stop);
            self.result_commits.push(commit.boxed());
        }
    }

    async fn handle_next_event(&mut self, next_step: Option<Instant>) {
        let shared = &self.commands.outbox;
        tokio::select! {
            Some((input, batch)) = self.encodings.next() => {
                shared.update_quietly(|outbox| self.send_encoded(outbox, &input, batch));
            }
            Some(id) = self.settlements.next() => shared.update_quietly(|outbox| self.advance_settled(outbox, id)),
            Some(finished) = self.driver_results.next() => {
                if let Some((id, result)) = finished {
                    shared.update_quietly(|outbox| outbox.finish(id, result.into()));
                }
            }
            Some(finished) = self.site_results.next() => {
                if let Some((id, result)) = finished {
                    shared.update_quietly(|outbox| finish_at_site(outbox, id, &result));
                }
            }
            Some(()) = self.result_commits.next() => {}
            () = sleep_until(next_step.unwrap_or_else(Instant::now)), if next_step.is_some() => {}
            () = shared.has_work.notified() => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// Advances a settled command and those that have settled with it, since a batch leaves its queues together.
    fn advance_settled(&mut self, outbox: &mut Outbox, first: u64) {
        self.advance(outbox, first);
        for _ in 1..STEPS_PER_LOCK {
            let Some(id) = self.settlements.next().now_or_never().flatten() else { break };
            self.advance(outbox, id);
        }
    }

    fn send_encoded(&mut self, outbox: &mut Outbox, input: &InputKey, batch: Vec<EncodingResult>) {
        self.to_encode.end_batch(input);
        let is_store_failing = self.commands.app.writer.is_rejecting();
        for EncodingResult { id, message, device } in batch {
            let Some(pending) = outbox.get_mut(id) else { continue };
            match message {
                None => pending.encoding = Encoding::Needed,
                Some(Ok(message)) => {
                    pending.encoding = Encoding::Done(message);
                    outbox.record_device(id, device, is_store_failing);
                    self.advance(outbox, id);
                }
                Some(Err(error)) => {
                    outbox.finish(id, CommandOutcome::failed(&format!("it cannot be encoded: {error}")));
                }
            }
        }
    }

    /// Takes the next step of a command, if it is still pending.
    fn advance(&mut self, outbox: &mut Outbox, id: u64) {
        let now = Instant::now();
        let is_overtaken = outbox.is_overtaken(id);
        let Some(pending) = outbox.get_mut(id) else { return };
        let step = match pending.progress().step(now) {
            NextStep::Finish(outcome) => NextStep::Finish(outcome),
            step => self.commands.outcome_of_orphan(pending).map_or(step, NextStep::Finish),
        };
        match step {
            NextStep::Finish(outcome) => {
                outbox.finish(id, outcome);
            }
            NextStep::Send if is_overtaken => {
                outbox.finish(id, CommandOutcome::replaced());
            }
            NextStep::Send if matches!(pending.encoding, Encoding::Needed) => {
                pending.encoding = Encoding::InProgress;
                let command = pending.command.clone();
                self.queue_for_encoding(outbox, command, now);
            }
            NextStep::Send => self.send(pending, now),
            NextStep::Wait => {}
        }
        outbox.reschedule(id, now);
    }

    fn queue_for_encoding(&mut self, outbox: &Outbox, command: Arc<Command>, now: Instant) {
        let history = command.target().map(|(device, name)| outbox.memory.history(device, name));
        let timer = history.and_then(|history| history.timer_request(command.body.policy, now));
        let input = (command.tenant.clone(), command.body.input.clone().unwrap_or_default());
        self.to_encode.push(input, EncodingJob { command, timer });
    }

    /// Starts a transmission, unless the command is still being encoded.
    fn send(&mut self, pending: &mut PendingCommand, now: Instant) {
        let message = match &pending.encoding {
            Encoding::Done(CommandMessage::Mqtt(message)) => message,
            Encoding::Done(CommandMessage::Driver(command)) => return self.offer(command.clone(), pending, now),
            Encoding::Done(CommandMessage::Site(path)) => return self.offer_to_site(&path.clone(), pending, now),
            Encoding::Needed | Encoding::InProgress => return,
        };
        let id = pending.command.id;
        let policy = pending.command.body.policy;
        let outbound = Outbound {
            topic: message.topic.clone(),
            payload: message.payload.clone(),
            qos: 1,
            deadline: pending.lifecycle.deadline,
            at_most_once: policy.at_most_once,
        };
        // Withdraw the previous copy first, so that no queue holds two.
        pending.withdraw();
        let Command { tenant, body, .. } = &*pending.command;
        let sent = if matches!(body.action, CommandAction::Publish { retain: true, .. }) {
            self.commands.app.broker.publish_retained(tenant, &outbound, policy.is_safe)
        } else {
            self.commands.inputs.send(tenant, body.input.as_deref(), outbound)
        };
        match sent {
            Ok(transmission) => {
                if policy.confirmation == Confirmation::Sending {
                    self.settlements.push(transmission.settled().map(move |()| id).boxed());
                }
                if !policy.at_most_once {
                    self.settlements.push(transmission.ended().map(move |()| id).boxed());
                }
                pending.transmission = Some(transmission);
                pending.lifecycle.record_attempt(now, None);
            }
            Err(error) => pending.lifecycle.record_attempt(now, Some(error)),
        }
    }

    /// Leaves a command to the driver of its input.
    fn offer(&mut self, waiting: WaitingCommand, pending: &mut PendingCommand, now: Instant) {
        let Command { id, ref tenant, ref body } = *pending.command;
        // Only a change of the input causes another attempt, and then the command must be checked again.
        pending.encoding = Encoding::Needed;
        let Some(input) = body.input.as_ref().and_then(|name| self.commands.inputs.get(tenant, name)) else { return };
        let ticket = Ticket::with_deadline(pending.lifecycle.deadline, true, &self.commands.app.clock);
        let commands = &input.queue.driver.commands;
        let (transmission, result) = commands.push(waiting, pending.position, body.policy.confirmation, ticket);
        self.driver_results.push(result.map(move |result| Some((id, result.ok()?))).boxed());
        pending.transmission = Some(transmission);
        pending.lifecycle.record_attempt(now, None);
    }

    fn offer_to_site(&mut self, path: &SitePath, pending: &mut PendingCommand, now: Instant) {
        let id = pending.command.id;
        let command = LinkCommand::new(&pending.command, &path.address);
        let (transmission, result) = path.queue.push(command, pending.lifecycle.deadline, &self.commands.app.clock);
        self.site_results.push(result.map(move |result| Some((id, result.ok()?))).boxed());
        pending.transmission = Some(transmission);
        pending.lifecycle.record_attempt(now, None);
    }
}

fn finish_at_site(outbox: &mut Outbox, id: u64, result: &SiteResult) {
    let Some(pending) = outbox.get_mut(id) else { return };
    pending.was_received_at_site = Some(result.was_received);
    outbox.finish(id, result.outcome());
}

impl From<DriverResult> for CommandOutcome {
    fn from(result: DriverResult) -> Self {
        match result {
            DriverResult::Confirmed => CommandState::Confirmed.into(),
            DriverResult::Sent => CommandState::Sent.into(),
            DriverResult::Failed(reason) => Self::failed(&reason),
            DriverResult::Interrupted => {
                let reason = "the connection ended; the command may have been sent, and must not be sent twice";
                Self::new(CommandState::Unknown, reason)
            }
        }
    }
}
