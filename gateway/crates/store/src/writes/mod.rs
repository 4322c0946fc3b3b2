//! The write connection and its transactions.

pub mod audit_rows;
pub(crate) mod bulk_insert;
pub(crate) mod transaction;
pub(crate) mod write_connection;
