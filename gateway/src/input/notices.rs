//! An input's notices: things that are not faults, but probably not what the user wants.
//!
//! Notices are kept in memory, and start afresh when the input changes or the gateway starts.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::base::raw_message::RawMessage;
use crate::plugin::{DecoderNotices, Notice, StatefulOutcome};

/// At this limit, a new notice replaces the one that was reported longest ago.
const MAX_NOTICES: usize = 32;
const MAX_TOPIC_BYTES: usize = 256;

/// A notice with how often and where it occurred.
#[derive(Clone)]
pub(crate) struct InputNotice {
    pub(crate) notice: Notice,
    /// How many messages it applied to.
    pub(crate) count: u64,
    /// When it last applied, in ms since the epoch.
    pub(crate) time_ms: i64,
    /// The topic of the last message that it applied to.
    pub(crate) topic: Option<Box<str>>,
}

/// The notices of one input.
#[derive(Default)]
pub(crate) struct InputNotices(Mutex<NoticeState>);

#[derive(Default)]
struct NoticeState {
    reported: Vec<InputNotice>,
    /// The decoder's expectations, with those that any message has confirmed.
    expectations: DecoderNotices,
    decoded_messages: u64,
    last_decoded_ms: i64,
}

impl InputNotices {
    /// Reports something about the input as a whole. `text` says what happened, and what the user can do about it.
    pub(crate) fn report(&self, subject: &str, text: &str, now_ms: i64) {
        let notice = Notice { subject: subject.into(), text: text.into() };
        self.0.lock().add(&notice, None, now_ms);
    }

    /// Records the notices of messages whose results have been committed.
    pub(super) fn record_decoded(&self, messages: &[(Arc<RawMessage>, Arc<StatefulOutcome>)], now_ms: i64) {
        let mut state = self.0.lock();
        for (message, outcome) in messages {
            state.record_expectations(&outcome.notices, now_ms);
            for notice in &outcome.notices.reported {
                state.add(notice, Some(&message.topic), now_ms);
            }
        }
    }

    /// Forgets all notices, because they may not apply to the input's new settings.
    pub(super) fn clear(&self) {
        *self.0.lock() = NoticeState::default();
    }

    /// The settings that no message has matched, and then the other notices in the order of their first occurrence.
    pub(crate) fn list(&self) -> Vec<InputNotice> {
        let state = self.0.lock();
        let unmatched = state.expectations.unconfirmed().map(|notice| InputNotice {
            notice: notice.clone(),
            count: state.decoded_messages,
            time_ms: state.last_decoded_ms,
            topic: None,
        });
        unmatched.chain(state.reported.iter().cloned()).collect()
    }
}

impl NoticeState {
    fn record_expectations(&mut self, notices: &DecoderNotices, now_ms: i64) {
        if self.decoded_messages == 0 {
            self.expectations.expected = notices.expected.clone();
        }
        // A canary can have other expectations. Comparing an `Arc` with itself takes no time.
        if self.expectations.expected == notices.expected {
            self.expectations.confirmed |= notices.confirmed;
        }
        self.decoded_messages += 1;
        self.last_decoded_ms = now_ms;
    }

    fn add(&mut self, notice: &Notice, topic: Option<&str>, time_ms: i64) {
        let topic = topic.map(|topic| topic[..topic.floor_char_boundary(MAX_TOPIC_BYTES)].into());
        let mut added = InputNotice { notice: notice.clone(), count: 1, time_ms, topic };
        if let Some(known) = self.reported.iter_mut().find(|known| known.notice.subject == notice.subject) {
            added.count += known.count;
            *known = added;
            return;
        }
        if self.reported.len() >= MAX_NOTICES
            && let Some(oldest) = (0..self.reported.len()).min_by_key(|index| self.reported[*index].time_ms)
        {
            self.reported.remove(oldest);
        }
        self.reported.push(added);
    }
}
