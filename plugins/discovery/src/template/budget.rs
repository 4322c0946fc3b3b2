//! Divides the time of one message among its templates.
//!
//! Templates draw on shared fuel in the order in which they run. Runaway ones can use it up, so the templates that were
//! cut short run again, each with an equal share of a reserve. Compiling has its own budget, which no run can use.

use std::cell::Cell;

/// For one run. It takes about a millisecond, and pays for 640 KB.
const MAX_FUEL: u64 = 10_000;
/// Every run gets this much, whatever the others have used. Ordinary templates need less.
const OWN_FUEL: u64 = 128;
/// What the templates of one message can use together, beyond their own fuel.
const SHARED_FUEL: u64 = 20_000;
const RESERVE_FUEL: u64 = 40_000;
/// A template of this length is always compiled.
const OWN_SOURCE_BYTES: usize = 128;
/// What one message can compile beyond that.
const SHARED_SOURCE_BYTES: usize = 64 << 10;

thread_local! {
    static FUEL: Cell<u64> = const { Cell::new(SHARED_FUEL) };
    static SOURCE_BYTES: Cell<usize> = const { Cell::new(SHARED_SOURCE_BYTES) };
    static WAS_CUT_SHORT: Cell<bool> = const { Cell::new(false) };
}

/// Refills what the templates of a message or a command share.
pub(crate) fn start_message() {
    FUEL.set(SHARED_FUEL);
    SOURCE_BYTES.set(SHARED_SOURCE_BYTES);
}

/// Releases one of `count` equal shares of the reserve.
pub(crate) fn release_share(count: usize) {
    FUEL.set(FUEL.get() + RESERVE_FUEL / count as u64);
}

/// Returns the result of each item. Calls `evaluate` again for those that failed for lack of shared fuel.
pub(crate) fn evaluate_fairly<I, T>(
    items: &[I],
    mut evaluate: impl FnMut(&I) -> Result<T, String>,
) -> Vec<Result<T, String>> {
    let mut results = Vec::with_capacity(items.len());
    let mut retries = Vec::new();
    for (index, item) in items.iter().enumerate() {
        WAS_CUT_SHORT.set(false);
        results.push(evaluate(item));
        if was_cut_short() {
            retries.push(index);
        }
    }
    for &index in &retries {
        release_share(retries.len());
        results[index] = evaluate(&items[index]);
    }
    results
}

/// Returns the fuel for the next run.
pub(super) fn available_fuel() -> u64 {
    MAX_FUEL.min(OWN_FUEL + FUEL.get())
}

pub(super) fn spend(fuel: u64) {
    FUEL.set(FUEL.get().saturating_sub(fuel.saturating_sub(OWN_FUEL)));
    WAS_CUT_SHORT.set(false);
}

/// Pays for a run that has run out of fuel.
pub(super) fn spend_all() {
    let fuel = available_fuel();
    spend(fuel);
    WAS_CUT_SHORT.set(fuel < MAX_FUEL);
}

/// Whether the last run has run out of fuel below its own limit.
pub(super) fn was_cut_short() -> bool {
    WAS_CUT_SHORT.get()
}

/// Pays for compiling a template. Returns `false` if the message cannot afford it.
pub(super) fn admit_compilation(source: &str) -> bool {
    let Some(remaining) = source_bytes_after(source) else { return false };
    SOURCE_BYTES.set(remaining);
    true
}

/// Whether there is time to compile a template only to check it. Half the budget is kept for those that must run.
pub(super) fn can_check(source: &str) -> bool {
    source.len() <= OWN_SOURCE_BYTES || source_bytes_after(source) >= Some(SHARED_SOURCE_BYTES / 2)
}

fn source_bytes_after(source: &str) -> Option<usize> {
    SOURCE_BYTES.get().checked_sub(source.len().saturating_sub(OWN_SOURCE_BYTES))
}
