//! Decides conflicts between latest values, so that all gateways end up with the same value.
//!
//! A gateway applies its own changes at once, before it knows their order in Kafka. The outcome must still depend only
//! on what Kafka holds: within a partition the last record wins, and between partitions the newest timestamp.

use std::collections::HashMap;

use futures_util::TryStreamExt as _;
use siphasher::sip::SipHasher13;
use sqlx::SqlitePool;
use tidegate_store::{Statement, StoreError, Value};

use super::PartitionId;
use crate::log::StreamPublication;

/// The number of deletions that are remembered. At twice as many, the older half is forgotten.
const KEPT_DELETIONS: usize = 100_000;

/// The last change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) time_ms: i64,
    pub(super) partition: PartitionId,
    /// The `seq` of a local record, and otherwise 0.
    pub(super) local_seq: i64,
    pub(super) is_deletion: bool,
}

/// The versions of a stream's latest values and recent deletions.
pub(in crate::log::sqlite) struct Versions {
    stream: i64,
    /// By hash, so that an entry's size does not depend on its key. At worst, a collision picks the wrong winner.
    by_key: HashMap<u64, Version>,
    /// An upper bound for the deletions in `by_key` and in the database.
    deletion_count: usize,
}

/// The hash is stored, so it must not change.
fn hash_key(key: &str) -> u64 {
    SipHasher13::new().hash(key.as_bytes())
}

impl Versions {
    /// Loads the deletions. The caller then adds the latest values with [`Self::restore`].
    pub(in crate::log::sqlite) async fn load(store: &SqlitePool, stream: i64) -> Result<Self, StoreError> {
        let sql = "SELECT key_hash, time, origin, number FROM kafka_deletion WHERE stream = ?";
        let mut rows = sqlx::query_as::<_, (i64, i64, String, u32)>(sql).bind(stream).fetch(store);
        let mut by_key = HashMap::new();
        while let Some((hash, time_ms, origin, number)) = rows.try_next().await? {
            let version = Version { time_ms, partition: (origin.into(), number), local_seq: 0, is_deletion: true };
            by_key.insert(hash.cast_unsigned(), version);
        }
        Ok(Self { stream, deletion_count: by_key.len(), by_key })
    }

    /// Notes a change that is replayed at startup.
    pub(in crate::log::sqlite) fn restore(&mut self, publication: &StreamPublication) {
        let StreamPublication { key, payload, location, time_ms, .. } = publication;
        let partition = (location.origin.clone(), location.partition);
        let version = Version { time_ms: *time_ms, partition, local_seq: 0, is_deletion: payload.is_none() };
        self.by_key.insert(hash_key(key), version);
    }

    /// At startup, marks the key's version as local if this spooled record is its last change.
    pub(super) fn mark_local(&mut self, key: &str, partition: &PartitionId, time_ms: i64, seq: i64) {
        let current = self.by_key.get_mut(&hash_key(key));
        if let Some(current) = current.filter(|current| current.time_ms == time_ms && current.partition == *partition) {
            current.local_seq = seq;
        }
    }

    pub(super) fn forget_local(&mut self, key: &str, seq: i64) {
        if let Some(current) = self.by_key.get_mut(&hash_key(key)).filter(|current| current.local_seq == seq) {
            (current.local_seq, current.time_ms) = (0, i64::MIN);
        }
    }

    /// The timestamp with which a local change wins at every gateway, even if our clock is behind.
    pub(super) fn winning_time(&self, key: &str, local: &Version) -> i64 {
        self.by_key.get(&hash_key(key)).map_or(local.time_ms, |current| {
            local.time_ms.max(current.time_ms.saturating_add(i64::from(current.partition != local.partition)))
        })
    }

    /// Whether an imported change wins. Local records of its partition up to `echoed_seq` precede it in Kafka.
    pub(super) fn is_replaced_by(&self, key: &str, imported: &Version, echoed_seq: i64) -> bool {
        match self.by_key.get(&hash_key(key)) {
            None => true,
            Some(current) if current.partition == imported.partition => current.local_seq <= echoed_seq,
            Some(current) => (imported.time_ms, &imported.partition) > (current.time_ms, &current.partition),
        }
    }

    /// Records a change that has won, and adds the statements that store it.
    pub(super) fn set(&mut self, key: &str, version: Version, statements: &mut Vec<Statement>) {
        let hash = hash_key(key);
        if version.is_deletion {
            let mut values = super::partition_values(self.stream, &version.partition, Value::Int(version.time_ms));
            values.push(Value::Int(hash.cast_signed()));
            let sql =
                "INSERT OR REPLACE INTO kafka_deletion(stream, origin, number, time, key_hash) VALUES (?, ?, ?, ?, ?)";
            statements.push(Statement { sql, values });
            self.deletion_count += 1;
        }
        self.by_key.insert(hash, version);
        if self.deletion_count >= 2 * KEPT_DELETIONS {
            statements.push(self.forget_old_deletions());
        }
    }

    fn forget_old_deletions(&mut self) -> Statement {
        let deletions = self.by_key.iter().filter(|(_, version)| version.is_deletion);
        let mut deletions: Vec<_> = deletions.map(|(hash, version)| (version.time_ms, *hash)).collect();
        deletions.sort_unstable();
        for (_, hash) in deletions.iter().rev().skip(KEPT_DELETIONS) {
            self.by_key.remove(hash);
        }
        self.deletion_count = KEPT_DELETIONS;
        Statement {
            sql: "DELETE FROM kafka_deletion WHERE rowid IN
                  (SELECT rowid FROM kafka_deletion WHERE stream = ? ORDER BY time DESC LIMIT -1 OFFSET ?)",
            values: vec![Value::Int(self.stream), Value::Int(KEPT_DELETIONS as i64)],
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    const ORIGINS: [&str; 2] = ["dsh", "edge"];

    fn empty() -> Versions {
        Versions { stream: 1, by_key: HashMap::new(), deletion_count: 0 }
    }

    /// One key at a simulated gateway. A value is the number of the step that wrote it.
    struct SimulatedGateway {
        versions: Versions,
        value: Option<i64>,
        spools: [VecDeque<Version>; 2],
        offsets: [usize; 2],
        echoed_seqs: [i64; 2],
    }

    /// The records of each origin's partition, with the gateway that wrote them.
    type SimulatedKafka = [Vec<(usize, Version)>; 2];

    impl SimulatedGateway {
        fn write(&mut self, origin: usize, step: i64, time_ms: i64) {
            let partition = (ORIGINS[origin].into(), 0);
            let mut version = Version { time_ms, partition, local_seq: step, is_deletion: step % 3 == 0 };
            version.time_ms = self.versions.winning_time("key", &version);
            self.versions.set("key", version.clone(), &mut Vec::new());
            self.spools[origin].push_back(version);
            self.value = Some(step);
        }

        fn send(&mut self, index: usize, origin: usize, kafka: &mut SimulatedKafka) -> bool {
            self.spools[origin].pop_front().map(|version| kafka[origin].push((index, version))).is_some()
        }

        fn read(&mut self, index: usize, origin: usize, kafka: &SimulatedKafka) -> bool {
            let Some((writer, version)) = kafka[origin].get(self.offsets[origin]) else { return false };
            self.offsets[origin] += 1;
            let imported = Version { local_seq: 0, ..version.clone() };
            if *writer == index {
                self.echoed_seqs[origin] = version.local_seq;
            } else if self.versions.is_replaced_by("key", &imported, self.echoed_seqs[origin]) {
                self.versions.set("key", imported, &mut Vec::new());
                self.value = Some(version.local_seq);
            }
            true
        }
    }

    /// Runs steps of (gateway, action, origin) and then delivers everything. Returns the value at each gateway, and
    /// what Kafka holds. The third gateway only reads.
    fn simulate(steps: &[(usize, u8, usize)], clock_offsets: [i64; 2]) -> (Vec<Option<i64>>, SimulatedKafka) {
        let mut kafka = SimulatedKafka::default();
        let mut gateways = [(); 3].map(|()| SimulatedGateway {
            versions: empty(),
            value: None,
            spools: Default::default(),
            offsets: [0; 2],
            echoed_seqs: [0; 2],
        });
        for (step, &(index, action, origin)) in (1..).zip(steps) {
            match action {
                0 => gateways[index].write(origin, step, step + clock_offsets[index]),
                1 => drop(gateways[index].send(index, origin, &mut kafka)),
                _ => drop(gateways[index].read(index, origin, &kafka)),
            }
        }
        for (index, gateway) in gateways.iter_mut().enumerate() {
            while gateway.send(index, 0, &mut kafka) || gateway.send(index, 1, &mut kafka) {}
        }
        for (index, gateway) in gateways.iter_mut().enumerate() {
            while gateway.read(index, index % 2, &kafka) || gateway.read(index, 1 - index % 2, &kafka) {}
        }
        (gateways.iter().map(|gateway| gateway.value).collect(), kafka)
    }

    proptest! {
        #[test]
        fn last_record_of_a_partition_wins_everywhere(
            steps in prop::collection::vec((0..2usize, 0..3u8, 0..1usize), 0..40),
            clock_offsets in any::<[i8; 2]>(),
        ) {
            let (values, kafka) = simulate(&steps, clock_offsets.map(i64::from));
            prop_assert_eq!(values, vec![kafka[0].last().map(|(_, version)| version.local_seq); 3]);
        }

        #[test]
        fn gateways_agree_when_each_writes_to_another_topic(
            steps in prop::collection::vec((0..2usize, 0..3u8), 0..40),
            clock_offsets in any::<[i8; 2]>(),
        ) {
            let origin = |index: usize, action| if action == 2 { 1 - index } else { index };
            let steps: Vec<_> =
                steps.into_iter().map(|(index, action)| (index, action, origin(index, action))).collect();
            let (values, _) = simulate(&steps, clock_offsets.map(i64::from));
            prop_assert_eq!(&values, &vec![values[0]; 3]);
        }
    }

    #[test]
    fn only_the_oldest_deletions_are_forgotten() {
        let version = |origin: &str, time_ms, is_deletion| Version {
            time_ms,
            partition: (origin.into(), 0),
            local_seq: 0,
            is_deletion,
        };
        let (mut versions, total) = (empty(), 2 * KEPT_DELETIONS as i64);
        versions.set("value", version("dsh", 1, false), &mut Vec::new());
        for time_ms in 1..=total {
            versions.set(&time_ms.to_string(), version("dsh", time_ms, true), &mut Vec::new());
        }
        assert_eq!(versions.by_key.len(), KEPT_DELETIONS + 1);
        let is_revived = |key: &str| versions.is_replaced_by(key, &version("edge", 0, false), 0);
        assert!(is_revived(&(total / 2).to_string()));
        assert!(!is_revived(&(total / 2 + 1).to_string()) && !is_revived("value"));
    }
}
