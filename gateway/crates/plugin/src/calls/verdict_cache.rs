//! Caches the verdicts of simple filters.
//!
//! The kind of a message is its API, action and type. A stateless filter that sees nothing else gives the same verdict
//! to all messages of a kind, so it is called once per kind. The verdicts of all filters for one kind share a table, so
//! a message needs one lookup however many filters it has to pass.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Message;

use crate::{PluginFault, PluginInstance};

/// The capacity of the cache, at about 30 bytes per verdict: enough for 10,000 filters and 50 kinds, or for 100 and
/// 5,000. The least recently seen kind is evicted first.
const MAX_VERDICTS: usize = 500_000;

/// Keyed by the hash of the filter instance.
type VerdictsByFilter = FastHashMap<u64, bool>;

pub(crate) struct VerdictCache {
    kinds: Mutex<VerdictsByKind>,
    hasher: RandomState,
    capacity: usize,
}

struct VerdictsByKind {
    by_hash: LruCache<u64, Arc<VerdictsByFilter>>,
    /// The total over all kinds.
    verdict_count: usize,
}

/// The cached verdicts of all filters for one kind of message.
#[derive(Clone, Default)]
pub struct CachedVerdicts(Option<Arc<VerdictsByFilter>>);

impl CachedVerdicts {
    pub(crate) fn get(&self, instance: &PluginInstance) -> Option<bool> {
        if !instance.0.is_cacheable {
            return None;
        }
        self.0.as_ref()?.get(&instance.0.hash).copied()
    }
}

impl VerdictCache {
    pub(crate) fn new() -> Self {
        Self::with_capacity(MAX_VERDICTS)
    }

    fn with_capacity(capacity: usize) -> Self {
        let kinds = VerdictsByKind { by_hash: LruCache::unbounded(), verdict_count: 0 };
        Self { kinds: Mutex::new(kinds), hasher: RandomState::new(), capacity }
    }

    pub(crate) fn lookup(&self, message: &Message) -> CachedVerdicts {
        let kind = self.kind_hash(message);
        CachedVerdicts(self.kinds.lock().by_hash.get(&kind).cloned())
    }

    /// Caches the verdicts of those instances that are cacheable.
    pub(crate) fn insert<'a>(
        &self,
        results: impl Iterator<Item = (&'a PluginInstance, &'a Message, &'a Result<bool, PluginFault>)>,
    ) {
        let mut kinds = self.kinds.lock();
        for (instance, message, verdict) in results {
            if let Ok(passes) = verdict
                && instance.0.is_cacheable
            {
                let verdicts = kinds.by_hash.get_or_insert_mut(self.kind_hash(message), Arc::default);
                let is_new = Arc::make_mut(verdicts).insert(instance.0.hash, *passes).is_none();
                kinds.verdict_count += usize::from(is_new);
            }
        }
        while kinds.verdict_count > self.capacity
            && let Some((_, evicted)) = kinds.by_hash.pop_lru()
        {
            kinds.verdict_count -= evicted.len();
        }
    }

    /// A plugin cannot tell a missing type from an empty one, so they hash the same.
    fn kind_hash(&self, message: &Message) -> u64 {
        self.hasher.hash_one((message.api.as_str(), message.action, message.kind.as_deref().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::hash::RandomState;

    use tidegate_base::message::{Action, ApiName};

    use super::*;
    use crate::configured_plugin::InstanceKey;
    use crate::{Plugin, PluginId, World};

    #[test]
    fn evicts_the_least_recently_seen_kind() {
        let cache = VerdictCache::with_capacity(20);
        let hasher = RandomState::new();
        let plugin = Plugin::loading(PluginId::built_in("a"), World::Filter);
        let filters = [0, 1].map(|index| {
            let key = InstanceKey::new(
                &hasher,
                &crate::MemoryBudget::default(),
                &"t".into(),
                &plugin,
                &index.to_string(),
                None,
            );
            PluginInstance::new(InstanceKey { is_cacheable: index == 0, ..key }, None)
        });
        let message = |kind: &str| Message {
            tenant: "t".into(),
            api: ApiName::new("events", 6),
            action: Action::Create,
            source: "1".into(),
            kind: Some(kind.into()),
            time: "".into(),
            body: bytes::Bytes::new(),
            record: None,
        };
        for kind in 0..100 {
            let message = message(&kind.to_string());
            let verdict = Ok(kind % 2 == 0);
            cache.insert(filters.iter().map(|filter| (filter, &message, &verdict)));
            let cached = cache.lookup(&message);
            assert_eq!(filters.each_ref().map(|filter| cached.get(filter)), [Some(kind % 2 == 0), None]);
        }
        let cached = |kind: usize| cache.lookup(&message(&kind.to_string())).get(&filters[0]).is_some();
        assert!(cached(99) && cached(80) && !cached(79) && !cached(0));
    }
}
