//! Keeps one publisher from using all decoder state of an input, for example by inventing sources.
//!
//! A state is never deleted to free capacity, so the last tenth of each limit is reserved for senders that have added
//! little, as for devices (see `object_shares`).

use tidegate_base::config::Config;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::devices::object_shares::reserve_of;
use tidegate_engine::state_limits::StateUsage;

use crate::queue::fair_share::Origin;

/// A sender's share is this fraction of the free reserve. It is small because a restart resets the totals, and then
/// gives an offender another share.
const SHARE_DIVISOR: isize = 32;
/// A source that has state may add this much with a message, whatever its sender has used.
const SMALL_GROWTH_BYTES: isize = 64;
/// With more clients than this, all their totals are forgotten.
const MAX_COUNTED_CLIENTS: usize = 20_000;

/// How much state the messages of each sender have added, by the hashes of [`Origin`].
#[derive(Default)]
pub(crate) struct StateShares {
    by_user: FastHashMap<u64, StateUsage>,
    by_client: FastHashMap<u64, StateUsage>,
}

impl StateShares {
    pub(crate) fn add(&mut self, origin: &Origin, growth: StateUsage) {
        if growth != StateUsage::default() {
            *self.by_user.entry(origin.user).or_default() += growth;
            *self.by_client.entry(origin.client).or_default() += growth;
        }
    }

    /// Adds the totals of a batch that has been decoded.
    pub(crate) fn merge(&mut self, batch: &Self) {
        if self.by_client.len() >= MAX_COUNTED_CLIENTS {
            self.by_client.clear();
        }
        for (totals, added) in [(&mut self.by_user, &batch.by_user), (&mut self.by_client, &batch.by_client)] {
            for (sender, growth) in added {
                *totals.entry(*sender).or_default() += *growth;
            }
        }
    }

    /// Undoes [`StateShares::merge`] for a batch that was not committed.
    pub(crate) fn subtract(&mut self, batch: &Self) {
        for (totals, added) in [(&mut self.by_user, &batch.by_user), (&mut self.by_client, &batch.by_client)] {
            for (sender, growth) in added {
                if let Some(total) = totals.get_mut(sender) {
                    *total = *total - *growth;
                }
            }
        }
    }

    /// The setting of which the sender has used its share, if `growth` would add to it. `batch` has the totals that
    /// are not merged yet.
    pub(crate) fn exhausted_setting(
        &self,
        batch: &Self,
        origin: &Origin,
        used: StateUsage,
        growth: StateUsage,
        config: &Config,
    ) -> Option<&'static str> {
        if growth.entries <= 0 && growth.bytes <= SMALL_GROWTH_BYTES {
            return None;
        }
        let is_exhausted = |amount: fn(&StateUsage) -> isize, limit: usize| {
            let free = limit.cast_signed() - amount(&used);
            let reserve = reserve_of(limit).cast_signed();
            // At the limit itself, the state table refuses every sender.
            if amount(&growth) <= 0 || free > reserve || free <= 0 {
                return false;
            }
            let shares = [self, batch];
            let by_user: isize = shares.iter().filter_map(|shares| shares.by_user.get(&origin.user)).map(amount).sum();
            let by_client: isize =
                shares.iter().filter_map(|shares| shares.by_client.get(&origin.client)).map(amount).sum();
            // All devices may share one user. Client ids can be invented, so they open only half of the reserve.
            by_user > free / SHARE_DIVISOR && (free <= reserve / 2 || by_client > (free - reserve / 2) / SHARE_DIVISOR)
        };
        if is_exhausted(|usage| usage.sources, config.plugins.state_sources) {
            Some("plugins.state_sources")
        } else if is_exhausted(|usage| usage.bytes, config.plugins.state_total_bytes) {
            Some("plugins.state_total_bytes")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds sources of the user until one is refused, and returns their number.
    fn fill(shares: &mut StateShares, used: &mut StateUsage, user: &str, invents_clients: bool) -> isize {
        let mut config = Config::default();
        config.plugins.state_sources = 10_000;
        let growth = StateUsage { sources: 1, entries: 1, bytes: 1, key_bytes: 0 };
        let before = used.sources;
        while used.sources < 10_000 {
            let client = if invents_clients { used.sources.to_string() } else { String::new() };
            let origin = Origin::example(user, &client, "");
            if shares.exhausted_setting(&StateShares::default(), &origin, *used, growth, &config).is_some() {
                break;
            }
            shares.add(&origin, growth);
            *used += growth;
        }
        used.sources - before
    }

    #[test]
    fn neither_invented_clients_nor_restarts_use_up_the_reserve() {
        let mut shares = StateShares::default();
        let mut used = StateUsage::default();
        assert_eq!(fill(&mut shares, &mut used, "offender", false), 9_000);
        assert_eq!(fill(&mut shares, &mut used, "offender", true), 500);
        assert_eq!(fill(&mut shares, &mut used, "other", false), 16);
        for _restart in 0..50 {
            fill(&mut StateShares::default(), &mut used, "offender", true);
        }
        assert!(used.sources < 9_950, "{}", used.sources);
    }

    #[test]
    fn a_known_source_may_grow_a_little_after_its_sender_has_used_its_share() {
        let config = Config::default();
        let origin = Origin::example("user", "client", "");
        let used =
            StateUsage { bytes: config.plugins.state_total_bytes.cast_signed() - 9_999, ..StateUsage::default() };
        let mut shares = StateShares::default();
        shares.add(&origin, used);
        let is_refused = |(entries, bytes)| {
            let growth = StateUsage { entries, bytes, ..StateUsage::default() };
            shares.exhausted_setting(&StateShares::default(), &origin, used, growth, &config).is_some()
        };
        assert_eq!([(0, 10), (0, 1_000), (1, 10)].map(is_refused), [false, true, true]);
    }
}
