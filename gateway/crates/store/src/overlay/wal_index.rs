//! The index of the write-ahead log, with its locks, for a database that is opened without writing to its disk. SQLite
//! normally keeps both in the file `tidegate.db-shm`. If the disk fails later, this has only the regions that the file lacks.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

/// SQLite's `SQLITE_SHM_NLOCK`.
const LOCK_COUNT: usize = 8;

#[derive(Default)]
pub(super) struct MemoryWalIndex {
    /// They never move, and are freed only with the overlay. SQLite changes them through raw pointers.
    regions: Mutex<Vec<Box<[AtomicU64]>>>,
    /// The number of connections that hold each lock, and the locks that are held exclusively.
    locks: Mutex<([u32; LOCK_COUNT], u8)>,
}

/// The locks that one connection holds, with a bit for each.
#[derive(Default)]
pub(super) struct HeldLocks(u8);

impl MemoryWalIndex {
    /// The address of a region, or null if it does not exist and `may_create` is false.
    pub(super) fn region(&self, number: usize, bytes: usize, may_create: bool) -> *mut u8 {
        let mut regions = self.regions.lock();
        while may_create && regions.len() <= number {
            regions.push((0..bytes.div_ceil(size_of::<u64>())).map(|_| AtomicU64::new(0)).collect());
        }
        regions.get(number).map_or(std::ptr::null_mut(), |region| region.as_ptr().cast_mut().cast())
    }

    /// Takes all locks in `mask`, or none. SQLite never turns a shared lock into an exclusive one.
    pub(super) fn try_lock(&self, held: &mut HeldLocks, mask: u8, is_exclusive: bool) -> bool {
        let (holders, exclusive) = &mut *self.locks.lock();
        let missing = mask & !held.0;
        if missing & *exclusive != 0 || (is_exclusive && bits(missing).any(|index| holders[index] > 0)) {
            return false;
        }
        bits(missing).for_each(|index| holders[index] += 1);
        if is_exclusive {
            *exclusive |= missing;
        }
        held.0 |= missing;
        true
    }

    pub(super) fn unlock(&self, held: &mut HeldLocks, mask: u8) {
        let (holders, exclusive) = &mut *self.locks.lock();
        let released = mask & held.0;
        bits(released).for_each(|index| holders[index] -= 1);
        *exclusive &= !released;
        held.0 &= !released;
    }
}

fn bits(mask: u8) -> impl Iterator<Item = usize> {
    (0..LOCK_COUNT).filter(move |index| mask & (1 << index) != 0)
}
