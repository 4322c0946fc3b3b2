//! The processing mode of a request.

use crate::base::json::Invalid;
use crate::line::backlog::MissedTopics;
use crate::line::pipeline::Request;

/// How a request is carried out: its mode, and what a full topic does to it.
#[derive(Clone, Debug)]
pub struct Processing {
    pub(crate) mode: ProcessingMode,
    /// Set for MQTT publications. They are acknowledged although a topic is full, so the other topics must get their messages.
    pub(crate) missed: Option<MissedTopics>,
}

impl Processing {
    /// That of an HTTP request without the header.
    pub(crate) fn persistent() -> Self {
        Self { mode: ProcessingMode::Persistent, missed: None }
    }

    /// Whether the object is kept in the operational store.
    pub(crate) fn stores(&self) -> bool {
        self.mode.stores()
    }

    /// The same for the object at `index` in a group whose objects succeed or fail one by one.
    pub(crate) fn for_object(&self, index: usize) -> Self {
        Self { mode: self.mode, missed: self.missed.as_ref().map(|missed| missed.for_request(index)) }
    }

    /// An empty request to the pipeline.
    pub(crate) fn into_request(self) -> Request {
        Request { missed: self.missed, ..Request::default() }
    }
}

/// What becomes of an object, from the header `X-Cumulocity-Processing-Mode`. Subscriptions hear of it in every mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessingMode {
    /// It is stored.
    Persistent,
    /// It is not stored.
    Transient,
    /// It is stored; on the platform, real-time notifications and streaming analytics do not hear of it.
    Quiescent,
    /// It is not stored; on the platform, it is for streaming analytics only.
    Cep,
}

impl ProcessingMode {
    /// Name of the header.
    pub const HEADER: &str = "X-Cumulocity-Processing-Mode";

    /// Reads the header; without one the mode is PERSISTENT.
    ///
    /// # Errors
    /// For a mode that does not exist.
    pub fn of(header: Option<&[u8]>) -> Result<Self, Invalid> {
        const MODES: [(&str, ProcessingMode); 4] = [
            ("PERSISTENT", ProcessingMode::Persistent),
            ("TRANSIENT", ProcessingMode::Transient),
            ("QUIESCENT", ProcessingMode::Quiescent),
            ("CEP", ProcessingMode::Cep),
        ];
        let Some(header) = header else { return Ok(Self::Persistent) };
        let mode = MODES.iter().find(|(name, _)| header.eq_ignore_ascii_case(name.as_bytes()));
        mode.map(|(_, mode)| *mode).ok_or_else(|| {
            Invalid::new(Self::HEADER, format!("must be one of {}", MODES.map(|(name, _)| name).join(", ")))
        })
    }

    /// Whether the object is kept in the operational store.
    #[must_use]
    pub fn stores(self) -> bool {
        matches!(self, Self::Persistent | Self::Quiescent)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn two_modes_store() {
        for (name, stores) in [("persistent", true), ("TRANSIENT", false), ("Quiescent", true), ("CEP", false)] {
            assert_eq!(ProcessingMode::of(Some(name.as_bytes())).unwrap().stores(), stores, "{name}");
        }
        assert_eq!(ProcessingMode::of(None), Ok(ProcessingMode::Persistent));
        for name in ["EAGER", ""] {
            assert_eq!(ProcessingMode::of(Some(name.as_bytes())).unwrap_err().field, ProcessingMode::HEADER);
        }
    }
}
