//! Runs sample messages on separate instances: one by one, and again in batches.
//!
//! ```text
//! message ─▶ instance ─▶ TrialResult
//!    └─ in batches of the gateway's size ─▶ a second instance ─▶ do the results differ?
//! ```

use std::sync::Arc;
use std::time::Duration;

use super::describe::Describe;
use super::guest::{Judge, Live, Shape};
use super::host::cut;
use super::threads::{Most, Tried};
use super::{Fault, Instance, Interest, LogLine, PluginError, Plugins, Verdict, World, refused};
use crate::base::message::Message;

/// The result of one sample message.
#[derive(Clone, Debug)]
pub struct Trial {
    /// The verdict or fault.
    pub outcome: Result<Verdict, Fault>,
    /// The CPU time of the call. After a fault, this includes creating a new instance.
    pub processor_time: Duration,
    /// The instance's linear memory after the call, or 0 if the call failed.
    pub memory_bytes: usize,
    /// The lines that the plugin logged, at most 20 for each call.
    pub log: Vec<LogLine>,
}

/// Runs sample messages one by one, in order, on its own instance, and again in batches on a second instance.
pub struct Trials {
    plugins: Plugins,
    instance: Instance,
    live: Option<Live>,
    interest: Interest,
    rehearsal: Rehearsal,
}

/// Repeats the samples in batches as large as the gateway's, since a plugin's results must not depend on the batch
/// size.
#[derive(Default)]
struct Rehearsal {
    live: Option<Live>,
    /// The next batch, with the result that each message had on its own.
    batch: Vec<(Arc<Message>, Result<Verdict, Fault>)>,
    /// The number of messages in earlier batches.
    done: usize,
    /// Set once further comparison is pointless.
    over: bool,
    difference: Option<String>,
}

impl Trials {
    pub(super) fn new(plugins: Plugins, instance: Instance, live: Live) -> Self {
        let interest = live.interest();
        Self { plugins, instance, live: Some(live), interest, rehearsal: Rehearsal::default() }
    }

    /// The parts of messages that the plugin asked for.
    #[must_use]
    pub fn interest(&self) -> &Interest {
        &self.interest
    }

    /// Runs one message. After a fault the instance is recreated and loses its state.
    ///
    /// # Errors
    /// [`PluginError::Fault`] if the gateway is stopping.
    pub async fn run(&mut self, message: Arc<Message>) -> Result<Trial, PluginError> {
        let live = self.live.take();
        let (Tried { answers, processor_time, memory_bytes, log }, left) =
            self.call(live, vec![message.clone()]).await?;
        self.live = left;
        let outcome = answers.and_then(|answers| answers.into_iter().next().expect("invariant: one for each message"));
        self.rehearse(message, &outcome).await?;
        Ok(Trial { outcome, processor_time, memory_bytes, log })
    }

    /// Describes how the results in batches differed from the single results, if they did.
    ///
    /// # Errors
    /// [`PluginError::Fault`] if the gateway is stopping.
    pub async fn finish(mut self) -> Result<Option<String>, PluginError> {
        // A batch of one message would only repeat the single call.
        if self.rehearsal.done + self.rehearsal.batch.len() > 1 {
            self.compare().await?;
        }
        Ok(self.rehearsal.difference)
    }

    async fn call(
        &self,
        live: Option<Live>,
        messages: Vec<Arc<Message>>,
    ) -> Result<(Tried, Option<Live>), PluginError> {
        let (pool, instance) = (&self.plugins.0.pool, &self.instance);
        let tried = match instance.plugin().world() {
            World::Filter => pool.trial::<Judge>(instance, live, messages).await,
            World::Transform => pool.trial::<Shape>(instance, live, messages).await,
            World::Metadata => pool.trial::<Describe>(instance, live, messages).await,
        };
        tried.map_err(|fault| refused(instance.plugin(), instance.settings(), fault))
    }

    /// Adds a message to the next batch, and first compares that batch if it is full.
    async fn rehearse(&mut self, message: Arc<Message>, outcome: &Result<Verdict, Fault>) -> Result<(), PluginError> {
        // Stop after a failed call: it would fail the whole batch, and the new instance has lost its state.
        self.rehearsal.over |= self.live.is_none();
        let most = Most::of(&self.instance);
        let batch = &self.rehearsal.batch;
        let bytes = batch.iter().map(|(message, _)| message.body.len()).sum::<usize>() + message.body.len();
        if batch.len() == most.messages || (bytes > most.bytes && !batch.is_empty()) {
            self.compare().await?;
        }
        if !self.rehearsal.over {
            self.rehearsal.batch.push((message, outcome.clone()));
        }
        Ok(())
    }

    async fn compare(&mut self) -> Result<(), PluginError> {
        let (messages, alone): (Vec<_>, Vec<_>) = std::mem::take(&mut self.rehearsal.batch).into_iter().unzip();
        if self.rehearsal.over || messages.is_empty() {
            return Ok(());
        }
        let live = self.rehearsal.live.take();
        let (tried, left) = self.call(live, messages).await?;
        let Rehearsal { live, done, over, difference, .. } = &mut self.rehearsal;
        *live = left;
        *difference = match tried.answers {
            Err(fault) => Some(fault.to_string()),
            Ok(together) => differing(&alone, &together).map(|at| {
                let (number, alone, together) = (*done + at + 1, word(&alone[at]), word(&together[at]));
                format!("message {number} is answered with {together} in a batch, with {alone} by itself")
            }),
        };
        *done += alone.len();
        *over |= difference.is_some();
        Ok(())
    }
}

/// The index of the first differing result. Faults are compared by kind only.
fn differing(alone: &[Result<Verdict, Fault>], together: &[Result<Verdict, Fault>]) -> Option<usize> {
    alone.iter().zip(together).position(|pair| match pair {
        (Err(one), Err(other)) => one.kind() != other.kind(),
        (one, other) => one != other,
    })
}

fn word(outcome: &Result<Verdict, Fault>) -> String {
    match outcome {
        Ok(Verdict::Pass) => "pass".to_owned(),
        Ok(Verdict::Drop) => "drop".to_owned(),
        Ok(Verdict::Body(body)) => format!("`{}`", cut(&String::from_utf8_lossy(body))),
        Err(fault) => format!("a fault ({fault})"),
    }
}
