//! Decides when to ask devices to announce themselves again. It does no I/O.
//!
//! An answer can have thousands of values, and goes to every subscriber. So a topic that keeps needing requests backs
//! off, and publishers are served in rotation.

use std::collections::HashMap;
use std::time::Duration;

use tidegate_core::devices::object_shares::is_within_share;
use tokio::time::Instant;

use super::entry::Announcer;

/// Between any two requests of an input.
pub(super) const SPACING: Duration = Duration::from_millis(100);
/// Between two requests on one topic. It doubles if the next request is needed before it has passed.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Long enough for a second request, because a device ignores one that directly follows another.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// A further request is dropped. The device's next message repeats it.
const MAX_TOPICS: usize = 4_096;

struct TopicState {
    publisher: Option<Announcer>,
    is_needed: bool,
    not_before: Instant,
    next_interval: Duration,
    answer_due: Option<Instant>,
}

impl TopicState {
    fn user(&self) -> &str {
        self.publisher.as_ref().map_or("", |publisher| &publisher.user)
    }
}

/// The topics that need a request, or have just had one.
#[derive(Default)]
pub(super) struct RequestSchedule {
    topics: HashMap<String, TopicState>,
    last_user: String,
    last_request: Option<Instant>,
}

impl RequestSchedule {
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn add(&mut self, topic: &str, publisher: Option<Announcer>, now: Instant) {
        if let Some(known) = self.topics.get_mut(topic) {
            known.is_needed = true;
            known.publisher = publisher;
            return;
        }
        let new =
            TopicState { publisher, is_needed: true, not_before: now, next_interval: MIN_INTERVAL, answer_due: None };
        let of_user = self.topics.values().filter(|other| other.user() == new.user()).count();
        if is_within_share(of_user, self.topics.len(), MAX_TOPICS) {
            self.topics.insert(topic.to_owned(), new);
        }
    }

    pub(super) fn withdraw(&mut self, topic: &str) {
        if let Some(known) = self.topics.get_mut(topic) {
            known.is_needed = false;
            known.answer_due = None;
        }
    }

    /// Returns a topic whose request has not been withdrawn in time.
    pub(super) fn take_unanswered(&mut self, now: Instant) -> Option<String> {
        let (topic, state) =
            self.topics.iter_mut().find(|(_, state)| state.answer_due.is_some_and(|due| due <= now))?;
        state.answer_due = None;
        Some(topic.clone())
    }

    /// Returns the topic to ask now, with the publisher that has caused the request.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(String, Option<Announcer>)> {
        if self.last_request.is_some_and(|last| now < last + SPACING) {
            return None;
        }
        self.topics.retain(|_, state| state.is_needed || state.answer_due.is_some() || now < state.not_before);
        let due = self.topics.iter().filter(|(_, state)| state.is_needed && state.not_before <= now);
        let last_user = self.last_user.as_str();
        let (topic, _) = due.min_by_key(|&(_, state)| (state.user() <= last_user, state.user(), state.not_before))?;
        let topic = topic.clone();
        let state = self.topics.get_mut(&topic)?;
        state.is_needed = false;
        state.answer_due.get_or_insert(now + ANSWER_TIMEOUT);
        state.not_before = now + state.next_interval;
        state.next_interval = MAX_INTERVAL.min(2 * state.next_interval);
        state.user().clone_into(&mut self.last_user);
        self.last_request = Some(now);
        Some((topic, state.publisher.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_backs_off_until_it_needs_no_request() {
        let mut schedule = RequestSchedule::default();
        let start = Instant::now();
        let mut sent = Vec::new();
        for second in 0..310 {
            let now = start + Duration::from_secs(second);
            match second {
                200..300 => schedule.withdraw("a"),
                _ => schedule.add("a", None, now),
            }
            if schedule.take_due(now).is_some() {
                sent.push(second);
            }
        }
        assert_eq!(sent, [0, 5, 15, 35, 75, 135, 195, 300, 305]);
    }

    #[test]
    fn only_an_unanswered_request_times_out_and_only_once() {
        let mut schedule = RequestSchedule::default();
        let start = Instant::now();
        schedule.add("silent", None, start);
        let mut unanswered = Vec::new();
        for second in 0..30 {
            let now = start + Duration::from_secs(second);
            match second {
                1 => schedule.add("prompt", None, now),
                _ => schedule.withdraw("prompt"),
            }
            assert_eq!(schedule.take_due(now).is_some(), second < 2);
            unanswered.extend(schedule.take_unanswered(now).map(|topic| (second, topic)));
        }
        assert_eq!(unanswered, [(10, "silent".to_owned())]);
        assert!(schedule.is_empty());
    }

    #[test]
    fn one_publisher_takes_neither_all_topics_nor_all_requests() {
        let publisher = |user: &str| Some(Announcer { user: user.to_owned(), client_id: String::new() });
        let mut schedule = RequestSchedule::default();
        let start = Instant::now();
        for index in 0..=MAX_TOPICS {
            schedule.add(&index.to_string(), publisher("busy"), start);
        }
        schedule.add("other", publisher("quiet"), start);
        assert!(schedule.topics.len() < MAX_TOPICS);
        let sent: Vec<_> = (0..1000).filter_map(|ms| schedule.take_due(start + Duration::from_millis(ms))).collect();
        assert_eq!(sent.len(), 10);
        assert_eq!(sent[1].0, "other");
    }
}
