//! Starts further tests while CPUs are idle.
//!
//! Many tests mostly wait for a timer in the gateway, so one test per CPU leaves the CPUs partly idle. A higher fixed
//! number would slow the tests that compute, until they time out on a slow machine. `.cargo/config.toml` therefore
//! gives the test runner spare threads, and each test waits here before it starts its first process.
//!
//! With `TEST_TIMES=FILE`, each test appends its duration in seconds and its name to that file.

use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use parking_lot::FairMutex;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// A CPU must be idle in this many of the last 16 samples. They need not be consecutive, because most idle time comes
/// in short gaps, such as polling intervals.
const IDLE_SAMPLES: u32 = 3;

static RUNNING_TESTS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Each test has its own thread, so the permit is dropped when the test ends.
    static PERMIT: TestPermit = TestPermit::acquire();
}

/// Blocks until the calling test may run. Later calls by the same test return at once.
pub(crate) fn wait_for_cpu() {
    // The runner names a thread after its test. Any other thread belongs to a test that is already running.
    if thread::current().name().is_some_and(|name| name.contains("::")) {
        PERMIT.with(|_| ());
    }
}

struct TestPermit {
    test: String,
    started: Instant,
}

impl TestPermit {
    fn acquire() -> Self {
        static QUEUE: FairMutex<()> = FairMutex::new(());
        let _first_in_queue = QUEUE.lock();
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        // One bit per sample.
        let mut idle_samples = 0_u16;
        while RUNNING_TESTS.load(Ordering::Relaxed) >= cpus && idle_samples.count_ones() < IDLE_SAMPLES {
            thread::sleep(SAMPLE_INTERVAL);
            let has_idle_cpu = other_busy_threads().is_some_and(|threads| threads < cpus);
            idle_samples = (idle_samples << 1) | u16::from(has_idle_cpu);
        }
        RUNNING_TESTS.fetch_add(1, Ordering::Relaxed);
        Self { test: thread::current().name().unwrap_or_default().to_owned(), started: Instant::now() }
    }
}

impl Drop for TestPermit {
    fn drop(&mut self) {
        RUNNING_TESTS.fetch_sub(1, Ordering::Relaxed);
        // The test runner's own times would include the wait for the permit.
        if let Some(path) = std::env::var_os("TEST_TIMES") {
            let line = format!("{:.1} {}\n", self.started.elapsed().as_secs_f64(), self.test);
            let file = fs::OpenOptions::new().append(true).create(true).open(path);
            // A panic in the destructor of a thread-local value would abort all tests.
            let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
        }
    }
}

/// The threads of all processes that are runnable or wait for the disk, apart from the caller. `None` except on Linux.
///
/// A stalled disk also leaves the CPUs idle, but more tests would only make the running ones slower.
fn other_busy_threads() -> Option<usize> {
    let statistics = fs::read_to_string("/proc/stat").ok()?;
    let count = |name: &str| statistics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<usize>().ok());
    (count("procs_running")? + count("procs_blocked")?).checked_sub(1)
}
