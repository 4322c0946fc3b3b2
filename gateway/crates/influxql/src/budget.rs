//! The limits on a statement's memory and time.

use std::cell::Cell;

use crate::options::QueryLimits;
use crate::storage::{Result, Storage, bail};

/// A step is about the work for one row.
const STEPS_PER_CHECK: usize = 256;

/// The storage, and what one statement has used so far.
pub(crate) struct Budget<'a> {
    pub(crate) storage: &'a dyn Storage,
    pub(crate) limits: QueryLimits,
    used_bytes: Cell<usize>,
    unchecked_steps: Cell<usize>,
}

impl<'a> Budget<'a> {
    pub(crate) fn new(storage: &'a dyn Storage, limits: QueryLimits) -> Self {
        Self { storage, limits, used_bytes: Cell::new(0), unchecked_steps: Cell::new(0) }
    }

    /// Counts work, and checks for cancellation now and then.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        let steps = self.unchecked_steps.get() + steps;
        if steps < STEPS_PER_CHECK {
            self.unchecked_steps.set(steps);
            return Ok(());
        }
        self.unchecked_steps.set(0);
        self.storage.check()
    }

    /// Counts memory that stays in use until the statement ends.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<()> {
        let used = self.used_bytes.get().saturating_add(bytes);
        if used > self.limits.max_memory_bytes {
            bail!(
                "the query needs more than {} KiB of memory; select a shorter time range, or fewer series or fields",
                self.limits.max_memory_bytes / 1024
            );
        }
        self.used_bytes.set(used);
        Ok(())
    }

    pub(crate) fn reservation(&'a self) -> Reservation<'a> {
        Reservation { budget: self, bytes: 0 }
    }
}

/// Memory that counts against the limit until this is dropped.
pub(crate) struct Reservation<'a> {
    budget: &'a Budget<'a>,
    bytes: usize,
}

impl Reservation<'_> {
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        self.budget.allocate(bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    pub(crate) fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.budget.used_bytes.set(self.budget.used_bytes.get() - bytes);
    }

    pub(crate) fn resize(&mut self, bytes: usize) -> Result<()> {
        self.shrink(self.bytes);
        self.grow(bytes)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}
