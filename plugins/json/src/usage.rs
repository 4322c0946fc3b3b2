//! Finds out which selectors match a message, so that the input can report those that never do.

use std::hash::Hasher as _;

use readings::notices::{Expectation, Host, Notices};
use readings::text::fold;

use crate::selectors::Name;

/// The gateway takes 64 expectations, and the pointers need some.
const MAX_WATCHED: usize = 60;
/// Any number will do, because the hashes are not stored.
const HASH_SEED: u64 = 1;

/// Continues a hash with a name, ignoring its case and punctuation.
fn hash_folded(start: u64, name: &str) -> u64 {
    let mut hasher = fnv::FnvHasher::with_key(start);
    fold(name).for_each(|byte| hasher.write_u8(byte));
    hasher.finish()
}

#[derive(Debug)]
struct Watched {
    setting: &'static str,
    written: String,
    subject: String,
    name: Name,
    /// One comparison of this finds both matches and near misses.
    hash: u64,
}

/// The selectors of all settings.
#[derive(Debug, Default)]
pub(crate) struct WatchedSelectors(Vec<Watched>);

/// What the selectors have matched in one message.
#[derive(Debug, Default)]
pub(crate) struct SelectorUsage {
    /// One bit for each selector.
    matched: u64,
    /// One bit for each entry of `near_misses`.
    nearly_matched: u64,
    near_misses: Vec<(usize, String)>,
}

impl WatchedSelectors {
    pub(crate) fn add(&mut self, setting: &'static str, written: &str, name: Name) {
        if self.0.len() == MAX_WATCHED {
            return;
        }
        let hash = match &name {
            Name::Single(name) => hash_folded(HASH_SEED, name),
            Name::Pair(fragment, series) => hash_folded(hash_folded(HASH_SEED, fragment), series),
        };
        let subject = [setting, ":", written].concat();
        self.0.push(Watched { setting, written: written.to_owned(), subject, name, hash });
    }

    /// Whether a selector names this fragment, in any case.
    pub(crate) fn has_fragment(&self, fragment: &str) -> bool {
        self.0.iter().any(|watched| {
            let (Name::Single(name) | Name::Pair(name, _)) = &watched.name;
            name.eq_ignore_ascii_case(fragment)
        })
    }

    pub(crate) fn expectations(&self) -> impl Iterator<Item = Expectation> {
        self.0.iter().map(|Watched { setting, written, subject, .. }| Expectation {
            subject: subject.clone(),
            text: format!(
                "`{written}` in the setting `{setting}` has matched no value; write the name of a fragment or series \
                 as it is before `rename`, or remove it"
            ),
        })
    }

    /// Compares the selectors with the names of a value.
    pub(crate) fn observe(&self, fragment: &str, series: &str, usage: &mut SelectorUsage) {
        if usage.matched.count_ones() as usize == self.0.len() {
            return;
        }
        let fragment_hash = hash_folded(HASH_SEED, fragment);
        let series_hash = hash_folded(HASH_SEED, series);
        let pair_hash = hash_folded(fragment_hash, series);
        for (index, watched) in self.0.iter().enumerate() {
            if ![fragment_hash, series_hash, pair_hash].contains(&watched.hash) {
                continue;
            }
            if watched.name.matches(fragment, series) {
                usage.matched |= 1 << index;
            } else if usage.nearly_matched & (1 << index) == 0 {
                let found = match watched.hash {
                    hash if hash == series_hash => series.to_owned(),
                    hash if hash == fragment_hash => fragment.to_owned(),
                    _ => [fragment, ".", series].concat(),
                };
                usage.nearly_matched |= 1 << index;
                usage.near_misses.push((index, found));
            }
        }
    }

    /// Tells the gateway what a message has matched.
    pub(crate) fn report(&self, usage: &SelectorUsage, host: &dyn Host, notices: &mut Notices<'_>) {
        let is_matched = |index: usize| usage.matched & (1 << index) != 0;
        for (_, watched) in self.0.iter().enumerate().filter(|(index, _)| is_matched(*index)) {
            host.confirm(&watched.subject);
        }
        for (index, found) in usage.near_misses.iter().filter(|(index, _)| !is_matched(*index)) {
            let watched = &self.0[*index];
            // Devices spell some names in several ways, and the user may have listed them all.
            let is_listed = self.0.iter().any(|other| other.setting == watched.setting && other.written == *found);
            if !is_listed {
                notices.near_miss(&watched.subject, watched.setting, &watched.written, found);
            }
        }
    }
}
