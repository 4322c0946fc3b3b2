//! Validates topic names and filters.

use crate::mqtt::codec::decode::check_wildcards;
use crate::mqtt::codec::is_forbidden_char;

/// The prefix of the topics on which other brokers publish their statistics.
pub const SYS_PREFIX: &str = "$SYS/";
/// Maximum number of levels in a topic or filter.
const MAX_LEVELS: usize = 128;
/// Maximum length of a topic or filter. A stream's topic can combine both, and must still fit MQTT's length limit.
pub const MAX_NAME_BYTES: usize = 16 << 10;

/// A parsed subscription filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicFilter<'a> {
    /// The levels, without a final `#`.
    pub levels: Vec<&'a str>,
    /// Whether a `#` follows `levels`.
    pub ends_with_hash: bool,
}

impl<'a> TopicFilter<'a> {
    /// Parses a filter.
    ///
    /// # Errors
    /// Returns the reason why the filter is invalid.
    pub fn parse(filter: &'a str) -> Result<Self, &'static str> {
        check_filter(filter)?;
        let mut levels: Vec<_> = filter.split('/').collect();
        let ends_with_hash = levels.pop_if(|level| *level == "#").is_some();
        Ok(Self { levels, ends_with_hash })
    }
}

/// Validates a subscription filter.
///
/// # Errors
/// Returns the reason why the filter is invalid.
pub fn check_filter(filter: &str) -> Result<(), &'static str> {
    check_name(filter)?;
    check_wildcards(filter)
}

/// Fast path: most topics are too short to exceed a limit and have no special characters.
#[must_use]
pub fn is_plain(name: &str) -> bool {
    name.len() < MAX_LEVELS && name.bytes().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'#' | b'+'))
}

/// Validates the length, depth and characters of a topic or filter.
///
/// # Errors
/// Returns the reason why the name is invalid.
pub fn check_name(name: &str) -> Result<(), &'static str> {
    if is_plain(name) {
        Ok(())
    } else if name.len() > MAX_NAME_BYTES {
        Err("it is longer than 16 KiB")
    } else if name.contains(is_forbidden_char) {
        Err("it contains a control character or a Unicode noncharacter")
    } else if name.split('/').count() > MAX_LEVELS {
        Err("it has more than 128 levels")
    } else {
        Ok(())
    }
}

/// Whether some topic matches both filters. If one of them is a topic, this tells whether the other matches it.
#[must_use]
pub fn filters_overlap(left: &str, right: &str) -> bool {
    let (mut left, mut right) = (left.split('/'), right.split('/'));
    loop {
        match (left.next(), right.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(left), Some(right)) if left == right || left == "+" || right == "+" => {}
            _ => return false,
        }
    }
}

/// Whether `outer` matches every topic that `inner` matches.
#[must_use]
pub fn filter_covers(outer: &str, inner: &str) -> bool {
    let mut outer = outer.split('/');
    let mut inner = inner.split('/');
    loop {
        match (outer.next(), inner.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some(outer), Some(inner)) if outer == inner || (outer == "+" && inner != "#") => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::mqtt::topics::TopicTree;

    #[test]
    fn filters_overlap_if_they_share_a_topic() {
        for (left, right, expected) in [
            ("a/#", "a", true),
            ("a/+/c", "+/b/#", true),
            ("#", "a/b", true),
            ("a/+", "a", false),
            ("a/+", "a/b/c", false),
            ("a/b/#", "a/c/#", false),
        ] {
            assert_eq!((filters_overlap(left, right), filters_overlap(right, left)), (expected, expected), "{left}");
        }
    }

    proptest! {
        #[test]
        fn overlap_with_a_topic_agrees_with_the_tree(filter in "([ab+]?/){0,3}[ab+#]", topic in "[ab/]{1,6}") {
            let (mut tree, mut matches) = (TopicTree::default(), false);
            *tree.entry(&filter) = Some(());
            tree.for_each_filter_of(topic.split('/'), &mut |()| matches = true);
            prop_assert_eq!(filters_overlap(&filter, &topic), matches);
        }
    }
}
