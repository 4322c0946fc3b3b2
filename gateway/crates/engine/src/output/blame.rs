//! Decides whether a message that keeps failing is itself the cause, for every transport.
//!
//! A status 500, a closed connection or a timeout looks the same in an outage as after a message that the endpoint
//! cannot handle. Only other messages tell the two apart. So after several failures of one message, the *suspect*, a
//! later message is sent ahead of it as a *probe*. The suspect is blamed if it goes on failing while probes are
//! accepted.
//!
//! The suspect always goes first after a backoff, and the probe right behind it. An endpoint that recovers, or that
//! accepts one message now and then, therefore gets the suspect and not the probe.
//!
//! An accepted probe counts as delivered only if all messages before it end up as dead letters. Otherwise it is sent
//! again in its turn, so that the endpoint is left with the newest state.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use tidegate_client::failure::Suspicion;

/// How often a message must fail before the first probe.
const FAILURES_BEFORE_PROBE: u32 = 5;
/// The same after a failure that usually concerns all messages.
const WEAK_FAILURES_BEFORE_PROBE: u32 = 20;
/// How often the suspect must fail after an accepted probe.
const CONFIRMATIONS: u32 = 3;
/// How many of the next messages are tried before the search also turns to the newest ones.
const NEAREST_PROBES: usize = 2;
const MAX_BLAMED_ORIGINS: usize = 64;

/// What to do after a failure of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Send it again after the backoff.
    Retry,
    /// Send a probe at once, and then retry.
    Probe,
    /// The message is the cause. It had failed this often when the endpoint first accepted a probe.
    Blame { failures: u32 },
}

/// The evidence about one output's failures.
#[derive(Default)]
pub(super) struct BlameTracker {
    suspect: Option<Suspect>,
    /// The probes that the endpoint has accepted, and that no earlier message has followed.
    accepted: BTreeSet<u64>,
    /// Advances the search for a message that the endpoint accepts.
    failed_probes: usize,
    /// The APIs and devices of blamed messages. A device tends to repeat its mistake, and would outrun the output if
    /// each of its messages took the full number of attempts.
    blamed_origins: VecDeque<Bytes>,
}

#[derive(Default)]
struct Suspect {
    id: u64,
    is_from_blamed_origin: bool,
    failures: u32,
    confirmations: u32,
    /// Whether the latest probe was accepted.
    is_endpoint_working: bool,
    /// A new probe has failed after an accepted one. Only repeating the accepted one shows whether an outage has begun.
    repeats_probe: bool,
    /// Alternates at each new start. An endpoint that accepts every nth request could otherwise always get the probe.
    delays_probe: bool,
}

impl BlameTracker {
    /// Records a failure of message `id`, which was sent alone. `origin` identifies its API and device.
    pub(super) fn record_failure(&mut self, id: u64, origin: &Bytes, suspicion: Suspicion) -> Verdict {
        self.suspect.take_if(|suspect| suspect.id != id);
        let is_from_blamed_origin = self.blamed_origins.contains(origin);
        let suspect = self.suspect.get_or_insert(Suspect { id, is_from_blamed_origin, ..Suspect::default() });
        let (failures_before_probe, confirmations) = match suspicion {
            Suspicion::None => {
                suspect.is_endpoint_working = false;
                return Verdict::Retry;
            }
            _ if suspect.is_from_blamed_origin => (1, 1),
            Suspicion::Weak => (WEAK_FAILURES_BEFORE_PROBE, CONFIRMATIONS),
            Suspicion::Strong => (FAILURES_BEFORE_PROBE, CONFIRMATIONS),
        };
        if suspect.is_endpoint_working {
            suspect.confirmations += 1;
        } else if suspect.confirmations == 0 {
            suspect.failures = suspect.failures.saturating_add(1);
        }
        if suspect.confirmations >= confirmations {
            Verdict::Blame { failures: suspect.failures }
        } else if suspect.failures >= failures_before_probe + u32::from(suspect.delays_probe) {
            Verdict::Probe
        } else {
            Verdict::Retry
        }
    }

    /// Chooses a probe from the messages behind the suspect, which are in ascending order.
    pub(super) fn choose_probe(&self, later: &[u64]) -> Option<u64> {
        let suspect = self.suspect.as_ref()?;
        let Some(last_accepted) = self.accepted.last().and_then(|id| later.binary_search(id).ok()) else {
            return self.search(later);
        };
        match later.get(last_accepted + 1) {
            Some(next) if !suspect.repeats_probe => Some(*next),
            // The endpoint has accepted everything else, so a duplicate would add little evidence.
            None if suspect.is_endpoint_working && later.iter().all(|id| self.accepted.contains(id)) => None,
            _ => Some(later[last_accepted]),
        }
    }

    /// Alternates between the oldest and the newest untried messages, because bad ones often come in a row.
    fn search(&self, later: &[u64]) -> Option<u64> {
        let index = match self.failed_probes.checked_sub(NEAREST_PROBES) {
            None => self.failed_probes.checked_rem(later.len())?,
            Some(step) if step.is_multiple_of(2) => later.len().checked_sub(1)? - step / 2 % later.len(),
            Some(step) => (NEAREST_PROBES + step / 2).checked_rem(later.len())?,
        };
        Some(later[index])
    }

    pub(super) fn record_probe(&mut self, id: u64, is_accepted: bool) {
        let Some(suspect) = &mut self.suspect else { return };
        suspect.is_endpoint_working = is_accepted;
        if is_accepted {
            self.accepted.retain(|accepted| *accepted < id);
            self.accepted.insert(id);
            self.failed_probes = 0;
        } else if self.accepted.contains(&id) {
            // The endpoint has accepted this message before, so it is the endpoint that fails.
            self.accepted.clear();
            *suspect = Suspect { id: suspect.id, delays_probe: !suspect.delays_probe, ..Suspect::default() };
        } else if self.accepted.is_empty() {
            self.failed_probes += 1;
        } else {
            suspect.repeats_probe = true;
        }
    }

    /// Records that the suspect has become a dead letter.
    pub(super) fn record_blame(&mut self, origin: &[u8]) {
        self.suspect = None;
        if !self.blamed_origins.iter().any(|blamed| blamed == origin) {
            self.blamed_origins.truncate(MAX_BLAMED_ORIGINS - 1);
            self.blamed_origins.push_front(Bytes::copy_from_slice(origin));
        }
    }

    /// Records that the endpoint has accepted the oldest message.
    pub(super) fn record_delivery(&mut self) {
        // A suspect that gets through shows that the endpoint also fails for good messages.
        if self.suspect.take().is_some() {
            self.blamed_origins.clear();
        }
        self.accepted.clear();
        self.failed_probes = 0;
    }

    /// Whether the oldest message needs no sending, because it was accepted as a probe.
    pub(super) fn take_accepted(&mut self, id: u64) -> bool {
        self.accepted.remove(&id)
    }

    /// The newest accepted probe.
    pub(super) fn last_accepted(&self) -> Option<u64> {
        self.accepted.last().copied()
    }

    /// Whether failures have so far been caused by messages, so that a backoff would not help.
    pub(super) fn has_blamed(&self) -> bool {
        !self.blamed_origins.is_empty()
    }

    /// Whether the suspect can be sent again without a backoff, because it is very likely to be the cause.
    pub(super) fn skips_backoff(&self) -> bool {
        self.suspect.as_ref().is_some_and(|suspect| suspect.is_from_blamed_origin && suspect.is_endpoint_working)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAX_REQUESTS: usize = 20_000;

    #[derive(Default, Debug)]
    struct Outcome {
        /// What the endpoint has accepted, in order.
        received: Vec<u64>,
        dead: Vec<u64>,
        waiting: Vec<u64>,
        requests: usize,
    }

    /// Delivers the messages `0..count` of one device. `accepts` gets the message and the number of the request.
    fn deliver(count: u64, mut accepts: impl FnMut(u64, usize) -> bool) -> Outcome {
        let origin = Bytes::from_static(b"/edge/measurements/1");
        let mut tracker = BlameTracker::default();
        let mut outcome = Outcome { waiting: (0..count).collect(), ..Outcome::default() };
        let mut send = |id, outcome: &mut Outcome| {
            outcome.requests += 1;
            let is_accepted = accepts(id, outcome.requests);
            outcome.received.extend(is_accepted.then_some(id));
            is_accepted
        };
        while let Some(&id) = outcome.waiting.first().filter(|_| outcome.requests < MAX_REQUESTS) {
            if tracker.take_accepted(id) {
                outcome.waiting.remove(0);
                continue;
            }
            if send(id, &mut outcome) {
                tracker.record_delivery();
                outcome.waiting.remove(0);
                continue;
            }
            match tracker.record_failure(id, &origin, Suspicion::Strong) {
                Verdict::Retry => {}
                Verdict::Probe => {
                    if let Some(probe) = tracker.choose_probe(&outcome.waiting[1..]) {
                        tracker.record_probe(probe, send(probe, &mut outcome));
                    }
                }
                Verdict::Blame { .. } => {
                    tracker.record_blame(&origin);
                    outcome.dead.push(outcome.waiting.remove(0));
                }
            }
        }
        outcome
    }

    /// The messages in the order of their last arrival.
    fn last_arrivals(received: &[u64]) -> Vec<u64> {
        let is_last = |(index, id): &(usize, &u64)| !received[index + 1..].contains(id);
        received.iter().enumerate().filter(is_last).map(|(_, id)| *id).collect()
    }

    #[test]
    fn one_bad_message_causes_no_duplicate() {
        for count in 3..10 {
            let outcome = deliver(count, |id, _| id != 1);
            assert_eq!(outcome.dead, [1]);
            assert_eq!(outcome.received, Vec::from_iter((0..count).filter(|id| *id != 1)));
        }
    }

    #[test]
    fn device_that_repeats_its_mistake_costs_two_requests_per_message() {
        let outcome = deliver(1000, |id, _| id % 2 == 1);
        assert_eq!(outcome.dead.len(), 500);
        assert!(outcome.requests < 1520 && outcome.received.len() < 505, "{} requests", outcome.requests);
    }

    #[test]
    fn failures_of_the_endpoint_lead_to_no_probe() {
        let mut tracker = BlameTracker::default();
        let mut fail = |suspicion| tracker.record_failure(1, &Bytes::new(), suspicion);
        assert!((0..100).all(|_| fail(Suspicion::None) == Verdict::Retry));
        assert_eq!((1..100).find(|_| fail(Suspicion::Weak) == Verdict::Probe), Some(WEAK_FAILURES_BEFORE_PROBE));
    }

    #[test]
    fn remembered_origins_are_limited() {
        let mut tracker = BlameTracker::default();
        (0..=MAX_BLAMED_ORIGINS).for_each(|origin| tracker.record_blame(&origin.to_be_bytes()));
        assert_eq!(tracker.blamed_origins.len(), MAX_BLAMED_ORIGINS);
    }

    proptest! {
        #[test]
        fn exactly_the_bad_messages_are_blamed(mut is_bad in prop::collection::vec(any::<bool>(), 0..40)) {
            is_bad.push(false);
            let outcome = deliver(is_bad.len() as u64, |id, _| !is_bad[id as usize]);
            let (bad, good): (Vec<u64>, Vec<u64>) = (0..is_bad.len() as u64).partition(|id| is_bad[*id as usize]);
            prop_assert!(outcome.received.len() <= good.len() + 2 * bad.len() + 3, "{:?}", outcome);
            prop_assert_eq!(last_arrivals(&outcome.received), good);
            prop_assert_eq!(outcome.dead, bad);
        }

        #[test]
        fn outage_blames_nothing(count in 1..30_u64, start in 1..30_usize, length in 0..500_usize) {
            let outcome = deliver(count, |_, request| !(start..start + length).contains(&request));
            prop_assert_eq!(last_arrivals(&outcome.received), Vec::from_iter(0..count));
        }

        #[test]
        fn throttling_blames_nothing(count in 1..30_u64, period in 1..20_usize) {
            // At the end of a backlog, one accepted probe can be the only evidence.
            let outcome = deliver(count + 100, |_, request| request % period == 0);
            prop_assert!(outcome.dead.iter().all(|id| *id >= count), "{:?}", outcome);
            prop_assert!(outcome.waiting.is_empty(), "{:?}", outcome);
        }
    }
}
