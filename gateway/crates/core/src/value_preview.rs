//! What rules have made of readings whose commit is deferred.
//!
//! A rule must see a reading at once, but usually has nothing to store. So an input shows readings to the rules while
//! it still collects them. The first step that does store something ends the wait, and is committed with the readings.

use std::sync::Arc;

use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::Change;

use crate::processing_mode::ProcessingOptions;
use crate::reported::{Reaction, ValueReport};

/// The early steps for one batch, whose messages have ascending sequence numbers.
#[derive(Default)]
pub struct ValuePreview {
    /// The rules have seen the messages below this sequence number.
    pub(crate) next_sequence: u64,
    /// See [`Reaction::uncommitted`].
    pub(crate) uncommitted: Vec<Arc<Vec<ValueReport>>>,
    /// The step that has something to store.
    pub(crate) step: Option<(PipelineRequest, Reaction)>,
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
        let Some((request, reaction)) = self.step.take() else {
            return (PipelineRequest { change, ..ProcessingOptions::skipping_full_topics().into_request() }, None);
        };
        change.statements.extend(request.change.statements);
        change.effect = change.effect.max(request.change.effect);
        change.is_urgent |= request.change.is_urgent;
        change.link = request.change.link;
        (PipelineRequest { change, ..request }, Some(reaction))
    }
}
