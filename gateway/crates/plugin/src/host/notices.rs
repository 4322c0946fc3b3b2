//! The host side of the interfaces `notices` and `sender`, which decoders import.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wasmtime::Result;

use super::functions::{HostState, truncate};
use crate::sandbox::bindings::decoder::tidegate::plugin::{notices, sender};

/// The limit on notices per message.
const MAX_REPORTED: usize = 16;
/// The limit on expectations per configuration, which is the width of [`DecoderNotices::confirmed`].
const MAX_EXPECTED: usize = u64::BITS as usize;

/// Something that a user should know about a decoder's settings or messages, and that is not a fault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Notice {
    /// Identifies the notice. An input keeps one notice per subject.
    pub subject: Box<str>,
    /// What happened, and which setting changes it.
    pub text: Box<str>,
}

impl Notice {
    fn from_guest(subject: &str, text: &str) -> Self {
        Self { subject: truncate(subject).into(), text: truncate(text).into() }
    }
}

/// What a decoder has reported about one message.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct DecoderNotices {
    /// The notices about the message.
    pub reported: Vec<Notice>,
    /// The settings that should match some message, with the notice to show if they never do.
    pub expected: Arc<[Notice]>,
    /// Has one bit for each entry of `expected` that the message matched.
    pub confirmed: u64,
}

impl DecoderNotices {
    /// The expectations that are not confirmed.
    pub fn unconfirmed(&self) -> impl Iterator<Item = &Notice> {
        let indexed = self.expected.iter().enumerate();
        indexed.filter(|(index, _)| self.confirmed & (1 << index) == 0).map(|(_, notice)| notice)
    }

    /// Returns what the last call has reported, and keeps the expectations for the next call.
    pub(crate) fn take(&mut self) -> Self {
        Self {
            reported: std::mem::take(&mut self.reported),
            expected: self.expected.clone(),
            confirmed: std::mem::take(&mut self.confirmed),
        }
    }

    fn position(&self, subject: &str) -> Option<usize> {
        self.expected.iter().position(|notice| *notice.subject == *truncate(subject))
    }
}

impl notices::Host for HostState {
    fn report(&mut self, subject: String, text: String) -> Result<()> {
        let is_decoding = self.raw_message.is_some();
        let reported = &mut self.notices.reported;
        let is_new = reported.iter().all(|notice| *notice.subject != *truncate(&subject));
        if is_decoding && is_new && reported.len() < MAX_REPORTED {
            reported.push(Notice::from_guest(&subject, &text));
        }
        Ok(())
    }

    fn expect(&mut self, subject: String, text: String) -> Result<()> {
        let is_configuring = self.raw_message.is_none();
        let notices = &mut self.notices;
        if is_configuring && notices.expected.len() < MAX_EXPECTED && notices.position(&subject).is_none() {
            let added = Notice::from_guest(&subject, &text);
            notices.expected = notices.expected.iter().cloned().chain([added]).collect();
        }
        Ok(())
    }

    fn confirm(&mut self, subject: String) -> Result<()> {
        if let Some(index) = self.notices.position(&subject) {
            self.notices.confirmed |= 1 << index;
        }
        Ok(())
    }
}

impl sender::Host for HostState {
    fn user(&mut self) -> Result<Option<String>> {
        Ok(self.raw_message.as_ref().and_then(|message| message.user.clone()))
    }
}
