//! Fault injection for tests, controlled by environment variables. Release builds contain none of it.

/// Whether this build injects faults. Each function tests it first, so that the compiler removes the rest from other
/// builds.
const ENABLED: bool = cfg!(debug_assertions);

/// Marks a fault point. `TIDEGATE_FAULT=kill-at:<name>` kills the process here with SIGKILL; `kill-at:<name>:<n>` does
/// so on the n-th pass. Similarly, `panic-at` panics the task, `stop-at` raises SIGTERM, and `slow-at` adds a delay on
/// every pass.
///
/// With `TIDEGATE_FAULT_SWITCHES=DIRECTORY`, the thread first waits here for as long as the file `hold-<name>` exists
/// in that directory. It writes to the file to show that it has arrived. Each byte in the file `skip-<name>` lets
/// one pass ignore the hold. Each pass also appends a byte to the file `count-<name>`, if that exists.
#[inline]
pub fn point(name: &str) {
    if ENABLED {
        while injected::arrive_at_hold(name) {
            std::thread::sleep(injected::HOLD_POLL_INTERVAL);
        }
        injected::count_pass(name);
        injected::fail_at(name);
    }
}

/// Like [`point`], but a hold suspends only the calling future.
pub async fn async_point(name: &str) {
    if ENABLED {
        while injected::arrive_at_hold(name) {
            tokio::time::sleep(injected::HOLD_POLL_INTERVAL).await;
        }
        injected::count_pass(name);
        injected::fail_at(name);
    }
}

/// With `TIDEGATE_FAULT_CHEAP_HASHES`, new password hashes have the lowest cost. Hashing and checking passwords would
/// otherwise take a tenth of the tests' CPU time.
#[must_use]
pub fn uses_cheap_hashes() -> bool {
    ENABLED && std::env::var_os("TIDEGATE_FAULT_CHEAP_HASHES").is_some()
}

pub use injected::{answer_before_commit, commits_fail, disk_flush, disk_write};
pub(crate) use injected::{clock_offset_ms, stopped_clock};

mod injected {
    use std::fs::OpenOptions;
    use std::io::{self, Write as _};
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{LazyLock, OnceLock};
    use std::time::{Duration, Instant};

    use nix::sys::signal::{Signal, raise};
    use parking_lot::Mutex;

    /// The injected delay. It is long enough for several requests to complete.
    const SLOW_DELAY: Duration = Duration::from_millis(100);
    pub(crate) const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(5);

    /// The directory whose files switch faults on and off while the gateway runs.
    static SWITCHES: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::env::var_os("TIDEGATE_FAULT_SWITCHES").map(PathBuf::from));

    /// Marks the hold on this point as reached. Returns false if there is none.
    pub(crate) fn arrive_at_hold(name: &str) -> bool {
        let Some(directory) = &*SWITCHES else { return false };
        if let Ok(skips) = OpenOptions::new().write(true).open(directory.join(format!("skip-{name}")))
            && let Some(remaining) = skips.metadata().ok().and_then(|file| file.len().checked_sub(1))
        {
            let _ = skips.set_len(remaining);
            return false;
        }
        let hold = OpenOptions::new().write(true).open(directory.join(format!("hold-{name}")));
        hold.and_then(|mut file| file.write_all(b"reached")).is_ok()
    }

    pub(crate) fn count_pass(name: &str) {
        let Some(directory) = &*SWITCHES else { return };
        if let Ok(mut file) = OpenOptions::new().append(true).open(directory.join(format!("count-{name}"))) {
            let _ = file.write_all(b".");
        }
    }

    /// Whether the file `fail-commits` exists in the directory `TIDEGATE_FAULT_SWITCHES`.
    pub fn commits_fail() -> bool {
        super::ENABLED && SWITCHES.as_ref().is_some_and(|directory| directory.join("fail-commits").exists())
    }

    /// The content of the file `disk-fault` in the directory `TIDEGATE_FAULT_SWITCHES`.
    fn disk_fault() -> Option<String> {
        let directory = super::ENABLED.then(|| SWITCHES.as_ref()).flatten()?;
        std::fs::read_to_string(directory.join("disk-fault")).ok()
    }

    /// Fails while the disk fault is `read-only` or `full`.
    pub fn disk_write() -> io::Result<()> {
        match disk_fault().as_deref() {
            Some("read-only") => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
            Some("full") => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }

    /// Fails while the disk fault is `failing-flush`, and blocks while it is `hanging-flush`.
    pub fn disk_flush() -> io::Result<()> {
        loop {
            match disk_fault().as_deref() {
                Some("failing-flush") => return Err(nix::errno::Errno::EIO.into()),
                Some("hanging-flush") => std::thread::sleep(HOLD_POLL_INTERVAL),
                _ => return Ok(()),
            }
        }
    }

    pub(crate) fn fail_at(name: &str) {
        struct FaultSpec {
            point: String,
            remaining: AtomicU64,
            action: String,
        }
        static FAULT: LazyLock<Option<FaultSpec>> = LazyLock::new(|| {
            let fault = std::env::var("TIDEGATE_FAULT").ok()?;
            let (action, target) =
                fault.split_once("-at:").filter(|(action, _)| matches!(*action, "kill" | "panic" | "stop" | "slow"))?;
            let (point, count) = target.split_once(':').unwrap_or((target, "1"));
            let count = count.parse().expect("TIDEGATE_FAULT=kill-at:<name>:<n>");
            Some(FaultSpec { point: point.to_owned(), remaining: AtomicU64::new(count), action: action.to_owned() })
        });
        if let Some(FaultSpec { point, remaining, action }) = &*FAULT
            && point == name
            && (action == "slow" || remaining.fetch_sub(1, Ordering::Relaxed) == 1)
        {
            if action == "slow" {
                return std::thread::sleep(SLOW_DELAY);
            }
            assert!(action != "panic", "panic injected by TIDEGATE_FAULT");
            let _ = raise(if action == "stop" { Signal::SIGTERM } else { Signal::SIGKILL });
        }
    }

    /// With `TIDEGATE_FAULT=answer-before-commit`, replies to producers before their batch is committed. The gateway
    /// then loses messages when it is killed, which the crash test must detect. To make most kills fall between reply
    /// and commit, batches with messages are delayed for longer than a commit takes on a slow machine, and other
    /// batches are not delayed.
    pub async fn answer_before_commit<I>(
        batch: Vec<I>,
        has_messages: fn(&I) -> bool,
        reply: impl Fn(I) -> I,
    ) -> Vec<I> {
        if super::ENABLED
            && std::env::var("TIDEGATE_FAULT").is_ok_and(|fault| fault == "answer-before-commit")
            && batch.iter().any(has_messages)
        {
            let batch = batch.into_iter().map(reply).collect();
            tokio::time::sleep(SLOW_DELAY).await;
            batch
        } else {
            batch
        }
    }

    /// With `TIDEGATE_FAULT_STOPPED_CLOCK=FILE`, time passes only when the Unix milliseconds in that file grow. Returns
    /// the wall time and the monotonic time.
    pub(crate) fn stopped_clock() -> Option<(i64, i64)> {
        static FILE: LazyLock<Option<PathBuf>> =
            LazyLock::new(|| std::env::var_os("TIDEGATE_FAULT_STOPPED_CLOCK").map(PathBuf::from));
        static STARTED_MS: OnceLock<i64> = OnceLock::new();
        if !super::ENABLED {
            return None;
        }
        let wall_ms: i64 = std::fs::read_to_string(FILE.as_ref()?).ok()?.parse().ok()?;
        Some((wall_ms, wall_ms - STARTED_MS.get_or_init(|| wall_ms)))
    }

    /// With `TIDEGATE_FAULT_CLOCK=FILE`, the wall clock is offset by the milliseconds in that file, which is reread
    /// periodically.
    pub(crate) fn clock_offset_ms() -> i64 {
        const REREAD_INTERVAL: Duration = Duration::from_millis(50);
        static CACHED: Mutex<Option<(Instant, i64)>> = Mutex::new(None);
        if !super::ENABLED {
            return 0;
        }
        let Some(file) = std::env::var_os("TIDEGATE_FAULT_CLOCK") else { return 0 };
        let mut cached = CACHED.lock();
        if let Some((read_at, ms)) = *cached
            && read_at.elapsed() < REREAD_INTERVAL
        {
            return ms;
        }
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let ms = text.trim().parse().unwrap_or_default();
        *cached = Some((Instant::now(), ms));
        ms
    }
}
