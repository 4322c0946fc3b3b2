//! Maps keys to partitions, compatibly with Kafka and DSH clients.

/// Which part of a key determines its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Partitioner {
    /// The whole key.
    WholeKey,
    /// The first N levels.
    TopicLevel(u32),
}

impl Partitioner {
    /// Returns the partition of `key`, in `0..partitions`.
    #[must_use]
    pub(crate) fn partition(self, key: &str, partitions: u32) -> u32 {
        let key = match self {
            Self::WholeKey => key,
            Self::TopicLevel(levels) => key_prefix(key, levels),
        };
        (murmur2(key.as_bytes()) & 0x7fff_ffff) % partitions.max(1)
    }
}

fn key_prefix(key: &str, levels: u32) -> &str {
    let end = key.match_indices('/').nth((levels.max(1) - 1) as usize);
    end.map_or(key, |(end, _)| &key[..end])
}

/// `MurmurHash2` as Kafka's clients compute it, with their seed.
pub(super) fn murmur2(bytes: &[u8]) -> u32 {
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let mut word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        word = (word ^ (word >> 24)).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ word;
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |last, byte| last << 8 | u32::from(*byte));
        hash = (hash ^ last).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::Value;

    use super::*;

    const VECTORS: &str = include_str!("../../../../../tests/vectors/partitions.json");

    #[test]
    fn partitions_match_kafka_and_dsh_clients() {
        let vectors: Value = serde_json::from_str(VECTORS).unwrap();
        for (text, hash) in vectors["murmur2_signed"].as_object().unwrap() {
            assert_eq!(i64::from(murmur2(text.as_bytes()).cast_signed()), hash.as_i64().unwrap(), "{text}");
        }
        for row in vectors["rows"].as_array().unwrap() {
            let key = row["key"].as_str().unwrap();
            for (partitions, expected) in row["default"].as_object().unwrap() {
                let partition = Partitioner::WholeKey.partition(key, partitions.parse().unwrap());
                assert_eq!(u64::from(partition), expected.as_u64().unwrap(), "{key} of {partitions}");
            }
            for (levels, expected) in row["depth"].as_object().unwrap() {
                let partition = Partitioner::TopicLevel(levels.parse().unwrap()).partition(key, 24);
                assert_eq!(u64::from(partition), expected.as_u64().unwrap(), "{key} by {levels}");
            }
        }
    }

    #[test]
    fn empty_levels_count() {
        for (key, levels, expected) in
            [("a/b//", 3, "a/b/"), ("/a", 1, ""), ("a//b", 2, "a/"), ("a", 5, "a"), ("", 1, "")]
        {
            assert_eq!(key_prefix(key, levels), expected, "{key}");
        }
    }
}
