//! A hash map for per-message lookups. Its hash is fast but not collision-resistant, so keys must be numbers that the
//! gateway chose, or names that only authenticated users can add in limited numbers.

/// A `HashMap` with a fast hasher. Create it with `FastHashMap::default()`.
pub type FastHashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// A `HashSet` with the same hasher.
pub type FastHashSet<T> = std::collections::HashSet<T, foldhash::fast::RandomState>;
