//! Verdicts that need not be asked for again.
//!
//! A filter that keeps no state and is told of a message no more than its API, its action and its type gives all messages
//! that have these in common the same verdict. So it is asked once. What all filters have said of such a kind of messages is in one place:
//! a message looks once, however many filters it has to pass.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use lru::LruCache;

use super::{Fault, Instance};
use crate::base::message::Message;
use crate::base::quick_hash::QuickMap;

/// Verdicts that are remembered, some 30 bytes each: of 10,000 filters on 50 kinds, or of 100 on 5,000. The kind that was not seen for
/// longest is forgotten first.
const VERDICTS: usize = 500_000;

/// Verdicts by the keyed hashes of the filters.
type Verdicts = QuickMap<u64, bool>;

/// What filters have said.
pub(super) struct Memory {
    kinds: Mutex<Kinds>,
    hasher: RandomState,
    most: usize,
}

struct Kinds {
    by_hash: LruCache<u64, Arc<Verdicts>>,
    /// Of all kinds together.
    verdicts: usize,
}

/// What was said of messages of one kind.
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

    /// What is known of messages like this one.
    pub(super) fn recall(&self, message: &Message) -> KnownVerdicts {
        let kind = self.kind(message);
        KnownVerdicts(self.kinds.lock().unwrap_or_else(PoisonError::into_inner).by_hash.get(&kind).cloned())
    }

    /// Takes what the instances have said of the messages, but where more than their kind decides.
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

    /// To a plugin, a message without a type has an empty one.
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
