//! An input's notices: things that are not faults, but probably not what the user wants.
//!
//! Notices are kept in memory, and start afresh when the input changes or the gateway starts.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::raw_message::RawMessage;
use tidegate_base::text::shorten;
use tidegate_base::time::timestamps::{DAY_MS, format_ms};
use tidegate_core::App;
use tidegate_core::discrete::device_state::MAX_VALUES_PER_DEVICE;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_core::retention_period::RETENTION_KEY;
use tidegate_plugin::{DecoderNotices, Notice, StatefulOutcome};

use super::shared_series::SharedSeries;
use super::shared_values::SharedValue;

/// At this limit, a new notice replaces the one that was reported longest ago.
const MAX_NOTICES: usize = 32;
const MAX_TOPIC_CHARS: usize = 256;
/// The limit on [`NoticeState::users_that_chose_a_device`].
const MAX_USERS: usize = 256;

/// Whether the decoder has left out data that the sender expects to be stored.
pub(crate) fn reports_dropped_data(outcome: &StatefulOutcome) -> bool {
    outcome.notices.reported.iter().any(|notice| notice.subject.starts_with("dropped:"))
}

/// A notice with how often and where it occurred.
#[derive(Clone)]
pub struct InputNotice {
    /// What was noticed.
    pub notice: Notice,
    /// How many messages it applied to.
    pub count: u64,
    /// When it last applied, in ms since the epoch.
    pub time_ms: i64,
    /// The topic of the last message that it applied to.
    pub topic: Option<Box<str>>,
}

impl From<SharedValue> for InputNotice {
    fn from(SharedValue { value, inputs: [first, second], time_ms }: SharedValue) -> Self {
        let text = format!(
            "the inputs '{first}' and '{second}' both write {value}, so it is stored twice, perhaps with different \
             meanings; narrow the topic of one, exclude or rename the value there, or delete that input"
        );
        let notice = Notice { subject: format!("shared-value:{value}").into(), text: text.into() };
        Self { notice, count: 1, time_ms, topic: None }
    }
}

/// The notices of one input.
#[derive(Default)]
pub struct InputNotices(Mutex<NoticeState>);

#[derive(Default)]
struct NoticeState {
    reported: Vec<InputNotice>,
    /// The decoder's expectations, with those that any message has confirmed.
    expectations: DecoderNotices,
    /// Has one bit for each expectation whose subject is in `reported`.
    near_misses: u64,
    decoded_messages: u64,
    last_decoded_ms: i64,
    shared_series: SharedSeries,
    allows_shared_series: bool,
    users_that_chose_a_device: HashSet<Box<str>>,
}

impl InputNotices {
    /// Reports something about the input as a whole. `text` says what happened, and what the user can do about it.
    pub(crate) fn report(&self, subject: &str, text: &str, now_ms: i64) {
        let notice = Notice { subject: subject.into(), text: text.into() };
        self.0.lock().add(&notice, None, now_ms);
    }

    /// Records the notices of messages whose results have been committed.
    pub(crate) fn record_decoded(&self, messages: &[(Arc<RawMessage>, Arc<StatefulOutcome>)], now_ms: i64) {
        let mut state = self.0.lock();
        for (message, outcome) in messages {
            state.record_expectations(&outcome.notices, now_ms);
            for notice in &outcome.notices.reported {
                state.add(notice, Some(&message.topic), now_ms);
            }
            for reported in &outcome.values {
                state.record_device_name(message, &reported.external_id);
            }
            for object in &outcome.objects {
                state.record_device_name(message, &object.external_id);
                if !state.allows_shared_series
                    && let Some(notice) = state.shared_series.check(&message.topic, object)
                {
                    state.add(&notice, Some(&message.topic), now_ms);
                }
            }
        }
    }

    /// Reports on/off and text values that a commit has not stored.
    pub(crate) fn record_unwritten(&self, refused_value: Option<&str>, missing_device: Option<&str>, now_ms: i64) {
        if let Some(reason) = missing_device {
            self.report("values:device", &format!("on/off or text values are left out: {reason}"), now_ms);
        }
        if let Some(name) = refused_value {
            let text = format!(
                "`{name}` is left out, because its device already has {MAX_VALUES_PER_DEVICE} on/off and text values; \
                 exclude those that you do not need"
            );
            self.report("values:limit", &text, now_ms);
        }
    }

    /// Reports that a message had the impossible time `dated_ms`.
    pub(crate) fn report_replaced_time(&self, dated_ms: i64, now_ms: i64) {
        let text = format!(
            "a live message has the time {}, so it was stored with the time of its arrival; set the device's clock, or \
             use `tidegate import` for old readings",
            format_ms(dated_ms)
        );
        self.report("replaced time", &text, now_ms);
    }

    /// Reports objects that are stored with a time so old that retention deletes them at once.
    pub(crate) fn check_retention(&self, objects: &[(u64, ParsedObject)], app: &App, now_ms: i64) {
        let common_time = (RETENTION_KEY, app.retention.get().days);
        let event_time = app.config.retention.events_days.map_or(common_time, |days| ("retention.events_days", days));
        let expired = objects.iter().find_map(|(_, object)| {
            let (object, (setting, days)) = match object {
                ParsedObject::Measurement(object) => (object, common_time),
                ParsedObject::Event(object) => (object, event_time),
                ParsedObject::Alarm(_) | ParsedObject::Update(_) => return None,
            };
            let age_days = now_ms.saturating_sub(object.time_ms) / DAY_MS;
            (age_days >= days.cast_signed()).then_some((&object.time, setting))
        });
        if let Some((time, setting)) = expired {
            let text = format!(
                "a message has the time {time}, which is older than {setting}, so its values are delivered but not \
                 kept; correct the device's clock, remove the decoder's time setting to use the time of arrival, or \
                 raise {setting}"
            );
            self.report("expired time", &text, now_ms);
        }
    }

    /// Whether the decoder has taken a device's name from this user's client id or payload.
    pub fn has_chosen_a_device(&self, user: &str) -> bool {
        self.0.lock().users_that_chose_a_device.contains(user)
    }

    /// Forgets all notices, because they may not apply to the input's new settings.
    pub(crate) fn clear(&self) {
        let mut state = self.0.lock();
        *state = NoticeState { allows_shared_series: state.allows_shared_series, ..NoticeState::default() };
    }

    /// Pass `true` for a decoder that feeds one series from several topics on purpose.
    pub(crate) fn set_allows_shared_series(&self, is_allowed: bool) {
        self.0.lock().allows_shared_series = is_allowed;
    }

    /// The settings that no message has matched, and then the other notices in the order of their first occurrence.
    pub fn list(&self) -> Vec<InputNotice> {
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
        self.decoded_messages += 1;
        self.last_decoded_ms = now_ms;
        if !Arc::ptr_eq(&self.expectations.expected, &notices.expected) {
            // A canary can have other expectations.
            if self.expectations.expected != notices.expected {
                return;
            }
            // Keeping those of the new instance saves the next comparison.
            self.expectations.expected = notices.expected.clone();
        }
        self.expectations.confirmed |= notices.confirmed;
        self.update_near_misses(notices);
    }

    /// A decoder describes a near miss by confirming an expectation and reporting its subject. That notice is removed
    /// once a message confirms the expectation without it.
    fn update_near_misses(&mut self, notices: &DecoderNotices) {
        let mut near_misses = 0;
        for notice in &notices.reported {
            if let Some(index) = notices.expected.iter().position(|expected| expected.subject == notice.subject) {
                near_misses |= 1 << index;
            }
        }
        let matched = self.near_misses & notices.confirmed & !near_misses;
        self.near_misses = (self.near_misses | near_misses) & !matched;
        if matched == 0 {
            return;
        }
        for (_, expected) in notices.expected.iter().enumerate().filter(|(index, _)| matched & (1 << index) != 0) {
            self.reported.retain(|known| known.notice.subject != expected.subject);
        }
    }

    fn record_device_name(&mut self, message: &RawMessage, device: &str) {
        let Some(user) = message.user.as_deref() else { return };
        let users = &mut self.users_that_chose_a_device;
        if message.topic.contains(device) || device.contains(user) || users.len() >= MAX_USERS || users.contains(user) {
            return;
        }
        if message.client_id == device || memchr::memmem::find(&message.payload, device.as_bytes()).is_some() {
            users.insert(user.into());
        }
    }

    fn add(&mut self, notice: &Notice, topic: Option<&str>, time_ms: i64) {
        let topic = topic.map(|topic| shorten(topic, MAX_TOPIC_CHARS));
        if let Some(known) = self.reported.iter_mut().find(|known| known.notice.subject == notice.subject) {
            known.count += 1;
            known.time_ms = time_ms;
            // A decoder may report the same for every message, which should not allocate.
            if known.notice.text != notice.text {
                known.notice.text = notice.text.clone();
            }
            if known.topic.as_deref() != topic.as_deref() {
                known.topic = topic.map(Box::from);
            }
            return;
        }
        if self.reported.len() >= MAX_NOTICES
            && let Some(oldest) = (0..self.reported.len()).min_by_key(|index| self.reported[*index].time_ms)
        {
            self.reported.remove(oldest);
        }
        self.reported.push(InputNotice { notice: notice.clone(), count: 1, time_ms, topic: topic.map(Box::from) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(subject: &str) -> Notice {
        Notice { subject: subject.into(), text: subject.into() }
    }

    fn counts(notices: &InputNotices) -> Vec<String> {
        notices.list().iter().map(|entry| format!("{} {}", entry.notice.subject, entry.count)).collect()
    }

    #[test]
    fn an_expectation_is_listed_until_any_message_confirms_it() {
        let notices = InputNotices::default();
        let expected: Arc<[Notice]> = [notice("time"), notice("root")].into();
        let record = |confirmed| {
            let reported = DecoderNotices { reported: Vec::new(), expected: expected.clone(), confirmed };
            let outcome = StatefulOutcome { notices: reported, ..StatefulOutcome::default() };
            notices.record_decoded(&[(Arc::default(), Arc::new(outcome))], 0);
        };
        assert!(counts(&notices).is_empty());
        record(0b00);
        assert_eq!(counts(&notices), ["time 1", "root 1"]);
        record(0b01);
        record(0b00);
        assert_eq!(counts(&notices), ["root 3"]);
    }

    #[test]
    fn the_notice_that_was_reported_longest_ago_is_replaced_at_the_limit() {
        let notices = InputNotices::default();
        for index in 0..MAX_NOTICES {
            notices.report(&index.to_string(), "", 1);
        }
        notices.report("0", "", 2);
        notices.report("new", "", 3);
        let counts = counts(&notices);
        assert_eq!(counts.len(), MAX_NOTICES);
        assert_eq!([&counts[0], &counts[1], &counts[MAX_NOTICES - 1]], ["0 2", "2 1", "new 1"]);
    }
}
