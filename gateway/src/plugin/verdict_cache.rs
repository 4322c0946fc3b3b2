//! Caches the verdicts of simple filters.
//!
//! The kind of a message is its API, action and type. A stateless filter that sees nothing else gives the same verdict
//! to all messages of a kind, so it is called once per kind. The verdicts of all filters for one kind share a table, so
//! a message needs one lookup however many filters it has to pass.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use lru::LruCache;

use super::{Fault, Instance};
use crate::base::fast_hash::FastHashMap;
use crate::base::message::Message;

/// The capacity of the cache, at about 30 bytes per verdict: enough for 10,000 filters and 50 kinds, or for 100 and
/// 5,000. The least recently seen kind is evicted first.
const VERDICTS: usize = 500_000;

/// Keyed by the hash of the filter instance.
type Verdicts = FastHashMap<u64, bool>;

pub(super) struct Memory {
    kinds: Mutex<Kinds>,
    hasher: RandomState,
    most: usize,
}

struct Kinds {
    by_hash: LruCache<u64, Arc<Verdicts>>,
    /// The total over all kinds.
    verdicts: usize,
}

/// The cached verdicts of all filters for one kind of message.
#[derive(Clone, Default)]
pub struct KnownVerdicts(Option<Arc<Verdicts>>);

impl KnownVerdicts {
    pub(super) fn of(&self, instance: &Instance) -> Option<bool> {
        if !instance.0.kind_decides {
            return None;
        }
        self.0.as_ref()?.get(&instance.0.hash).copied()
    }
}

impl Memory {
    pub(super) fn new() -> Self {
        Self::with_room_for(VERDICTS)
    }

    fn with_room_for(most: usize) -> Self {
        let kinds = Kinds { by_hash: LruCache::unbounded(), verdicts: 0 };
        Self { kinds: Mutex::new(kinds), hasher: RandomState::new(), most }
    }

    pub(super) fn recall(&self, message: &Message) -> KnownVerdicts {
        let kind = self.kind(message);
        KnownVerdicts(self.kinds.lock().unwrap_or_else(PoisonError::into_inner).by_hash.get(&kind).cloned())
    }

    /// Caches the verdicts of those instances that are cacheable.
    pub(super) fn keep<'a>(&self, said: impl Iterator<Item = (&'a Instance, &'a Message, &'a Result<bool, Fault>)>) {
        let mut kinds = self.kinds.lock().unwrap_or_else(PoisonError::into_inner);
        for (instance, message, verdict) in said {
            if let Ok(passes) = verdict
                && instance.0.kind_decides
            {
                let verdicts = kinds.by_hash.get_or_insert_mut(self.kind(message), Arc::default);
                let is_new = Arc::make_mut(verdicts).insert(instance.0.hash, *passes).is_none();
                kinds.verdicts += usize::from(is_new);
            }
        }
        while kinds.verdicts > self.most
            && let Some((_, forgotten)) = kinds.by_hash.pop_lru()
        {
            kinds.verdicts -= forgotten.len();
        }
    }

    /// A plugin cannot tell a missing type from an empty one, so they hash the same.
    fn kind(&self, message: &Message) -> u64 {
        self.hasher.hash_one((message.api.as_str(), message.action, message.kind.as_deref().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::hash::RandomState;

    use super::*;
    use crate::base::message::{Action, ApiName};
    use crate::plugin::instance::Key;
    use crate::plugin::{Plugin, PluginId, World};

    #[test]
    fn the_kind_that_was_not_seen_for_longest_is_forgotten() {
        let memory = Memory::with_room_for(20);
        let hasher = RandomState::new();
        let plugin = Plugin::loading(PluginId::built_in("a"), World::Filter);
        let filters = [0, 1].map(|at| {
            let key = Key::new(&hasher, &"t".into(), &plugin, &at.to_string(), None);
            Instance::new(Key { kind_decides: at == 0, ..key }, None)
        });
        let message = |kind: &str| Message {
            tenant: "t".into(),
            api: ApiName::new("events", 6),
            action: Action::Create,
            source: "1".into(),
            kind: Some(kind.into()),
            time: "".into(),
            body: bytes::Bytes::new(),
        };
        for kind in 0..100 {
            let message = message(&kind.to_string());
            let verdict = Ok(kind % 2 == 0);
            memory.keep(filters.iter().map(|filter| (filter, &message, &verdict)));
            let known = memory.recall(&message);
            assert_eq!(filters.each_ref().map(|filter| known.of(filter)), [Some(kind % 2 == 0), None]);
        }
        let known = |kind: usize| memory.recall(&message(&kind.to_string())).of(&filters[0]).is_some();
        assert!(known(99) && known(80) && !known(79) && !known(0));
    }
}
