//! Decides for which sources a failing use of a plugin is still called, and when it is quarantined.
//!
//! A payload can make a correct plugin crash, so a failure is first held against its source. Once a plugin fails too
//! often, it is *restricted* for `plugins.quarantine_seconds`: it is no longer called for the sources on which it has
//! crashed. It is quarantined only if it works for no source. Even then it is tried on other sources, and one success
//! ends the quarantine.
//!
//! A subscription whose later messages do not wait behind a failed one must get past the bad messages to the good ones.
//! The errors that its plugins return never count, and a restricted plugin is still called for it until crashes have
//! used up a share of the time. A rule's plugin is always called, so its quarantine only reports the failures.
//!
//! The errors that a decoder returns never count, and its input limits the time that crashes take
//! (`tidegate_input::worker::scheduler`). The built-in decoders bound their work, so that a hostile payload gives an
//! error instead of a timeout.

use std::hash::BuildHasher as _;
use std::time::{Duration, Instant};

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::SourceId;

use crate::{PluginFault, PluginLimits};

/// With more failing sources than this, all are forgotten.
const MAX_FAILING_SOURCES: usize = 10_000;
/// The size of a [`SourceSet`], in words of 64 bits.
const SOURCE_SET_WORDS: usize = 16;
/// The share of a restriction that may be spent on failed calls for sources that have no result yet.
const TRIAL_SHARE: f64 = 0.25;
/// Replaces [`TRIAL_SHARE`] once a quarantine has outlasted one restriction.
const RENEWED_TRIAL_SHARE: f64 = 0.02;
/// The share of a restriction that [`FailurePolicy::SettingAside`] may spend on further crashes of known sources.
const REPEAT_SHARE: f64 = 0.1;
/// A window lasts at least this many times as long as its timeouts, or too few long ones would fit into it. The factor
/// exceeds four, because an input pauses a decoder so that its crashes take a quarter of the time.
const WINDOW_PER_TIMEOUT: u32 = 5;

/// How a plugin is protected from its sources.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailurePolicy {
    /// The plugin of a subscription whose later messages wait behind a failed one.
    Subscription,
    /// The plugin of a rule, or of a subscription that sets aside, drops or passes a failed message.
    SettingAside,
    /// An uploaded decoder. Its input limits the time that crashes take, so only a quarantine restricts it.
    UploadedDecoder,
    /// A built-in decoder or a driver, which must recover without a person.
    NeverQuarantined,
}

impl FailurePolicy {
    fn is_decoder(self) -> bool {
        matches!(self, Self::UploadedDecoder | Self::NeverQuarantined)
    }
}

/// How the latest message of a source has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SourceResult {
    Refused,
    Crashed,
    /// It has crashed a used instance, and gets another call.
    AwaitsRetry,
}

/// A set of sources with one bit for each hash, so that a use needs no memory for each device that works. It may
/// contain a source that was never added, and removing one may remove others until their next success.
#[derive(Default)]
struct SourceSet([u64; SOURCE_SET_WORDS]);

impl SourceSet {
    fn position(source: &SourceId) -> (usize, u64) {
        let hash = source.as_str().bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(131).wrapping_add(byte.into()));
        (hash / 64 % SOURCE_SET_WORDS, 1 << (hash % 64))
    }

    fn insert(&mut self, source: &SourceId) {
        let (word, bit) = Self::position(source);
        self.0[word] |= bit;
    }

    /// Returns whether the set contained the source.
    fn remove(&mut self, source: &SourceId) -> bool {
        let (word, bit) = Self::position(source);
        let was_present = self.0[word] & bit != 0;
        self.0[word] &= !bit;
        was_present
    }

    fn contains(&self, source: &SourceId) -> bool {
        let (word, bit) = Self::position(source);
        self.0[word] & bit != 0
    }

    fn is_empty(&self) -> bool {
        self.0 == [0; SOURCE_SET_WORDS]
    }
}

/// Counts failures in a time window that starts with the first one.
#[derive(Default)]
struct FailureWindow {
    since: Option<Instant>,
    count: u32,
    /// The total duration of the calls that timed out before the count reached its limit.
    timeouts: Duration,
}

impl FailureWindow {
    fn has_expired(&self, limits: &PluginLimits, now: Instant) -> bool {
        let length = period(limits).max(WINDOW_PER_TIMEOUT * self.timeouts);
        self.since.is_some_and(|since| now.saturating_duration_since(since) >= length)
    }

    /// Adds `failures` to the count, and returns whether the limit is reached.
    fn record(&mut self, failures: u32, limits: &PluginLimits, now: Instant) -> bool {
        if self.since.is_none() || self.has_expired(limits, now) {
            *self = Self { since: Some(now), ..Self::default() };
        }
        self.count = self.count.saturating_add(failures);
        self.count >= limits.quarantine_faults
    }
}

struct Restriction {
    until: Instant,
    /// The time that is left for sources without a result.
    trial_time: Duration,
    /// The time that is left for the other sources; see [`REPEAT_SHARE`].
    repeat_time: Duration,
}

/// The recent results of one use.
#[derive(Default)]
pub(crate) struct FailureTracker {
    crashes: FailureWindow,
    /// Refusals since the last success.
    refusals: FailureWindow,
    /// By the hash of the source.
    failing: FastHashMap<u32, SourceResult>,
    /// The sources whose latest message has succeeded.
    working: SourceSet,
    /// What failures have removed from `working` in this period, and so may include sources that still work.
    removed: SourceSet,
    restriction: Option<Restriction>,
    last_crash: Option<PluginFault>,
}

impl FailureTracker {
    pub(crate) fn record_success(&mut self, source: &SourceId) {
        self.refusals = FailureWindow::default();
        self.working.insert(source);
        if !self.failing.is_empty() {
            self.failing.remove(&self.key_of(source));
        }
    }

    /// Records that a subscription's plugin returned an error. Returns whether it must be quarantined.
    pub(crate) fn record_refusal(&mut self, source: &SourceId, limits: &PluginLimits, now: Instant) -> bool {
        self.record_failure(source, SourceResult::Refused);
        let is_broken = self.refusals.record(1, limits, now) && self.working.is_empty();
        if is_broken && self.restriction.is_none() {
            self.restrict(TRIAL_SHARE, limits, now);
        }
        is_broken
    }

    /// Whether the next call for this source repeats a message whose crash has been counted.
    pub(crate) fn awaits_retry(&self, source: &SourceId) -> bool {
        self.failing.get(&self.key_of(source)) == Some(&SourceResult::AwaitsRetry)
    }

    /// Records a failed call. The retries of a message take time, but do not count again. Returns whether the plugin must
    /// be quarantined.
    pub(crate) fn record_crash(&mut self, crash: &Crash<'_>, limits: &PluginLimits, now: Instant) -> bool {
        if self.restriction.is_none() && self.crashes.has_expired(limits, now) {
            self.forget_failures();
        }
        self.last_crash = Some(crash.fault.clone());
        let is_repeated = crash.source.is_some_and(|source| self.awaits_retry(source));
        let result = if crash.is_retried { SourceResult::AwaitsRetry } else { SourceResult::Crashed };
        let is_known = crash.source.is_some_and(|source| self.record_failure(source, result));
        if let Some(Restriction { trial_time, repeat_time, .. }) = &mut self.restriction {
            let time_left = if is_known { repeat_time } else { trial_time };
            *time_left = time_left.saturating_sub(crash.duration);
        }
        if !self.crashes.record(u32::from(!is_repeated), limits, now) {
            if matches!(crash.fault, PluginFault::Deadline) {
                self.crashes.timeouts += crash.duration;
            }
            return false;
        }
        let is_broken = self.working.is_empty()
            && match crash.policy {
                FailurePolicy::Subscription | FailurePolicy::SettingAside => true,
                FailurePolicy::UploadedDecoder => self.failing.len() > 1,
                FailurePolicy::NeverQuarantined => false,
            };
        if self.restriction.is_none() && (is_broken || !crash.policy.is_decoder()) {
            self.restrict(TRIAL_SHARE, limits, now);
        }
        is_broken
    }

    /// Whether a call has failed in the current period.
    pub(crate) fn has_crashed_recently(&self, limits: &PluginLimits, now: Instant) -> bool {
        self.crashes.count > 0 && !self.crashes.has_expired(limits, now)
    }

    /// Starts or ends the restriction as needed, and returns whether there is one.
    pub(crate) fn is_restricted(&mut self, is_quarantined: bool, limits: &PluginLimits, now: Instant) -> bool {
        match &self.restriction {
            Some(restriction) if now >= restriction.until => {
                self.forget_failures();
                if is_quarantined {
                    self.restrict(RENEWED_TRIAL_SHARE, limits, now);
                }
            }
            // The quarantine was stored. Without this pause, a plugin that causes restarts would run after each.
            None if is_quarantined => self.restrict(0.0, limits, now),
            _ => {}
        }
        self.restriction.is_some()
    }

    /// Whether a restricted plugin may be called for this source.
    pub(crate) fn admits(
        &self,
        source: &SourceId,
        policy: FailurePolicy,
        is_quarantined: bool,
        limits: &PluginLimits,
    ) -> bool {
        let is_decoder = policy.is_decoder();
        let sets_aside = policy == FailurePolicy::SettingAside;
        match self.failing.get(&self.key_of(source)) {
            None if self.working.contains(source) || self.removed.contains(source) => true,
            Some(SourceResult::Refused) => sets_aside || !is_quarantined,
            Some(SourceResult::Crashed | SourceResult::AwaitsRetry) if sets_aside => {
                self.restriction.as_ref().is_none_or(|restriction| !restriction.repeat_time.is_zero())
            }
            // In each period a decoder may crash again, to get past bad messages to the good ones behind them.
            Some(SourceResult::Crashed | SourceResult::AwaitsRetry) => {
                is_decoder && (!is_quarantined || self.crashes.count < limits.quarantine_faults)
            }
            None => is_decoder || self.restriction.as_ref().is_none_or(|restriction| !restriction.trial_time.is_zero()),
        }
    }

    /// The fault for a source that is not admitted, while the plugin is not in quarantine.
    pub(crate) fn restriction_fault(&self) -> PluginFault {
        let cause = self.last_crash.as_ref().map(|fault| format!(": {fault}")).unwrap_or_default();
        PluginFault::Quarantined(format!("only for this source, until plugins.quarantine_seconds pass{cause}").into())
    }

    /// Ends the restriction, and gives every source another chance.
    pub(crate) fn forget_failures(&mut self) {
        self.failing = FastHashMap::default();
        self.removed = SourceSet::default();
        self.crashes = FailureWindow::default();
        self.refusals = FailureWindow::default();
        self.restriction = None;
    }

    fn restrict(&mut self, trial_share: f64, limits: &PluginLimits, now: Instant) {
        let period = period(limits);
        self.restriction = Some(Restriction {
            until: now + period,
            trial_time: period.mul_f64(trial_share),
            repeat_time: period.mul_f64(trial_share.min(REPEAT_SHARE)),
        });
    }

    fn key_of(&self, source: &SourceId) -> u32 {
        self.failing.hasher().hash_one(source) as u32
    }

    /// Returns whether the source has had a result before.
    fn record_failure(&mut self, source: &SourceId, result: SourceResult) -> bool {
        if self.failing.len() >= MAX_FAILING_SOURCES {
            self.failing.clear();
        }
        if self.working.remove(source) {
            self.removed.insert(source);
        }
        self.failing.insert(self.key_of(source), result).is_some() || self.removed.contains(source)
    }
}

/// A call that ended without results.
pub(crate) struct Crash<'a> {
    pub(crate) fault: &'a PluginFault,
    /// `None` if it is not known which message caused it.
    pub(crate) source: Option<&'a SourceId>,
    pub(crate) duration: Duration,
    pub(crate) policy: FailurePolicy,
    /// Whether one known message has caused it, and gets another call.
    pub(crate) is_retried: bool,
}

fn period(limits: &PluginLimits) -> Duration {
    Duration::from_secs(limits.quarantine_seconds)
}

#[cfg(test)]
mod tests {
    use super::FailurePolicy::{NeverQuarantined, SettingAside, Subscription, UploadedDecoder};
    use super::*;

    fn limits() -> PluginLimits {
        PluginLimits { quarantine_faults: 3, quarantine_seconds: 10, ..PluginLimits::default() }
    }

    fn crash(tracker: &mut FailureTracker, source: &str, policy: FailurePolicy, now: Instant) -> bool {
        let (fault, source) = (PluginFault::Deadline, source.into());
        let crash =
            Crash { fault: &fault, source: Some(&source), duration: Duration::from_secs(1), policy, is_retried: false };
        tracker.record_crash(&crash, &limits(), now)
    }

    /// Each word is a source, followed by `+` for a success, `-` for a refusal or `!` for a crash. Also returns whether
    /// the sequence triggers quarantine.
    fn replay(messages: &str, policy: FailurePolicy, now: Instant) -> (FailureTracker, bool) {
        let mut tracker = FailureTracker::default();
        let mut is_quarantined = false;
        for message in messages.split(' ') {
            let (source, sign) = message.split_at(1);
            match sign {
                "+" => tracker.record_success(&source.into()),
                "-" => is_quarantined |= tracker.record_refusal(&source.into(), &limits(), now),
                _ => is_quarantined |= crash(&mut tracker, source, policy, now),
            }
        }
        (tracker, is_quarantined)
    }

    fn triggers_quarantine(messages: &str, policy: FailurePolicy) -> bool {
        replay(messages, policy, Instant::now()).1
    }

    /// Those of the sources `a` to `e` for which a subscription's plugin is called.
    fn admitted(tracker: &mut FailureTracker, is_quarantined: bool, now: Instant) -> String {
        let is_restricted = tracker.is_restricted(is_quarantined, &limits(), now);
        let admits = |source: &&str| {
            !is_restricted || tracker.admits(&(*source).into(), Subscription, is_quarantined, &limits())
        };
        ["a", "b", "c", "d", "e"].into_iter().filter(admits).collect()
    }

    #[test]
    fn failures_count_within_a_time_window() {
        let (mut tracker, start) = (FailureTracker::default(), Instant::now());
        let fail_at = |seconds| crash(&mut tracker, "a", Subscription, start + Duration::from_secs(seconds));
        assert_eq!([0, 9, 10, 11, 12].map(fail_at), [false, false, false, false, true]);
    }

    #[test]
    fn a_message_counts_once_however_often_it_is_retried() {
        let mut tracker = FailureTracker::default();
        let source = "a".into();
        let fail = |tracker: &mut FailureTracker, is_retried| {
            let fault = &PluginFault::Deadline;
            let crash =
                Crash { fault, source: Some(&source), duration: Duration::ZERO, policy: SettingAside, is_retried };
            tracker.record_crash(&crash, &limits(), Instant::now());
            tracker.crashes.count
        };
        assert_eq!([true, true, false].map(|is_retried| fail(&mut tracker, is_retried)), [1, 1, 1]);
        assert_eq!(fail(&mut tracker, true), 2, "the next message");
        tracker.record_success(&source);
        assert_eq!(fail(&mut tracker, true), 3, "a crash counts even if its retry succeeds");
    }

    #[test]
    fn long_timeouts_lead_to_quarantine_unless_they_are_rare() {
        let timeouts_until_quarantine = |call_seconds: u64, interval_seconds: u64| {
            let mut tracker = FailureTracker::default();
            let start = Instant::now();
            let duration = Duration::from_secs(call_seconds);
            let crash = Crash {
                fault: &PluginFault::Deadline,
                source: None,
                duration,
                policy: Subscription,
                is_retried: false,
            };
            (1..100).find(|number| {
                let now = start + Duration::from_secs(number * interval_seconds);
                tracker.record_crash(&crash, &PluginLimits::default(), now)
            })
        };
        assert_eq!(timeouts_until_quarantine(1, 4), Some(20));
        assert_eq!(timeouts_until_quarantine(60, 60), Some(20));
        assert_eq!(timeouts_until_quarantine(1, 6), None);
    }

    #[test]
    fn refusals_count_if_consecutive_and_no_source_works() {
        for messages in ["a- a- a-", "a- b- c-", "a+ a- a- a-", "a+ b+ a- b- a- b-", "a- a- a+ a- b- a-"] {
            assert!(triggers_quarantine(messages, Subscription), "{messages}");
        }
        for messages in
            ["a- a- a+ a- a-", "b+ a- a- a- a- a-", "a+ b+ a- a- a- a-", "b+ a- a- a- b+ c- c- c-", "e+ a- b- c- d-"]
        {
            assert!(!triggers_quarantine(messages, Subscription), "{messages}");
        }
    }

    #[test]
    fn a_decoder_is_quarantined_only_if_it_is_uploaded_and_crashes_for_all_of_several_sources() {
        assert!(triggers_quarantine("a! b! a!", UploadedDecoder));
        assert!(!triggers_quarantine("a! b! a!", NeverQuarantined));
        assert!(!triggers_quarantine("a+ a! a! a! a!", UploadedDecoder));
        assert!(!triggers_quarantine("e+ a! b! c! d!", UploadedDecoder));
    }

    #[test]
    fn crashes_exclude_only_their_sources_for_one_period() {
        let start = Instant::now();
        let (mut tracker, is_quarantined) = replay("e+ d- a! a! b!", Subscription, start);
        assert!(!is_quarantined);
        assert_eq!(admitted(&mut tracker, false, start), "cde");
        assert_eq!(admitted(&mut tracker, false, start + Duration::from_secs(10)), "abcde");
    }

    #[test]
    fn a_source_whose_messages_are_set_aside_is_excluded_only_by_the_time_of_its_crashes() {
        let start = Instant::now();
        let (mut tracker, is_quarantined) = replay("a! a! a!", SettingAside, start);
        let admits = |tracker: &FailureTracker, source: &str| {
            tracker.admits(&source.into(), SettingAside, is_quarantined, &limits())
        };
        assert!(admits(&tracker, "a"));
        crash(&mut tracker, "a", SettingAside, start);
        assert!(!admits(&tracker, "a"), "one second is a tenth of the period");
        assert!(admits(&tracker, "b"));
    }

    #[test]
    fn the_time_for_untried_sources_is_limited() {
        let start = Instant::now();
        let (mut tracker, is_quarantined) = replay("a! a! a! b! c!", Subscription, start);
        assert!(is_quarantined);
        assert_eq!(admitted(&mut tracker, true, start), "de");
        crash(&mut tracker, "d", Subscription, start);
        assert_eq!(admitted(&mut tracker, true, start), "");

        let later = start + Duration::from_secs(10);
        assert_eq!(admitted(&mut tracker, true, later), "abcde");
        crash(&mut tracker, "a", Subscription, later);
        assert_eq!(admitted(&mut tracker, true, later), "");
    }

    #[test]
    fn a_stored_quarantine_starts_with_a_period_without_calls() {
        let (mut tracker, start) = (FailureTracker::default(), Instant::now());
        assert_eq!(admitted(&mut tracker, true, start), "");
        assert_eq!(admitted(&mut tracker, true, start + Duration::from_secs(10)), "abcde");
    }
}
