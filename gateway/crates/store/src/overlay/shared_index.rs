//! Keeps the process alive when the disk refuses a write to `tidegate.db-shm`, the index of the write-ahead log.
//!
//! SQLite maps that file into memory, and other processes such as `tidegate backup` share it, so it cannot live in our
//! memory alone. A file system that copies on write, such as btrfs, needs new space whenever a flushed page changes
//! again. If it has none, the kernel can only report that with SIGBUS.
//!
//! The signal handler therefore maps the same part of the file privately at the same address. The content stays, and
//! the interrupted write is repeated in memory. The index is now *detached*, and the VFS enters the degraded mode before
//! it takes or releases another lock. So the files no longer change under a process that cannot see our index.

#![allow(unsafe_code, reason = "a signal handler that replaces a mapping")]

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::fd::{AsRawFd as _, RawFd};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use parking_lot::Mutex;

/// Several threads can fault before the mapping is replaced. More faults mean that the file cannot be read either.
const MAX_FAULTS: u32 = 1_000;
/// The handler must not wait for ever, because an unrelated SIGBUS can interrupt the thread that holds the lock.
const MAX_LOCK_ATTEMPTS: u32 = 1_000_000;

/// The mappings of all open databases. No thread touches a mapping while it holds this lock.
static MAPPINGS: Mutex<Vec<Mapping>> = Mutex::new(Vec::new());
static PREVIOUS_ACTION: OnceLock<Option<SigAction>> = OnceLock::new();

/// Whole pages of an index file in memory.
struct Mapping {
    address: usize,
    bytes: usize,
    file: RawFd,
    offset: usize,
    faults: u32,
    is_detached: Arc<AtomicBool>,
}

/// The index file of one database.
pub(super) struct SharedWalIndex {
    path: PathBuf,
    is_detached: Arc<AtomicBool>,
    users: Mutex<IndexUsers>,
}

#[derive(Default)]
struct IndexUsers {
    /// SQLite keeps one mapping for all connections of a process, until the last of them unmaps it.
    connections: usize,
    /// It stays open for as long, because closing any descriptor of a file releases SQLite's locks on it.
    file: Option<File>,
}

impl SharedWalIndex {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, is_detached: Arc::default(), users: Mutex::default() }
    }

    /// Whether the disk has refused a write to the index.
    pub(super) fn is_detached(&self) -> bool {
        self.is_detached.load(Ordering::Acquire)
    }

    /// Call this before a connection first maps the index.
    pub(super) fn add_connection(&self) {
        self.users.lock().connections += 1;
    }

    /// Handles the faults in the `bytes` at `offset` of the file, which SQLite has mapped at `address`.
    pub(super) fn protect(&self, address: usize, bytes: usize, offset: usize) {
        PREVIOUS_ACTION.get_or_init(install_handler);
        let mut users = self.users.lock();
        if users.file.is_none() {
            users.file = File::open(&self.path).ok();
        }
        let Some(file) = &users.file else { return };
        // SAFETY: `sysconf` has no preconditions.
        let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        // SQLite maps several regions together if a page is larger than one.
        let offset_in_page = offset % page_bytes;
        let mapping = Mapping {
            address: address - offset_in_page,
            bytes: bytes.max(page_bytes),
            file: file.as_raw_fd(),
            offset: offset - offset_in_page,
            faults: 0,
            is_detached: self.is_detached.clone(),
        };
        let mut mappings = MAPPINGS.lock();
        if mappings.iter().all(|known| known.address != mapping.address) {
            mappings.push(mapping);
        }
    }

    /// Runs `unmap`, which ends a connection's use of the index.
    pub(super) fn remove_connection(&self, unmap: impl FnOnce() -> c_int) -> c_int {
        let mut users = self.users.lock();
        users.connections -= 1;
        if users.connections > 0 {
            return unmap();
        }
        MAPPINGS.lock().retain(|mapping| !Arc::ptr_eq(&mapping.is_detached, &self.is_detached));
        let result = unmap();
        users.file = None;
        result
    }
}

/// Returns the previous action.
fn install_handler() -> Option<SigAction> {
    let action = SigAction::new(SigHandler::SigAction(handle_bus_error), SaFlags::SA_ONSTACK, SigSet::empty());
    // SAFETY: the handler neither allocates nor blocks.
    unsafe { sigaction(Signal::SIGBUS, &action) }.ok()
}

extern "C" fn handle_bus_error(_: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes valid information to a handler of this type.
    if detach(unsafe { (*info).si_addr() }.addr()) {
        return;
    }
    // The instruction faults again, and then ends the process as it would without this handler.
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    let previous = PREVIOUS_ACTION.get().and_then(Option::as_ref);
    // SAFETY: the action has been installed before, or is the default.
    let _ = unsafe { sigaction(Signal::SIGBUS, previous.unwrap_or(&default)) };
}

/// Makes the mapping with this address private. Returns whether the access should be repeated.
fn detach(address: usize) -> bool {
    let try_lock = |_| {
        std::thread::yield_now();
        MAPPINGS.try_lock()
    };
    let Some(mut mappings) = (0..MAX_LOCK_ATTEMPTS).find_map(try_lock) else { return false };
    let has_address = |mapping: &&mut Mapping| (mapping.address..mapping.address + mapping.bytes).contains(&address);
    let Some(mapping) = mappings.iter_mut().find(has_address) else { return false };
    mapping.faults += 1;
    if mapping.faults > 1 {
        // Mapping it again would discard the writes since the first fault.
        return mapping.faults <= MAX_FAULTS;
    }
    mapping.is_detached.store(true, Ordering::Release);
    // SAFETY: the range belongs to SQLite's mapping of the same bytes, which exists for as long as it is listed.
    let mapped = unsafe {
        libc::mmap(
            mapping.address as *mut c_void,
            mapping.bytes,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_FIXED,
            mapping.file,
            mapping.offset as libc::off_t,
        )
    };
    mapped != libc::MAP_FAILED
}

#[cfg(all(test, target_os = "linux"))]
impl SharedWalIndex {
    /// Sends this thread the signal of a refused write to the index. A real one needs a file system that root mounts.
    pub(super) fn simulate_refused_write(&self) {
        #[repr(C)]
        struct FaultInfo {
            signal: c_int,
            errno: c_int,
            code: c_int,
            address: usize,
            padding: [u8; size_of::<libc::siginfo_t>()],
        }
        let is_own = |mapping: &&Mapping| Arc::ptr_eq(&mapping.is_detached, &self.is_detached);
        let address = MAPPINGS.lock().iter().find(is_own).expect("the index is mapped").address + 100;
        let info = FaultInfo { signal: libc::SIGBUS, errno: 0, code: libc::BUS_ADRERR, address, padding: [0; _] };
        // SAFETY: `info` begins like the `siginfo_t` of a fault, and is at least as large.
        let result = unsafe {
            libc::syscall(libc::SYS_rt_tgsigqueueinfo, libc::getpid(), libc::gettid(), libc::SIGBUS, &raw const info)
        };
        assert_eq!(result, 0);
    }
}
