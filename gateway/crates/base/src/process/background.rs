//! Threads whose work gives way to live messages.
//!
//! A low priority alone is not enough. If such threads occupy all CPUs, Linux may let a thread that has just woken up
//! wait for the next timer tick, which is up to 10 ms away. So background work also yields between its rows.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

/// The shortest time between two yields.
const TIME_SLICE: Duration = Duration::from_micros(250);
/// A yield gives up the rest of the thread's turn. So that a busy machine cannot starve the thread, it then runs for at
/// least this part of the time that it has waited.
const WAIT_DIVISOR: u32 = 4;

thread_local! {
    /// `None` on a thread with the normal priority.
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lowers the priority of this thread, and of the threads that it starts later.
///
/// # Errors
/// Fails if the system forbids it. [`give_way`] works nevertheless.
pub fn lower_priority() -> io::Result<()> {
    NEXT_YIELD.set(Some(Instant::now() + TIME_SLICE));
    raise_niceness()
}

/// Lets waiting threads run, if this thread has a low priority and has not done so for a while. It is cheap enough to
/// call for each row.
pub fn give_way() {
    let Some(due) = NEXT_YIELD.get() else { return };
    let now = Instant::now();
    if now >= due {
        std::thread::yield_now();
        let waited = now.elapsed();
        NEXT_YIELD.set(Some(now + waited + TIME_SLICE.max(waited / WAIT_DIVISOR)));
    }
}

#[cfg(target_os = "linux")]
fn raise_niceness() -> io::Result<()> {
    const NICE: i32 = 10;
    #[allow(unsafe_code, reason = "no dependency wraps nice(2)")]
    // SAFETY: `nice` takes a number and touches no memory. On Linux each thread has its own priority; see
    // setpriority(2), "BUGS".
    let priority = unsafe { libc::nice(NICE) };
    if priority == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Keeps the priority, because on other systems `nice` would slow down the whole process.
#[cfg(not(target_os = "linux"))]
fn raise_niceness() -> io::Result<()> {
    Ok(())
}
