//! Topic patterns in access control lists.
//!
//! Patterns are not MQTT filters. `+` matches one level that the client must spell out, and only the levels matched by
//! `#` may contain wildcards. So `a/+` allows subscribing to `a/b`, but not to `a/+`.

const MAX_PATTERN_BYTES: usize = 1_024;

/// A pattern for the part of a topic after the stream name, such as `z/+/#`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AclTopicPattern(Box<str>);

impl AclTopicPattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Returns the reason why `text` is not a valid pattern.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        if text.is_empty() {
            return Err("is empty; use # to match all topics");
        }
        if text.len() > MAX_PATTERN_BYTES {
            return Err("is longer than 1024 bytes");
        }
        if text.contains(char::is_control) {
            return Err("has a control character");
        }
        let (rest, last) = text.rsplit_once('/').map_or((None, text), |(rest, last)| (Some(rest), last));
        let is_valid = |level| is_concrete(level) || level == "+";
        if !(is_valid(last) || last == "#") || !rest.is_none_or(|rest| rest.split('/').all(is_valid)) {
            return Err("has a + or # that is not a whole level, or a # that is not the last level");
        }
        Ok(Self(text.into()))
    }

    /// Returns the original text.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the pattern allows publishing to `topic`, given relative to the stream.
    #[must_use]
    pub(crate) fn may_publish(&self, topic: &str) -> bool {
        self.allows(topic, |mut tail| tail.all(is_concrete))
    }

    /// Whether the pattern allows subscribing to `filter`, given relative to the stream.
    #[must_use]
    pub(crate) fn may_subscribe(&self, filter: &str) -> bool {
        self.allows(filter, |mut tail| {
            let terminator = tail.by_ref().find(|level| !is_concrete(level) && *level != "+");
            terminator.is_none_or(|last| last == "#" && tail.next().is_none())
        })
    }

    /// Compares level by level. `check_tail` validates the levels matched by `#`.
    fn allows<'t>(&self, topic: &'t str, check_tail: impl FnOnce(std::str::Split<'t, char>) -> bool) -> bool {
        let mut levels = topic.split('/');
        for part in self.0.split('/') {
            if part == "#" {
                return check_tail(levels);
            }
            let matches = |level| if part == "+" { is_concrete(level) } else { level == part };
            if !levels.next().is_some_and(matches) {
                return false;
            }
        }
        levels.next().is_none()
    }

    /// Whether `limit` allows everything that this pattern allows.
    #[must_use]
    pub(crate) fn is_subset_of(&self, limit: &Self) -> bool {
        let mut levels = self.0.split('/');
        for part in limit.0.split('/') {
            if part == "#" {
                return true;
            }
            if !levels.next().is_some_and(|level| level == part || part == "+" && level != "#") {
                return false;
            }
        }
        levels.next().is_none()
    }
}

fn is_concrete(level: &str) -> bool {
    !level.contains(['+', '#'])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    fn pattern(text: &str) -> AclTopicPattern {
        AclTopicPattern::parse(text).unwrap()
    }

    #[test]
    fn wildcards_must_be_whole_levels() {
        for good in ["#", "+", "a", "a/b", "+/#", "a/+/b/#", "a//b", "/a", "a/", "\u{e4}/#"] {
            assert_eq!(pattern(good).as_str(), good);
        }
        for bad in ["", "#/a", "a/#/b", "a#", "a+/b", "+a", "##", "a/++", "a\nb", "a\0", &"a".repeat(1_025)] {
            assert!(AclTopicPattern::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn plus_matches_an_empty_level_but_not_a_wildcard() {
        let limit = pattern("z/+/+/+/#");
        assert!(limit.may_publish("z//b/c") && limit.may_subscribe("z//b/c"));
        assert!(!limit.may_subscribe("z/+/b/c") && !limit.may_publish("z/+/b/c"));
        assert!(!pattern("a/+").may_subscribe("a/+") && !pattern("a/+").may_subscribe("a/#"));
    }

    #[test]
    fn hash_matches_only_valid_filters() {
        let all = pattern("#");
        for good in ["#", "+", "+/#", "a/+/b/#", "", "a//"] {
            assert!(all.may_subscribe(good), "{good}");
        }
        for bad in ["#/a", "a#", "a/#/#", "+a", "a/#/"] {
            assert!(!all.may_subscribe(bad), "{bad}");
        }
    }

    #[test]
    fn narrower_patterns_are_subsets() {
        for (narrow, wide) in [
            ("a/b", "a/b"),
            ("a/b", "a/+"),
            ("a/+", "a/+"),
            ("a", "a/#"),
            ("a/+/#", "a/#"),
            ("#", "#"),
            ("+/x/#", "+/+/#"),
        ] {
            assert!(pattern(narrow).is_subset_of(&pattern(wide)), "{narrow} {wide}");
        }
        for (other, limit) in [
            ("#", "a/#"),
            ("a/#", "a/+"),
            ("a/+", "a/b"),
            ("+", "a"),
            ("a/b", "a"),
            ("a", "a/b"),
            ("a", "a/+/#"),
            ("b", "a"),
        ] {
            assert!(!pattern(other).is_subset_of(&pattern(limit)), "{other} {limit}");
        }
    }

    fn levels(last: &'static [&'static str]) -> impl Strategy<Value = String> {
        let level = prop::sample::select(&["a", "b", "", "+"][..]);
        (prop::collection::vec(level, 0..4), prop::sample::select(last)).prop_map(|(mut levels, last)| {
            levels.push(last);
            levels.join("/")
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_096))]

        #[test]
        fn a_subset_never_allows_more(
            narrow in levels(&["a", "b", "+", "#"]),
            limit in levels(&["a", "+", "#"]),
            topic in levels(&["a", "b", "+", "#"]),
        ) {
            let (narrow, limit) = (pattern(&narrow), pattern(&limit));
            if narrow.is_subset_of(&limit) {
                prop_assert!(!narrow.may_publish(&topic) || limit.may_publish(&topic));
                prop_assert!(!narrow.may_subscribe(&topic) || limit.may_subscribe(&topic));
            }
            // A topic that may be published to has no wildcards, so the same pattern allows subscribing to it.
            prop_assert!(!limit.may_publish(&topic) || limit.may_subscribe(&topic));
            prop_assert!(!limit.may_publish(&topic) || is_concrete(&topic));
            prop_assert!(limit.is_subset_of(&limit) && limit.is_subset_of(&pattern("#")));
        }
    }
}
