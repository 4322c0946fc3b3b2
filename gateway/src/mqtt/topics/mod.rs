//! Topic names and filters, and the two indexes that the broker and streams share: a tree of subscriptions, and a set
//! of retained values.

mod names;
mod tree;
mod value_set;

pub use self::names::MAX_NAME_BYTES;
pub use self::names::SYS_PREFIX;
pub use self::names::TopicFilter;
pub use self::names::check_filter;
pub use self::names::check_name;
pub use self::names::filter_covers;
pub use self::names::filters_overlap;
pub use self::names::is_plain;
pub use self::tree::MAX_CLIENT_FILTER_BYTES;
pub use self::tree::TopicTree;
pub use self::tree::estimated_bytes;
pub use self::value_set::ARC_BYTES;
pub use self::value_set::Keyed;
pub use self::value_set::ValueSet;
pub use self::value_set::compare_keys;
pub use self::value_set::fits_limit;
pub use self::value_set::value_bytes;
