//! Stands in for a driver's input during a replay. Instead of carrying out the driver's steps, it prints them.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::Serialize;
use serde_json::value::RawValue;
use tidegate_api::plugins::sample_runner::{Sample, SampleRunner};
use tidegate_api::plugins::trial_outcome::{TrialOutcome, VerdictCounts};
use tidegate_base::raw_message::RawMessage;
use tidegate_plugin::model::exchange::{format_bytes, printable_text};
use tidegate_plugin::{
    CommandResult, DeviceValue, DriverEvent, DriverMessage, DriverStep, LiveDriver, LogLine, QueryAnswer,
    WaitingCommand, World,
};

use crate::cli::terminal::print;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OutputLine<'a> {
    elapsed_milliseconds: u64,
    #[serde(flatten)]
    effect: Effect<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum Effect<'a> {
    Log(&'a LogLine),
    Sent(&'a str),
    SentHex(&'a str),
    Started(u64),
    Succeeded(u64),
    Answer(&'a RawValue),
    QueryError(&'a str),
    Problems(&'a [String]),
    Reopen(&'a str),
    #[serde(untagged)]
    Failed {
        failed: u64,
        reason: &'a str,
    },
    #[serde(untagged)]
    Message {
        topic: &'a str,
        #[serde(flatten)]
        outcome: &'a TrialOutcome,
    },
}

pub(super) struct SimulatedInput<'a> {
    driver: LiveDriver,
    decoder: SampleRunner<'a>,
    pub(super) verdicts: VerdictCounts,
    /// The time at which `elapsed_ms` is 0, in ms since the epoch.
    start_ms: i64,
    pub(super) elapsed_ms: u64,
    wake_at: Option<u64>,
    is_open: bool,
    /// `None` for TCP.
    baud: Option<u32>,
    /// What the driver has sent on this connection and the replay has not compared yet.
    pub(super) requests: VecDeque<Vec<u8>>,
    commands: Vec<WaitingCommand>,
    command_count: u64,
    query_count: u32,
}

impl<'a> SimulatedInput<'a> {
    pub(super) fn new(driver: LiveDriver, decoder: SampleRunner<'a>, start_ms: i64) -> Self {
        Self {
            driver,
            decoder,
            verdicts: VerdictCounts::new(World::Driver),
            start_ms,
            elapsed_ms: 0,
            wake_at: None,
            is_open: false,
            baud: None,
            requests: VecDeque::new(),
            commands: Vec::new(),
            command_count: 0,
            query_count: 0,
        }
    }

    pub(super) async fn open(&mut self, baud: Option<u32>) -> anyhow::Result<()> {
        self.close().await?;
        self.baud = baud;
        self.is_open = true;
        self.requests.clear();
        self.handle(DriverEvent::Opened { baud }).await
    }

    pub(super) async fn ensure_open(&mut self) -> anyhow::Result<()> {
        if self.is_open { Ok(()) } else { self.open(self.baud).await }
    }

    pub(super) async fn close(&mut self) -> anyhow::Result<()> {
        if self.is_open {
            self.is_open = false;
            self.wake_at = None;
            self.call_and_decode(DriverEvent::Closed).await?;
        }
        Ok(())
    }

    pub(super) fn add_command(&mut self, device: String, name: String, value: Option<DeviceValue>) {
        self.command_count += 1;
        self.commands.push(WaitingCommand { id: self.command_count, external_id: device, name, value });
    }

    pub(super) async fn offer_commands(&mut self) -> anyhow::Result<()> {
        if self.commands.is_empty() { Ok(()) } else { self.handle(DriverEvent::Command).await }
    }

    pub(super) async fn query(&mut self, request: String) -> anyhow::Result<()> {
        self.query_count += 1;
        self.handle(DriverEvent::Query { id: self.query_count, request }).await
    }

    /// Advances to the driver's timer and runs it. Returns false if none is due by `until_ms`.
    pub(super) async fn run_timer(&mut self, until_ms: u64) -> anyhow::Result<bool> {
        let Some(due_ms) = self.wake_at.filter(|due_ms| *due_ms <= until_ms) else { return Ok(false) };
        self.elapsed_ms = self.elapsed_ms.max(due_ms);
        self.handle(DriverEvent::Timer).await?;
        Ok(true)
    }

    /// Passes an event to the driver, and offers it further commands for as long as it takes some.
    pub(super) async fn handle(&mut self, mut event: DriverEvent) -> anyhow::Result<()> {
        while self.is_open {
            let waiting = self.commands.len();
            let step = self.call_and_decode(event).await?;
            self.apply(step).await?;
            if self.commands.is_empty() || self.commands.len() == waiting {
                break;
            }
            event = DriverEvent::Command;
        }
        Ok(())
    }

    async fn call_and_decode(&mut self, event: DriverEvent) -> anyhow::Result<DriverStep> {
        let step = self.driver.handle(event, self.elapsed_ms, self.commands.clone()).await;
        self.driver.log().iter().try_for_each(|line| self.show(Effect::Log(line)))?;
        let step = step?;
        for message in &step.messages {
            self.decode(message).await?;
        }
        Ok(step)
    }

    async fn decode(&mut self, DriverMessage { topic, payload }: &DriverMessage) -> anyhow::Result<()> {
        let message = RawMessage {
            topic: topic.clone(),
            client_id: "sample".to_owned(),
            payload: payload.clone(),
            time_ms: self.start_ms.saturating_add_unsigned(self.elapsed_ms),
            transport: "driver".to_owned(),
            ..RawMessage::default()
        };
        let (_, outcome) = self.decoder.run(&Sample::Raw(Arc::new(message))).await?;
        self.verdicts.count(&outcome);
        self.show(Effect::Message { topic, outcome: &outcome })
    }

    async fn apply(&mut self, step: DriverStep) -> anyhow::Result<()> {
        self.show_step(&step)?;
        self.wake_at = step.wake_at;
        let is_taken = |id| step.started == Some(id) || step.results.iter().any(|result| result.id == id);
        self.commands.retain(|command| !is_taken(command.id));
        if !step.send.is_empty() {
            self.requests.push_back(step.send);
        }
        if step.reopen.is_some() { self.close().await } else { Ok(()) }
    }

    fn show_step(&self, step: &DriverStep) -> anyhow::Result<()> {
        if let Some(id) = step.started {
            self.show(Effect::Started(id))?;
        }
        match printable_text(&step.send) {
            Some("") => {}
            Some(text) => self.show(Effect::Sent(text))?,
            None => self.show(Effect::SentHex(&format_bytes(&step.send)))?,
        }
        for CommandResult { id, failure } in &step.results {
            match failure {
                Some(reason) => self.show(Effect::Failed { failed: *id, reason })?,
                None => self.show(Effect::Succeeded(*id))?,
            }
        }
        for QueryAnswer { response, .. } in &step.answers {
            match response {
                Ok(json) => self.show(Effect::Answer(serde_json::from_str(json)?))?,
                Err(reason) => self.show(Effect::QueryError(reason))?,
            }
        }
        if let Some(problems) = &step.problems {
            self.show(Effect::Problems(problems))?;
        }
        step.reopen.as_ref().map_or(Ok(()), |reason| self.show(Effect::Reopen(reason)))
    }

    fn show(&self, effect: Effect<'_>) -> anyhow::Result<()> {
        print(&[serde_json::to_string(&OutputLine { elapsed_milliseconds: self.elapsed_ms, effect })?])
    }
}
