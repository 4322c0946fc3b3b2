//! Enforces a topic's quota: decides which messages are evicted, or which consumers are parked, when it is full.

use super::Rejected;
use super::consumer::Consumer;
use super::settings::{OnFull, Policy};
use super::topic_log::Log;
use crate::line::backlog::staged_batch::{Room, Touched};

/// Why a request's messages cannot be added to a batch.
#[derive(Debug)]
pub enum NoRoom {
    /// A topic is full, and its policy cannot free enough space.
    Rejected(Rejected),
    /// Space can only be freed once this batch is committed, so the request must start the next one. Never returned for
    /// the first request of a batch.
    Later,
}

/// Why no space can be freed in a topic.
pub(super) enum Short {
    /// The topic's policy cannot free enough space.
    Full { used: u64, quota: u64 },
    /// See [`StageError::NeedsNewBatch`].
    Later,
}

/// Whether `needed` bytes fit without evicting or parking.
pub(super) fn is_free(log: &Log, touched: Option<&Touched>, need: u64) -> bool {
    used(log, touched) + need <= log.policy.quota_bytes
}

/// The topic's size, including the changes staged in `update`.
fn used(log: &Log, touched: Option<&Touched>) -> u64 {
    touched.map_or(log.bytes, |touched| log.bytes - touched.freed + touched.bytes)
}

/// Plans how to free space for a request of `needed` bytes. `update` holds the changes that the batch has staged so
/// far.
pub(super) fn make(log: &Log, touched: Option<&Touched>, need: u64) -> Result<Room, Short> {
    let Policy { quota_bytes: quota, on_full, .. } = log.policy;
    let (used, cut) = (used(log, touched), touched.map_or(0, |touched| touched.evicted));
    let missing = (used + need).saturating_sub(quota);
    if missing == 0 {
        return Ok(Room::default());
    }
    match on_full {
        OnFull::EvictOldest if need <= quota => {
            if let Some(room) = evict(log, cut, missing) {
                return Ok(room);
            }
            if touched.is_some() {
                return Err(Short::Later);
            }
        }
        OnFull::Park if need <= quota && touched.is_some() => return Err(Short::Later),
        OnFull::Park if need <= quota => {
            if let Some(room) = park(log, missing) {
                return Ok(room);
            }
        }
        _ => {}
    }
    Err(Short::Full { used, quota })
}

/// Selects just enough of the oldest messages, starting at `evicted_below`. Returns `None` if even all of them are not
/// enough.
fn evict(log: &Log, cut: u64, missing: u64) -> Option<Room> {
    let mut freed = 0;
    let last = log.waiting().skip_while(|(id, _)| *id < cut).find(|(_, len)| {
        freed += u64::from(*len);
        freed >= missing
    });
    Some(Room { below: last?.0 + 1, freed, parked: Vec::new() })
}

/// Selects the slowest consumers until the messages that only they need free enough space. Returns `None` if even all
/// of them are not enough, because held messages take the rest.
fn park(log: &Log, missing: u64) -> Option<Room> {
    let lagging = log.consumers.iter().filter_map(|(name, consumer)| Some((log.oldest(consumer)?, name, consumer)));
    let mut lagging: Vec<(u64, &Box<str>, &Consumer)> = lagging.collect();
    lagging.sort_unstable_by_key(|(oldest, name, _)| (*oldest, *name));
    let mut refs: Vec<u16> = log.entries.iter().map(|entry| entry.refs).collect();
    let mut room = Room::default();
    let mut freed = 0;
    for (_, name, consumer) in lagging {
        room.parked.push(name.clone());
        for (entry, refs) in log.entries.iter().zip(&mut refs).filter(|(entry, _)| consumer.needs(entry.id)) {
            *refs -= 1;
            freed += if *refs == 0 { u64::from(entry.len) } else { 0 };
        }
        if freed >= missing {
            return Some(room);
        }
    }
    None
}
