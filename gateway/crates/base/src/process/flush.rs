//! Runs flushes on a second thread, because a thread that waits for a dead disk cannot be interrupted.
//!
//! Each flush thus costs two thread switches, which lower the commit rate on a fast disk. Polling for the flush's result
//! helps only with one message in flight, so the caller blocks.

use std::cell::Cell;
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::fault_points;

/// An SD card can stall for several seconds while it collects garbage. Rules wait meanwhile, so this cannot be long.
const BASE_TIMEOUT: Duration = Duration::from_secs(15);
/// A large flush gets the time that it takes at this speed, which is a fourth of that of the slowest cards.
const MIN_BYTES_PER_SECOND: u64 = 512 << 10;

type Flush = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// A thread that ends when this is dropped.
struct Flusher {
    flushes: SyncSender<Flush>,
    results: Receiver<io::Result<()>>,
}

/// The results of the flushes that have timed out, until they end.
static STUCK: Mutex<Vec<Receiver<io::Result<()>>>> = Mutex::new(Vec::new());

thread_local! {
    static FLUSHER: Cell<Option<Flusher>> = const { Cell::new(None) };
}

/// Runs `flush`, which has `bytes` to write. Fails with [`io::ErrorKind::TimedOut`] if it takes too long, and then leaves
/// it running. Until it ends, all further flushes fail at once, so use this only for the disk of the data directory.
pub fn run_with_flush_timeout(bytes: u64, flush: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    if has_stuck_flush() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let Some(flusher) = FLUSHER.take().or_else(|| Flusher::spawn().ok()) else {
        // A process that has run out of threads can still flush.
        return flush();
    };
    flusher.flushes.send(Box::new(flush)).map_err(|_| io::Error::other("the flush thread has ended"))?;
    let timeout = BASE_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
    let Ok(result) = flusher.results.recv_timeout(timeout) else {
        STUCK.lock().push(flusher.results);
        return Err(io::ErrorKind::TimedOut.into());
    };
    FLUSHER.set(Some(flusher));
    result
}

fn has_stuck_flush() -> bool {
    let mut stuck = STUCK.lock();
    stuck.retain(|results| matches!(results.try_recv(), Err(TryRecvError::Empty)));
    !stuck.is_empty()
}

impl Flusher {
    fn spawn() -> io::Result<Self> {
        let (flushes, queue) = sync_channel::<Flush>(1);
        let (result_sender, results) = sync_channel(1);
        thread::Builder::new().name("tidegate-flush".into()).spawn(move || {
            for flush in queue {
                // The caller may have given up.
                let _ = result_sender.send(fault_points::disk_flush().and_then(|()| flush()));
            }
        })?;
        Ok(Self { flushes, results })
    }
}
