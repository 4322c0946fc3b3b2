//! Coalesces the WAL writes of a commit. SQLite otherwise issues two writes per page: one for the frame header and one
//! for the page.
//!
//! The file receives the same bytes in the same order. Only non-commit frames are buffered, and only until SQLite
//! reads, syncs or writes elsewhere in the file. The commit frame is written last, and before SQLite's write call
//! returns.
#![allow(unsafe_code, reason = "SQLite's file interface is a table of C function pointers")]

use std::ffi::{c_int, c_void};
use std::{ptr, slice};

use rusqlite::Connection;
use rusqlite::ffi::{
    SQLITE_FCNTL_JOURNAL_POINTER, SQLITE_IOERR, SQLITE_OK, sqlite3_file, sqlite3_file_control, sqlite3_io_methods,
};

use super::PAGE_BYTES;
use super::wal_format::{FRAME_BYTES, FRAME_HEADER_BYTES, committed_pages};

/// The buffer is flushed at this size. SQLite's file methods accept less than 128 KiB per write.
const FLUSH_THRESHOLD_BYTES: usize = 60 << 10;

/// Commits the open transaction of a database in WAL mode. Returns the number of pages in the WAL afterwards, or 0 if
/// nothing was written.
pub(super) fn commit(connection: &Connection) -> rusqlite::Result<u64> {
    let mut commit = connection.prepare_cached("COMMIT")?;
    let mut file: *mut sqlite3_file = ptr::null_mut();
    // SAFETY: the handle is open, and this request stores one pointer.
    unsafe {
        sqlite3_file_control(connection.handle(), ptr::null(), SQLITE_FCNTL_JOURNAL_POINTER, (&raw mut file).cast());
    }
    // SAFETY: a connection keeps its WAL file open until it is closed, and nothing else uses it during a transaction.
    let Some(original) = (unsafe { file.as_ref().and_then(|file| file.pMethods.as_ref()) }) else {
        return commit.execute([]).map(|_| 0);
    };
    let methods = sqlite3_io_methods { xWrite: Some(write), xRead: Some(read), xSync: Some(sync), ..*original };
    let buffer = Vec::with_capacity(FLUSH_THRESHOLD_BYTES + 2 * FRAME_BYTES as usize);
    let mut wal = CoalescingWal { methods, original, buffer, offset: 0, end: 0, has_commit_frame: false };
    // SAFETY: as above; the original methods are restored before `wal` is dropped.
    unsafe { (*file).pMethods = (&raw mut wal).cast() };
    let committed = commit.execute([]);
    // SAFETY: as above.
    unsafe { (*file).pMethods = original };
    // Frames still buffered after an error are uncommitted and can be discarded.
    committed?;
    assert!(wal.buffer.is_empty(), "invariant: the commit frame is written last");
    Ok(wal.end.cast_unsigned() / FRAME_BYTES)
}

/// Replaces the WAL file's I/O methods during a commit.
#[repr(C)]
struct CoalescingWal<'a> {
    /// Must be the first field, so that the file's method pointer can be cast back to this struct.
    methods: sqlite3_io_methods,
    original: &'a sqlite3_io_methods,
    /// Bytes not yet written, and their file offset.
    buffer: Vec<u8>,
    offset: i64,
    /// The highest file offset written so far.
    end: i64,
    /// Nothing is buffered from the commit frame on: SQLite splits its padding anywhere, so a fragment can look like a
    /// header.
    has_commit_frame: bool,
}

impl CoalescingWal<'_> {
    /// # Safety
    /// `file` must be the WAL file of a running [`commit`], which calls one method at a time.
    unsafe fn from_file<'a>(file: *mut sqlite3_file) -> &'a mut Self {
        // SAFETY: `commit` has stored a pointer to a `CoalescingWal` there, and does not access it in the meantime.
        unsafe { &mut *(*file).pMethods.cast::<Self>().cast_mut() }
    }

    /// Whether `bytes` is the header of a non-commit frame, or the page that follows one.
    fn can_buffer(&mut self, bytes: &[u8]) -> bool {
        const PAGE: usize = PAGE_BYTES as usize;
        match (self.buffer.len() % FRAME_BYTES as usize, bytes.len()) {
            _ if self.has_commit_frame => false,
            (0, FRAME_HEADER_BYTES) => {
                self.has_commit_frame = committed_pages(bytes).is_some();
                !self.has_commit_frame
            }
            (FRAME_HEADER_BYTES, PAGE) => self.buffer.len() < FLUSH_THRESHOLD_BYTES,
            _ => false,
        }
    }

    /// Writes the buffer to the file.
    ///
    /// # Safety
    /// `file` must be the file that `self` is installed on.
    unsafe fn flush(&mut self, file: *mut sqlite3_file) -> c_int {
        if self.buffer.is_empty() {
            return SQLITE_OK;
        }
        let (bytes, length) = (self.buffer.as_ptr().cast(), self.buffer.len() as c_int);
        // SAFETY: calls the file's original method with a valid buffer.
        let written =
            self.original.xWrite.map_or(SQLITE_IOERR, |write| unsafe { write(file, bytes, length, self.offset) });
        self.end = self.end.max(self.offset + i64::from(length));
        self.buffer.clear();
        written
    }
}

unsafe extern "C" fn write(file: *mut sqlite3_file, bytes: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite calls this only on the file that it is installed on, and `bytes` is valid for `length` bytes.
    unsafe {
        let (wal, bytes) = (CoalescingWal::from_file(file), slice::from_raw_parts(bytes.cast::<u8>(), length as usize));
        if wal.buffer.is_empty() || offset != wal.offset + wal.buffer.len() as i64 {
            match wal.flush(file) {
                SQLITE_OK => wal.offset = offset,
                error => return error,
            }
        }
        let can_buffer = wal.can_buffer(bytes);
        wal.buffer.extend_from_slice(bytes);
        if can_buffer { SQLITE_OK } else { wal.flush(file) }
    }
}

unsafe extern "C" fn read(file: *mut sqlite3_file, bytes: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite calls this only on the file that it is installed on. The other arguments are forwarded unchanged.
    unsafe {
        let wal = CoalescingWal::from_file(file);
        match wal.flush(file) {
            SQLITE_OK => wal.original.xRead.map_or(SQLITE_IOERR, |read| read(file, bytes, length, offset)),
            error => error,
        }
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: as for `read`.
    unsafe {
        let wal = CoalescingWal::from_file(file);
        match wal.flush(file) {
            SQLITE_OK => wal.original.xSync.map_or(SQLITE_IOERR, |sync| sync(file, flags)),
            error => error,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::path::Path;

    use super::*;
    use crate::store::checkpoint::WalStatus;
    use crate::store::{padded_uri, wal_path};

    fn rows(connection: &Connection) -> Vec<(i64, Vec<u8>)> {
        let mut all = connection.prepare("SELECT id, body FROM t").unwrap();
        all.query_map([], |row| row.try_into()).unwrap().map(Result::unwrap).collect()
    }

    /// The rows that would survive if the process were killed now. SQLite only replays frames with valid checksums.
    fn recovered(file: &Path) -> Vec<(i64, Vec<u8>)> {
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path().join("copy");
        std::fs::copy(file, &copy).unwrap();
        std::fs::copy(wal_path(file), wal_path(&copy)).unwrap();
        rows(&Connection::open(copy).unwrap())
    }

    // The pages are mostly zeros, so the end of one looks like the header of a non-commit frame.
    #[test]
    fn padding_is_written_wherever_it_is_split() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("db");
        let writer = Connection::open(padded_uri(&file)).unwrap();
        let setup = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA wal_autocheckpoint = 0;
                      CREATE TABLE t(id INTEGER PRIMARY KEY, body); INSERT INTO t VALUES (1, '')";
        writer.execute_batch(setup).unwrap();
        // Frames start at 512 different offsets within a sector.
        for number in 0..600 {
            writer.execute_batch("BEGIN IMMEDIATE").unwrap();
            writer.execute("UPDATE t SET body = unhex(printf('%04x%0100d', ?, 0))", [number]).unwrap();
            let pages = commit(&writer).unwrap();
            assert_eq!(std::fs::metadata(wal_path(&file)).unwrap().len(), 32 + pages * FRAME_BYTES);
        }
        assert!(recovered(&file) == rows(&writer));
    }

    // With a small cache, SQLite spills pages before the commit, then overwrites their frames and fixes the checksums.
    #[test]
    fn wal_is_complete_after_each_commit() {
        for (synchronous, cache_pages) in [("FULL", 2000), ("FULL", 10), ("NORMAL", 2000), ("NORMAL", 10)] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("db");
            let writer = Connection::open(padded_uri(&file)).unwrap();
            let setup = format!(
                "PRAGMA journal_mode = WAL; PRAGMA synchronous = {synchronous}; PRAGMA cache_size = {cache_pages};
                 PRAGMA wal_autocheckpoint = 300; CREATE TABLE t(id INTEGER PRIMARY KEY, body)"
            );
            writer.execute_batch(&setup).unwrap();
            let reader = Connection::open(&file).unwrap();
            for count in [0, 1, 2, 13, 14, 15, 16, 17, 31, 33, 150, 1, 40] {
                writer.execute_batch("BEGIN IMMEDIATE").unwrap();
                for _ in 0..count {
                    writer.execute("INSERT INTO t(body) VALUES (randomblob(3000))", []).unwrap();
                }
                let update = "UPDATE t SET body = randomblob(3000) WHERE id > (SELECT max(id) FROM t) - ?";
                writer.execute(update, [count]).unwrap();
                let expected = rows(&writer);
                let pages = commit(&writer).unwrap();
                let case = format!("{count} rows, {synchronous}, {cache_pages} pages");
                assert_eq!(pages, if count == 0 { 0 } else { WalStatus::query(&reader).unwrap().pages }, "{case}");
                assert!(rows(&reader) == expected, "read: {case}");
                assert!(recovered(&file) == expected, "recovered: {case}");
            }
        }
    }
}
