//! Decides whose messages a full input evicts or refuses.
//!
//! The largest offender pays: first the user, then the client or source. Clients count because all devices of a site
//! may share one user, and one of them can invent any number of sources. Only hashes are kept per message, and the
//! totals are computed when they are needed, so an input that keeps up pays almost nothing for this.

use std::cmp::Reverse;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::SourceId;
use tidegate_base::raw_message::RawMessage;

/// Messages that have not failed are evicted last while they are at most this fraction of an input.
const SPARED_DIVISOR: u64 = 8;

/// Publishers choose their names, so the hash must resist deliberate collisions.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Who sent a message, as hashes that differ between the three fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) user: u64,
    pub(crate) client: u64,
    pub(crate) source: u64,
}

impl Origin {
    pub(crate) fn new(message: &RawMessage, source: &SourceId) -> Self {
        let user = HASHER.hash_one((0_u8, &message.user));
        Self { user, client: Self::client_of(message), source: source_hash(source) }
    }

    pub(crate) fn client_of(message: &RawMessage) -> u64 {
        HASHER.hash_one((1_u8, &message.user, &message.client_id))
    }

    pub(crate) fn keys(&self) -> [u64; 3] {
        [self.user, self.client, self.source]
    }

    #[cfg(test)]
    pub(crate) fn example(user: &str, client: &str, source: &str) -> Self {
        let message = RawMessage { user: Some(user.to_owned()), client_id: client.to_owned(), ..RawMessage::default() };
        Self::new(&message, &source.into())
    }
}

pub(crate) fn source_hash(source: &SourceId) -> u64 {
    HASHER.hash_one((2_u8, source))
}

/// Names the sender of a message for the status.
pub(crate) fn describe_sender(message: &RawMessage, source: &SourceId) -> String {
    let source = source.as_str();
    match &message.user {
        Some(user) => format!("the user {user:?}, client {:?}, source {source:?}", message.client_id),
        None => format!("the source {source:?}"),
    }
}

/// The total of each user, client and source.
#[derive(Default)]
pub(crate) struct ShareTable(FastHashMap<u64, u64>);

impl ShareTable {
    pub(crate) fn add(&mut self, origin: &Origin, amount: u64) {
        for key in origin.keys() {
            *self.0.entry(key).or_default() += amount;
        }
    }

    pub(crate) fn subtract(&mut self, origin: &Origin, amount: u64) {
        for key in origin.keys() {
            match self.0.get_mut(&key) {
                Some(total) if *total > amount => *total -= amount,
                _ => {
                    self.0.remove(&key);
                }
            }
        }
    }

    /// The totals of the user, the client and the source.
    pub(crate) fn totals(&self, origin: &Origin) -> [u64; 3] {
        origin.keys().map(|key| self.0.get(&key).copied().unwrap_or_default())
    }

    /// Whether an input that has reached its quota still accepts a message, because its sender has little in it.
    ///
    /// Such senders share a reserve of an eighth of the quota. Clients and sources can be invented, so parts of the
    /// reserve are open only to other clients, and only to other users.
    pub(crate) fn fits_in_reserve(&self, origin: &Origin, bytes: u64, used_bytes: u64, quota_bytes: u64) -> bool {
        let reserve = quota_bytes / 8;
        let free = reserve.saturating_sub(used_bytes.saturating_sub(quota_bytes));
        let [user, client, source] = self.totals(origin);
        user + bytes <= free || client.max(source) + bytes + reserve / 4 <= free || source + bytes + reserve / 2 <= free
    }
}

/// A waiting or held message, as eviction and scheduling see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageSummary {
    pub(crate) seq: u64,
    pub(crate) origin: Origin,
    pub(crate) bytes: u32,
    pub(crate) has_failed: bool,
}

/// A number of messages and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    pub(crate) fn is_zero(self) -> bool {
        self == Self::default()
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }

    /// Saturates at zero.
    pub(crate) fn minus(self, other: Self) -> Self {
        Self { messages: self.messages.saturating_sub(other.messages), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

/// Totals in the same class count as equal, so that age decides between similar senders.
pub(crate) fn size_class(total: u64) -> u8 {
    total.max(1).ilog2() as u8
}

/// Returns the indexes of the messages to evict so that `excess` is freed, the largest offender's first. `messages`
/// has the held ones and then the waiting ones, each oldest first.
///
/// Messages that were set aside stay until the input is full, and then it is always full. So that they do not cost good
/// readings, messages that have not failed go last while they are a small part of the input.
pub(crate) fn choose_victims(messages: &[MessageSummary], excess: Amount) -> Vec<usize> {
    let size = |message: &MessageSummary| if excess.messages > 0 { 1 } else { u64::from(message.bytes) };
    // A message that has failed counts double, because it is less likely to become a reading.
    let weight = |message: &MessageSummary| if message.has_failed { 2 * size(message) } else { size(message) };
    let mut shares = ShareTable::default();
    let mut total = 0_u64;
    let mut untried = 0;
    for message in messages {
        shares.add(&message.origin, weight(message));
        total += size(message);
        if !message.has_failed {
            untried += size(message);
        }
    }
    // Compare with what will remain. During a flood, a small part of the total can be the whole quota.
    let kept = total.saturating_sub(if excess.messages > 0 { excess.messages } else { excess.bytes });
    let spares_untried = untried <= kept / SPARED_DIVISOR;
    // What a source has left once its older messages are evicted, so that equal offenders lose equally.
    let mut remaining_by_source = FastHashMap::<u64, u64>::default();
    let mut ranked = Vec::with_capacity(messages.len());
    for (index, message) in messages.iter().enumerate().rev() {
        let remaining = remaining_by_source.entry(message.origin.source).or_default();
        *remaining += weight(message);
        let [user, client, source] = shares.totals(&message.origin);
        let is_spared = spares_untried && !message.has_failed;
        ranked.push((is_spared, Reverse((user, size_class(client.max(source)), size_class(*remaining))), index));
    }
    ranked.sort_unstable();
    // A user pays only while it is the largest. Otherwise one large eviction would take all its messages, including
    // those of its quiet clients, before any of the next user's.
    for (_, Reverse((user_total, _, _)), index) in &mut ranked {
        let message = &messages[*index];
        [*user_total, _, _] = shares.totals(&message.origin);
        shares.subtract(&message.origin, weight(message));
    }
    ranked.sort_unstable();

    let mut missing = excess;
    let mut victims = Vec::new();
    for (_, _, index) in ranked {
        if missing.is_zero() {
            break;
        }
        missing = missing.minus(Amount { messages: 1, bytes: messages[index].bytes.into() });
        victims.push(index);
    }
    victims
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn failed(origin: Origin, bytes: u32) -> MessageSummary {
        MessageSummary { seq: 0, origin, bytes, has_failed: true }
    }

    proptest! {
        #[test]
        fn an_offender_cannot_hide_behind_invented_names(
            has_own_user: bool,
            invents_clients: bool,
            invents_sources: bool,
            count in 40..200_usize,
            excess_bytes in 1..1_000_u64,
        ) {
            // With the victim's user, and a new client and source each time, nothing tells the two apart.
            prop_assume!(has_own_user || !invents_clients || !invents_sources);
            let name = |is_invented: bool, index: usize| if is_invented { index.to_string() } else { "x".to_owned() };
            let user = if has_own_user { "offender" } else { "site" };
            let mut messages = vec![failed(Origin::example("site", "victim", "victim"), 500)];
            for index in 0..count {
                let origin = Origin::example(user, &name(invents_clients, index), &name(invents_sources, index));
                messages.push(failed(origin, 100));
            }
            let victims = choose_victims(&messages, Amount { messages: 0, bytes: excess_bytes });
            let oldest_of_offender: Vec<_> = (1..=excess_bytes.div_ceil(100) as usize).collect();
            prop_assert_eq!(victims, oldest_of_offender);
        }
    }

    #[test]
    fn behind_one_client_the_largest_source_pays() {
        let of_source = |source| failed(Origin::example("bridge", "bridge", source), 100);
        let messages = ["a", "b", "b", "c", "b", "b"].map(of_source);
        assert_eq!(choose_victims(&messages, Amount { messages: 0, bytes: 200 }), [1, 2]);
    }

    #[test]
    fn a_flood_that_is_evicted_at_once_spares_the_quiet_client_of_its_user() {
        const QUOTA: u64 = 16_000;
        let garbage = |user, client, number: usize| failed(Origin::example(user, client, &number.to_string()), 400);
        for untried in 0..400 {
            let mut messages = vec![failed(Origin::example("site", "quiet", "quiet"), 700)];
            messages.extend((400..438).map(|number| garbage("other", "other", number)));
            for number in (0..400).rev() {
                messages.push(MessageSummary { has_failed: number >= untried, ..garbage("site", "flood", number) });
            }
            let total: u64 = messages.iter().map(|message| u64::from(message.bytes)).sum();
            let victims = choose_victims(&messages, Amount { messages: 0, bytes: total - QUOTA });
            assert!(!victims.contains(&0), "with {untried} messages that are not decoded yet");
        }
    }

    #[test]
    fn old_garbage_goes_before_a_few_readings_but_not_before_a_flood() {
        let own_user = |name: &str| Origin::example(name, name, name);
        let garbage: Vec<_> = (0..100).map(|device| failed(own_user(&device.to_string()), 100)).collect();
        let evicted_readings = |count: usize| {
            let reading = MessageSummary { has_failed: false, ..failed(own_user("busy"), 100) };
            let messages = [garbage.clone(), vec![reading; count]].concat();
            let victims = choose_victims(&messages, Amount { messages: 0, bytes: 500 });
            victims.into_iter().filter(|index| !messages[*index].has_failed).count()
        };
        assert_eq!(evicted_readings(10), 0);
        assert_eq!(evicted_readings(20), 5);
    }

    #[test]
    fn too_many_messages_are_taken_from_the_user_with_the_most() {
        let mut messages = vec![failed(Origin::example("camera", "c", "c"), 100_000)];
        messages.extend([failed(Origin::example("chatty", "d", "d"), 100); 3]);
        assert_eq!(choose_victims(&messages, Amount { messages: 2, bytes: 0 }), [1, 2]);
    }

    #[test]
    fn invented_sources_leave_some_of_the_reserve_to_other_clients_and_users() {
        const QUOTA: u64 = 64_000;
        let mut shares = ShareTable::default();
        let mut used = QUOTA;
        shares.add(&Origin::example("site", "flood", "flood"), used);
        let mut fill = |origin_of: &dyn Fn(&str) -> Origin| {
            let mut accepted = 0;
            while shares.fits_in_reserve(&origin_of(&used.to_string()), 100, used, QUOTA) {
                shares.add(&origin_of(&used.to_string()), 100);
                used += 100;
                accepted += 1;
            }
            accepted
        };
        assert_eq!(fill(&|_| Origin::example("site", "flood", "flood")), 0);
        assert_eq!(fill(&|name| Origin::example("site", "flood", name)), 40);
        assert_eq!(fill(&|name| Origin::example("site", name, name)), 20);
        assert_eq!(fill(&|name| Origin::example("other", name, name)), 10);
    }
}
