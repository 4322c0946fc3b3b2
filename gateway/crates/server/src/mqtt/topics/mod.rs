//! Topic names and filters, and the two indexes that the broker and streams share: a tree of subscriptions, and a set
//! of retained values.

mod names;
mod tree;
mod value_set;

pub use self::names::{
    MAX_NAME_BYTES, SYS_PREFIX, TopicFilter, check_filter, check_name, filter_covers, filters_overlap, is_plain,
};
pub use self::tree::{MAX_CLIENT_FILTER_BYTES, TopicTree, estimated_bytes};
pub use self::value_set::{ARC_BYTES, Keyed, ValueSet, compare_keys, fits_limit, value_bytes};
