//! 64-bit key signatures, which let a search rule out most records without reading them.
//!
//! Signatures are stored, so their format must not change:
//!
//! | bits | content |
//! |---|---|
//! | 0 to 47 | one hash byte for each of the first six levels, never 0; 0 if the key has no such level |
//! | 48 to 63 | the hash of the whole key, never 0 |
//!
//! For a wildcard publication, only the levels before the `#` are hashed, and the whole-key hash is 0.

use super::partitioner::murmur2;

const HASHED_LEVELS: usize = 6;
const WHOLE_KEY_SHIFT: usize = 8 * HASHED_LEVELS;

/// Placeholder for a missing record or one without a key. It causes no more false positives than any other signature.
pub(super) const NO_KEY: u64 = u64::MAX;

/// The signature of a record's key.
pub(super) fn signature(key: &str) -> u64 {
    let whole_key = if key.contains('#') { 0 } else { hash_key(key) };
    hash_levels(key) | whole_key
}

fn hash_key(key: &str) -> u64 {
    u64::from(murmur2(key.as_bytes()) % 0xffff + 1) << WHOLE_KEY_SHIFT
}

/// Hashes each level before a `#` into one byte. A `+` yields 0.
fn hash_levels(name: &str) -> u64 {
    let mut bits = 0;
    for (position, level) in name.split('/').take(HASHED_LEVELS).enumerate() {
        match level {
            "#" => break,
            "+" => {}
            _ => bits |= u64::from(murmur2(level.as_bytes()) % 0xff + 1) << (8 * position),
        }
    }
    bits
}

/// 0xff for each level that has a hash.
fn level_mask(bits: u64) -> u64 {
    (0..HASHED_LEVELS).map(|position| 0xff << (8 * position)).filter(|byte| bits & byte != 0).sum()
}

/// The signature bits shared by all keys that match a filter.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyPattern {
    bits: u64,
    mask: u64,
}

impl KeyPattern {
    /// `None` if signatures cannot rule out any key for this filter.
    pub(super) fn from_filter(filter: &str) -> Option<Self> {
        if !filter.contains(['+', '#']) {
            return Some(Self { bits: signature(filter), mask: u64::MAX });
        }
        let bits = hash_levels(filter);
        (bits != 0).then(|| Self { bits, mask: level_mask(bits) })
    }

    /// False only if no key with this signature matches the filter.
    pub(super) fn may_match(self, signature: u64) -> bool {
        let differences = (signature ^ self.bits) & self.mask;
        differences == 0 || (signature >> WHOLE_KEY_SHIFT == 0 && differences & level_mask(signature) == 0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;
    use tidegate_server::mqtt::topics::TopicTree;

    use super::*;
    use crate::live::{PublicationKey, for_each_match};

    #[test]
    fn stored_format_is_stable() {
        assert_eq!(signature("site5/dev0/temp"), 0xc2c7_0000_0005_2f94);
        assert_eq!(signature("site5/#/temp"), 0x94);
    }

    #[test]
    fn false_positives_are_rare() {
        let signatures: Vec<_> = (0..100_000).map(|number| signature(&format!("site5/dev{number}/temp"))).collect();
        for (filter, max) in [("site5/dev7/temp", 1), ("site5/dev7/#", 500), ("+/dev7/+", 500), ("site6/#", 0)] {
            let pattern = KeyPattern::from_filter(filter).unwrap();
            let passed = signatures.iter().filter(|signature| pattern.may_match(**signature)).count();
            assert!(passed <= max, "{filter}: {passed}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn no_matching_key_is_ruled_out(key in "(a?/){0,7}(a?|#|#/a?)", filter in "([a+]?/){0,7}[a+#]?") {
            let (mut tree, mut matches) = (TopicTree::default(), false);
            *tree.entry(&filter) = Some(());
            for_each_match(&tree, &PublicationKey::parse(&key).unwrap(), &mut |_, ()| matches = true);
            let passes = KeyPattern::from_filter(&filter).is_none_or(|pattern| pattern.may_match(signature(&key)));
            prop_assert!(passes || !matches);
        }
    }
}
