//! The SQLite VFS (sqlite.org/vfs.html) that puts a [`DiskOverlay`] between SQLite and a database's two files.
//!
//! It is the default VFS, so that no connection of this process can bypass the overlay. All other files, such as backups
//! and temporary files, are opened by the system's VFS and never pass through this code again.
//!
//! # Safety
//!
//! SQLite calls these functions with the arguments that its documentation promises: a file is one that `open` has set
//! up, it is not used by two threads at once or after `close`, and buffers have the stated length.

#![allow(unsafe_code, reason = "a VFS is a table of C functions")]

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicPtr, Ordering, fence};
use std::sync::{Arc, Once};
use std::{io, ptr, slice};

use rusqlite::ffi::{
    self, SQLITE_BUSY, SQLITE_CANTOPEN, SQLITE_FULL, SQLITE_IOERR_DELETE, SQLITE_IOERR_FSYNC, SQLITE_IOERR_READ,
    SQLITE_IOERR_SHORT_READ, SQLITE_IOERR_WRITE, SQLITE_NOTFOUND, SQLITE_OK, sqlite3_file, sqlite3_vfs,
};
use tidegate_base::process::fault_points;

use super::memory_file::MemoryFile;
use super::wal_index::HeldLocks;
use super::{DiskOverlay, FileKind};
use crate::PAGE_BYTES;

static SYSTEM_VFS: AtomicPtr<sqlite3_vfs> = AtomicPtr::new(ptr::null_mut());

/// Version 2 has no memory-mapped reads, which would bypass the overlay.
static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: Some(file_size),
    xLock: Some(lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: Some(map_index),
    xShmLock: Some(lock_index),
    xShmBarrier: Some(index_barrier),
    xShmUnmap: Some(unmap_index),
    xFetch: None,
    xUnfetch: None,
};

/// What this VFS keeps in the memory that SQLite provides for a file.
#[repr(C)]
struct VfsFile {
    base: sqlite3_file,
    handle: *mut FileHandle,
}

/// One connection's use of a file.
struct FileHandle {
    overlay: Arc<DiskOverlay>,
    kind: FileKind,
    /// The memory of the system VFS's file. It is empty if the database was opened in the degraded mode.
    system_file: Vec<u64>,
    index_locks: HeldLocks,
    uses_shared_index: bool,
    /// Set by each change through this handle. It is also set at first, because a killed process may not have flushed.
    needs_flush: bool,
}

/// Calls a method of the system VFS's file, or evaluates to `$otherwise` if there is no such file.
macro_rules! call_system {
    ($handle:expr, $method:ident($($argument:expr),*), $otherwise:expr) => {{
        let file: *mut sqlite3_file = $handle.system_file.as_mut_ptr().cast();
        // SAFETY: unless its memory is empty, the file is open. The arguments are those that SQLite has passed.
        unsafe {
            if !$handle.system_file.is_empty() && let Some(method) = (*(*file).pMethods).$method {
                method(file $(, $argument)*)
            } else {
                $otherwise
            }
        }
    }};
}

pub(super) fn register() {
    static REGISTERED: Once = Once::new();
    // SAFETY: SQLite always has a default VFS, which is static. Its other functions do not use their VFS argument.
    REGISTERED.call_once(|| unsafe {
        let system = ffi::sqlite3_vfs_find(ptr::null());
        SYSTEM_VFS.store(system, Ordering::Release);
        let vfs = sqlite3_vfs {
            szOsFile: (*system).szOsFile.max(size_of::<VfsFile>() as c_int),
            pNext: ptr::null_mut(),
            zName: c"tidegate".as_ptr(),
            xOpen: Some(open),
            xDelete: Some(delete),
            ..*system
        };
        ffi::sqlite3_vfs_register(Box::leak(Box::new(vfs)), 1);
    });
}

/// # Safety
/// `name` is null or a C string.
unsafe fn find_overlay(name: *const c_char) -> Option<(Arc<DiskOverlay>, FileKind)> {
    // SAFETY: the caller's promise.
    let name = (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) })?;
    DiskOverlay::find(Path::new(OsStr::from_bytes(name.to_bytes())))
}

/// # Safety
/// `file` is open, and the result does not outlive SQLite's call.
unsafe fn handle_of<'a>(file: *mut sqlite3_file) -> &'a mut FileHandle {
    // SAFETY: `open` has stored a valid pointer, and only one thread uses the file.
    unsafe { &mut *(*file.cast::<VfsFile>()).handle }
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    granted_flags: *mut c_int,
) -> c_int {
    let system = SYSTEM_VFS.load(Ordering::Acquire);
    // SAFETY: see the module's header. `file` has room for either kind of file.
    unsafe {
        let Some(open_system) = (*system).xOpen else { return SQLITE_CANTOPEN };
        let Some((overlay, kind)) = find_overlay(name) else {
            return open_system(system, name, file, flags, granted_flags);
        };
        // SQLite calls `close` after a failure, unless this is null.
        (*file).pMethods = ptr::null();
        let mut handle = Box::new(FileHandle {
            overlay,
            kind,
            system_file: Vec::new(),
            index_locks: HeldLocks::default(),
            uses_shared_index: false,
            needs_flush: true,
        });
        // The log has no locks, so a frozen one needs nothing of the system, and may no longer be writable.
        let is_in_memory = handle.overlay.is_opened_degraded || (kind == FileKind::Wal && handle.overlay.is_degraded());
        if !is_in_memory {
            handle.system_file = vec![0; ((*system).szOsFile as usize).div_ceil(size_of::<u64>())];
            let result = open_system(system, name, handle.system_file.as_mut_ptr().cast(), flags, granted_flags);
            if result != SQLITE_OK {
                return result;
            }
            if handle.overlay.file(kind).open_on_disk().is_err() {
                handle.close_system_file();
                return SQLITE_CANTOPEN;
            }
        } else if !granted_flags.is_null() {
            *granted_flags = flags;
        }
        let base = sqlite3_file { pMethods: &raw const METHODS };
        file.cast::<VfsFile>().write(VfsFile { base, handle: Box::into_raw(handle) });
    }
    SQLITE_OK
}

unsafe extern "C" fn delete(_: *mut sqlite3_vfs, name: *const c_char, flushes_directory: c_int) -> c_int {
    let system = SYSTEM_VFS.load(Ordering::Acquire);
    // SAFETY: see the module's header.
    unsafe {
        if let Some((overlay, kind)) = find_overlay(name) {
            let mut content = overlay.file(kind).content.lock();
            if overlay.is_degraded() {
                return SQLITE_IOERR_DELETE;
            }
            content.disk = None;
        }
        (*system).xDelete.map_or(SQLITE_IOERR_DELETE, |delete| delete(system, name, flushes_directory))
    }
}

impl FileHandle {
    fn close_system_file(&mut self) -> c_int {
        call_system!(self, xClose(), SQLITE_OK)
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: `open` has created the box, and SQLite closes a file once.
    unsafe { Box::from_raw((*file.cast::<VfsFile>()).handle) }.close_system_file()
}

unsafe extern "C" fn read(file: *mut sqlite3_file, buffer: *mut c_void, bytes: c_int, offset: i64) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    if !handle.overlay.is_degraded() {
        return call_system!(handle, xRead(buffer, bytes, offset), SQLITE_IOERR_READ);
    }
    // SAFETY: see the module's header. The buffer is initialized before the slice exists.
    let buffer = unsafe {
        buffer.cast::<u8>().write_bytes(0, bytes as usize);
        slice::from_raw_parts_mut(buffer.cast(), bytes as usize)
    };
    match MemoryFile::read(&handle.overlay.file(handle.kind).content, buffer, offset.cast_unsigned()) {
        Ok(true) => SQLITE_OK,
        Ok(false) => SQLITE_IOERR_SHORT_READ,
        Err(_) => SQLITE_IOERR_READ,
    }
}

unsafe extern "C" fn write(file: *mut sqlite3_file, data: *const c_void, bytes: c_int, offset: i64) -> c_int {
    // SAFETY: see the module's header.
    let (handle, slice) = unsafe { (handle_of(file), slice::from_raw_parts(data.cast::<u8>(), bytes as usize)) };
    handle.needs_flush = true;
    let start = offset.cast_unsigned();
    if !handle.overlay.admit_disk_write(handle.kind, start..start + slice.len() as u64) {
        return to_write_result(handle.overlay.modify(handle.kind, |content| content.write(slice, start)));
    }
    if let error @ Err(_) = fault_points::disk_write() {
        return to_write_result(error);
    }
    let result = call_system!(handle, xWrite(data, bytes, offset), SQLITE_IOERR_WRITE);
    // If the file was frozen meanwhile, the copy in memory may lack this write.
    if handle.overlay.is_degraded() { SQLITE_IOERR_WRITE } else { result }
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, len: i64) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    handle.needs_flush = true;
    let overlay = handle.overlay.clone();
    // Freezing notes the file's length, so it has to wait.
    let content = overlay.file(handle.kind).content.lock();
    if !overlay.is_degraded() {
        return call_system!(handle, xTruncate(len), SQLITE_IOERR_WRITE);
    }
    drop(content);
    to_write_result(overlay.modify(handle.kind, |content| {
        content.truncate(len.cast_unsigned());
        Ok(())
    }))
}

fn to_write_result(result: io::Result<()>) -> c_int {
    match result.map_err(|error| error.kind()) {
        Ok(()) => SQLITE_OK,
        Err(io::ErrorKind::StorageFull) => SQLITE_FULL,
        Err(_) => SQLITE_IOERR_WRITE,
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, _flags: c_int) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    let is_needed = handle.needs_flush || handle.overlay.must_flush_for_others(handle.kind);
    if is_needed && handle.overlay.flush(handle.kind).is_err() {
        return SQLITE_IOERR_FSYNC;
    }
    handle.needs_flush = false;
    SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut sqlite3_file, len: *mut i64) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    if !handle.overlay.is_degraded() {
        return call_system!(handle, xFileSize(len), SQLITE_IOERR_READ);
    }
    // SAFETY: see the module's header.
    unsafe { len.write(handle.overlay.file(handle.kind).content.lock().len.cast_signed()) };
    SQLITE_OK
}

unsafe extern "C" fn lock(file: *mut sqlite3_file, level: c_int) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    // With a write-ahead log, only a closing connection asks for more, in order to delete the log.
    if level > ffi::SQLITE_LOCK_SHARED && handle.overlay.is_degraded() {
        return SQLITE_BUSY;
    }
    call_system!(handle, xLock(level), SQLITE_OK)
}

unsafe extern "C" fn unlock(file: *mut sqlite3_file, level: c_int) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    call_system!(handle, xUnlock(level), SQLITE_OK)
}

unsafe extern "C" fn check_reserved_lock(file: *mut sqlite3_file, is_locked: *mut c_int) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    call_system!(handle, xCheckReservedLock(is_locked), {
        is_locked.write(0);
        SQLITE_OK
    })
}

unsafe extern "C" fn file_control(file: *mut sqlite3_file, operation: c_int, argument: *mut c_void) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    // The system could grow the file.
    if operation == ffi::SQLITE_FCNTL_SIZE_HINT && handle.overlay.is_degraded() {
        return SQLITE_OK;
    }
    call_system!(handle, xFileControl(operation, argument), SQLITE_NOTFOUND)
}

unsafe extern "C" fn sector_size(file: *mut sqlite3_file) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    call_system!(handle, xSectorSize(), PAGE_BYTES as c_int)
}

unsafe extern "C" fn device_characteristics(file: *mut sqlite3_file) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    call_system!(handle, xDeviceCharacteristics(), 0)
}

unsafe extern "C" fn map_index(
    file: *mut sqlite3_file,
    region: c_int,
    bytes: c_int,
    may_create: c_int,
    address: *mut *mut c_void,
) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    let overlay = &handle.overlay;
    if !overlay.is_opened_degraded {
        if !std::mem::replace(&mut handle.uses_shared_index, true) {
            overlay.shared_index.add_connection();
        }
        let is_degraded = overlay.is_degraded();
        let may_grow_file = if is_degraded { 0 } else { may_create };
        let result = call_system!(handle, xShmMap(region, bytes, may_grow_file, address), ffi::SQLITE_IOERR_SHMMAP);
        if result != SQLITE_OK {
            return result;
        }
        // SAFETY: the system's VFS has set it.
        let mapped = unsafe { address.read() };
        if !mapped.is_null() {
            overlay.shared_index.protect(mapped as usize, bytes as usize, region as usize * bytes as usize);
        }
        if !mapped.is_null() || !is_degraded {
            return SQLITE_OK;
        }
    }
    // SAFETY: see the module's header. The handle keeps the region alive.
    unsafe { address.write(overlay.memory_index.region(region as usize, bytes as usize, may_create != 0).cast()) };
    SQLITE_OK
}

unsafe extern "C" fn lock_index(file: *mut sqlite3_file, first: c_int, count: c_int, flags: c_int) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    if !handle.overlay.is_opened_degraded {
        handle.overlay.degrade_if_index_is_detached();
        return call_system!(handle, xShmLock(first, count, flags), ffi::SQLITE_IOERR_SHMLOCK);
    }
    let index = &handle.overlay.memory_index;
    let mask = (((1u32 << count) - 1) << first) as u8;
    if flags & ffi::SQLITE_SHM_UNLOCK != 0 {
        index.unlock(&mut handle.index_locks, mask);
        return SQLITE_OK;
    }
    let is_exclusive = flags & ffi::SQLITE_SHM_EXCLUSIVE != 0;
    if index.try_lock(&mut handle.index_locks, mask, is_exclusive) { SQLITE_OK } else { SQLITE_BUSY }
}

unsafe extern "C" fn index_barrier(_: *mut sqlite3_file) {
    fence(Ordering::SeqCst);
}

unsafe extern "C" fn unmap_index(file: *mut sqlite3_file, deletes_file: c_int) -> c_int {
    // SAFETY: see the module's header.
    let handle = unsafe { handle_of(file) };
    let overlay = handle.overlay.clone();
    overlay.memory_index.unlock(&mut handle.index_locks, u8::MAX);
    let uses_shared_index = std::mem::take(&mut handle.uses_shared_index);
    let mut unmap = || call_system!(handle, xShmUnmap(deletes_file), SQLITE_OK);
    if uses_shared_index { overlay.shared_index.remove_connection(unmap) } else { unmap() }
}
