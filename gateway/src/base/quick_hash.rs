//! Maps for what is looked up for each message. Their hash is quick but can be guessed at, so their keys are numbers that the gateway has
//! chosen, or names that only users can add, up to a limit.

/// Made by `default`.
pub(crate) type QuickMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
