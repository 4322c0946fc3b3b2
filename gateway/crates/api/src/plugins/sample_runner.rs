//! Runs samples through a plugin of any world, for trials on a gateway and in the command line.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::config::Config;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::{Message, SourceId};
use tidegate_base::raw_message::RawMessage;
use tidegate_base::time::timestamps;
use tidegate_input::parse_objects;
use tidegate_plugin::{PluginError, SourceKey, StatefulEvent, TrialRunner, Verdict, World};
use tidegate_server::mqtt::topics::{check_filter, filters_overlap};

use super::all_of;
use super::trial_outcome::{BatchFault, TrialOutcome};
use crate::inputs::raw_json::parse_raw;

/// Refuses a rule plugin, which needs a rule's values and actions instead of messages.
pub fn check_takes_samples(world: World) -> Result<(), InvalidInput> {
    if world == World::Rule {
        let text = "A rule plugin does not take messages. Name it in a rule, and try that with 'tidegate rule try'.";
        return Err(InvalidInput::new("", text));
    }
    Ok(())
}

/// A message to try.
pub enum Sample {
    /// For a filter, transform, metadata plugin or processor.
    Message(Arc<Message>),
    /// For a decoder.
    Raw(Arc<RawMessage>),
}

/// The fields of an input that affect how its decoder is called.
pub struct DecoderOptions {
    filter: Arc<str>,
    /// Overrides the decoder's own key.
    source_key: Option<SourceKey>,
}

impl Default for DecoderOptions {
    fn default() -> Self {
        Self { filter: "#".into(), source_key: None }
    }
}

impl DecoderOptions {
    /// Checks an input's `topic` and `sourceKey`. The filter defaults to `#`.
    pub fn new(filter: Option<&str>, source_key: Option<&str>) -> Result<Self, InvalidInput> {
        let mut options = Self::default();
        if let Some(filter) = filter {
            let invalid = |reason| InvalidInput::new("topic", format!("is not a valid MQTT filter: {reason}"));
            check_filter(filter).map_err(invalid)?;
            options.filter = filter.into();
        }
        let source_key = source_key.map(SourceKey::parse).transpose();
        options.source_key = source_key.map_err(|reason| InvalidInput::new("sourceKey", reason))?;
        Ok(options)
    }

    /// Parses a raw message. Its topic must match the filter, or the wildcards would be arbitrary.
    pub fn parse_sample(&self, sample: &JsonFields<'_>, now_ms: i64) -> Result<Sample, InvalidInput> {
        let message = parse_raw(sample, now_ms)?;
        if !filters_overlap(&self.filter, &message.topic) {
            return Err(InvalidInput::new("topic", format!("does not match the filter '{}'", self.filter)));
        }
        Ok(Sample::Raw(Arc::new(message)))
    }
}

/// The result of a processor's timer.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub struct TimerResult {
    timer: RenderedTimer,
    /// What the processor did.
    #[serde(flatten)]
    #[schemars(schema_with = "all_of::<TrialOutcome>")]
    pub outcome: TrialOutcome,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct RenderedTimer {
    source: String,
    /// When the timer is due.
    #[schemars(extend("format" = "date-time"))]
    time: String,
}

/// Runs samples in order, so that state carries over.
pub struct SampleRunner<'a> {
    trials: TrialRunner,
    world: World,
    decoder: &'a DecoderOptions,
    /// Has the limits for decoded objects.
    config: &'a Config,
}

impl<'a> SampleRunner<'a> {
    /// `trials` runs a plugin of this world. `decoder` only applies to raw messages.
    pub fn new(trials: TrialRunner, world: World, decoder: &'a DecoderOptions, config: &'a Config) -> Self {
        Self { trials, world, decoder, config }
    }

    /// Runs one sample. Also returns the source key of a raw message.
    pub async fn run(&mut self, sample: &Sample) -> Result<(Option<String>, TrialOutcome), PluginError> {
        let message = match sample {
            Sample::Message(message) => {
                let outcome = TrialOutcome::from_trial(&self.trials.run(message.clone()).await?, self.world);
                return Ok((None, outcome.with_position(self.trials.script())));
            }
            Sample::Raw(message) => message,
        };
        let DecoderOptions { filter, source_key } = self.decoder;
        let source = source_key.as_ref().unwrap_or(&self.trials.source_key()).source_of(message, filter);
        let event = StatefulEvent::Raw(message.clone(), filter.clone());
        let trial = self.trials.run_stateful(source.clone(), event, message.time_ms).await?;
        let mut outcome = TrialOutcome::from_trial(&trial, self.world).with_position(self.trials.script());
        if let Ok(Verdict::Results(results)) = &trial.outcome
            && let Err(fault) = parse_objects(results, message.time_ms, self.config)
        {
            outcome.set_fault(&fault);
        }
        Ok((Some(source.to_string()), outcome))
    }

    /// The timers that the samples have left, in the order in which they are due.
    pub fn timers(&self) -> Vec<(SourceId, i64)> {
        let mut timers = self.trials.timers();
        timers.sort_by_key(|(_, due_ms)| *due_ms);
        timers
    }

    /// Runs one of [`SampleRunner::timers`], with the clock set to its time.
    pub async fn run_timer(&mut self, (source, due_ms): (SourceId, i64)) -> Result<TimerResult, PluginError> {
        let timer = RenderedTimer { source: source.to_string(), time: timestamps::format_ms(due_ms) };
        let trial = self.trials.run_stateful(source, StatefulEvent::Wake, due_ms).await?;
        Ok(TimerResult { timer, outcome: TrialOutcome::from_timer(&trial).with_position(self.trials.script()) })
    }

    /// Returns how the results in batches differed from the single results, if they did.
    pub async fn finish(self) -> Result<Option<BatchFault>, PluginError> {
        Ok(self.trials.finish().await?.map(|fault| BatchFault { fault }))
    }
}
