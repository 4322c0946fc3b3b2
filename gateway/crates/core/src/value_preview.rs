//! The results of running rules on readings whose commit is deferred.
//!
//! A rule must see a reading at once, but usually has nothing to store. So an input shows readings to the rules while
//! it still collects them. The first step that does store something ends the wait, and is committed with the readings.

use std::sync::Arc;

use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::Change;

use crate::processing_mode::ProcessingOptions;
use crate::reported::{Reaction, ValueReport};

/// The rule steps that ran before the commit of one batch, whose messages have ascending sequence numbers.
#[derive(Default)]
pub struct ValuePreview {
    /// The rules have seen the messages below this sequence number.
    pub(crate) next_sequence: u64,
    /// See [`Reaction::uncommitted`].
    pub(crate) uncommitted: Vec<Arc<Vec<ValueReport>>>,
    /// The step that has something to store.
    pub(crate) step: Option<Box<(PipelineRequest, Reaction)>>,
}

impl ValuePreview {
    /// Whether the rules have seen the message with this sequence number.
    #[must_use]
    pub fn has_seen(&self, sequence: u64) -> bool {
        sequence < self.next_sequence
    }

    /// Whether the batch must be committed now, and without further messages. The tenant's rules wait until then.
    #[must_use]
    pub fn needs_commit(&self) -> bool {
        self.step.is_some()
    }

    /// Returns the request for the batch's `change`, and the reaction if that is decided already.
    pub(crate) fn take_request(&mut self, mut change: Change) -> (PipelineRequest, Option<Reaction>) {
        let Some(step) = self.step.take() else {
            return (PipelineRequest { change, ..ProcessingOptions::skipping_full_topics().into_request() }, None);
        };
        let (request, reaction) = *step;
        add_step(&mut change, request.change);
        (PipelineRequest { change, ..request }, Some(reaction))
    }
}

/// Adds the change of a step to that of its batch. The pattern names every field, so that a new one cannot be missed.
fn add_step(batch: &mut Change, step: Change) {
    let Change {
        effect,
        invalidates_series,
        statements,
        is_urgent,
        defer_until,
        measurements,
        events,
        messages,
        link,
        losses,
        // These describe the producer of the batch, so a step does not set them.
        may_stay_in_memory: _,
        extra_reserve_bytes: _,
        changes_history: _,
        only_appends: _,
        awaited_messages: _,
        skip_full: _,
        late_rows: _,
        states: _,
        replayed: _,
        refill_step: _,
        is_unforwarded: _,
        deleted_sources: _,
    } = step;
    batch.effect = batch.effect.max(effect);
    batch.invalidates_series |= invalidates_series;
    batch.statements.extend(statements);
    batch.is_urgent |= is_urgent;
    // `None` means at once, and sorts before any time.
    batch.defer_until = batch.defer_until.min(defer_until);
    batch.measurements.extend(measurements);
    batch.events.extend(events);
    batch.messages.extend(messages);
    batch.losses.extend(losses);
    batch.link = link;
}
