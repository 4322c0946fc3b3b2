//! Lookup tables: files that a user uploads as CSV or JSON, and in which plugins look up rows by key.
//!
//! The database has each file as it was uploaded, so that an export returns it unchanged. All tables are read into
//! memory at startup, because a plugin's thread must not wait for the disk with every message. An upload is read and
//! committed before it replaces the table in memory, so a broken one changes nothing.
//!
//! Because each start reads the files again, a change in how cells are read would change stored tables. Those from
//! version 0.5 are therefore marked with [`TableOptions::is_legacy`], and keep that version's rules.

mod directory;
mod kept;
mod limits;
mod options;
mod reader;
mod registry;
mod route_use;
mod table;
#[cfg(test)]
mod tests;

pub use self::directory::{LoadedTables, LocalTables, StoredTable};
pub use self::limits::{TableLimits, check_name};
pub use self::options::TableOptions;
pub use self::registry::{PreparedTables, TableEdit, TableError, TableRegistry, TableUpload};
pub use self::route_use::may_read_table;
pub use self::table::{LookupTable, TableFormat};
