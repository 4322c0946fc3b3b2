//! The processing mode of a request.

use tidegate_base::json::InvalidInput;
use tidegate_engine::backlog::MissedTopics;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::Change;
use tokio::time::Instant;

/// How a request is processed: its mode, how it handles full topics, and whether its sender waits.
#[derive(Clone, Debug)]
pub struct ProcessingOptions {
    /// Decides whether the object is stored. Subscriptions are notified in every mode.
    pub mode: ProcessingMode,
    /// Set for MQTT publications. They are acknowledged even if a topic is full, so the other topics must still get
    /// their messages.
    pub missed_topics: Option<MissedTopics>,
    /// See [`Change::defer_until`].
    pub defer_until: Option<Instant>,
}

impl ProcessingOptions {
    /// The options of an HTTP request without the header.
    pub fn persistent() -> Self {
        Self { mode: ProcessingMode::Persistent, missed_topics: None, defer_until: None }
    }

    /// The options for objects whose sender has already been acknowledged.
    pub fn skipping_full_topics() -> Self {
        Self { missed_topics: Some(MissedTopics::default()), ..Self::persistent() }
    }

    /// Whether the object is kept in the operational store.
    pub fn stores(&self) -> bool {
        self.mode.stores()
    }

    /// Returns the options for the object at `index` in a batch whose objects succeed or fail independently.
    pub fn for_object(&self, index: usize) -> Self {
        Self {
            mode: self.mode,
            missed_topics: self.missed_topics.as_ref().map(|missed_topics| missed_topics.for_request(index)),
            defer_until: self.defer_until,
        }
    }

    /// Creates an empty pipeline request.
    pub fn into_request(self) -> PipelineRequest {
        let change = Change { defer_until: self.defer_until, ..Change::default() };
        PipelineRequest { change, missed: self.missed_topics, ..PipelineRequest::default() }
    }
}

/// The value of the header `X-Cumulocity-Processing-Mode`. Subscriptions are notified in every mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessingMode {
    /// The object is stored.
    Persistent,
    /// The object is not stored.
    Transient,
    /// The object is stored. In Cumulocity, it bypasses real-time notifications and streaming analytics.
    Quiescent,
    /// The object is not stored. In Cumulocity, it only goes to streaming analytics.
    Cep,
}

impl ProcessingMode {
    /// Name of the header.
    pub const HEADER: &str = "X-Cumulocity-Processing-Mode";

    /// Parses the header. The default is PERSISTENT.
    ///
    /// # Errors
    /// If the mode is unknown.
    pub fn from_header(header: Option<&[u8]>) -> Result<Self, InvalidInput> {
        const MODES: [(&str, ProcessingMode); 4] = [
            ("PERSISTENT", ProcessingMode::Persistent),
            ("TRANSIENT", ProcessingMode::Transient),
            ("QUIESCENT", ProcessingMode::Quiescent),
            ("CEP", ProcessingMode::Cep),
        ];
        let Some(header) = header else { return Ok(Self::Persistent) };
        let mode = MODES.iter().find(|(name, _)| header.eq_ignore_ascii_case(name.as_bytes()));
        mode.map(|(_, mode)| *mode).ok_or_else(|| {
            InvalidInput::new(Self::HEADER, format!("must be one of {}", MODES.map(|(name, _)| name).join(", ")))
        })
    }

    /// Whether the object is kept in the operational store.
    #[must_use]
    pub(crate) fn stores(self) -> bool {
        matches!(self, Self::Persistent | Self::Quiescent)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn only_persistent_and_quiescent_store() {
        for (name, stores) in [("persistent", true), ("TRANSIENT", false), ("Quiescent", true), ("CEP", false)] {
            assert_eq!(ProcessingMode::from_header(Some(name.as_bytes())).unwrap().stores(), stores, "{name}");
        }
        assert_eq!(ProcessingMode::from_header(None), Ok(ProcessingMode::Persistent));
        for name in ["EAGER", ""] {
            assert_eq!(ProcessingMode::from_header(Some(name.as_bytes())).unwrap_err().field, ProcessingMode::HEADER);
        }
    }
}
