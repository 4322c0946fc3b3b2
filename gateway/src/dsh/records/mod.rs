//! The HTTP API through which local services write and read stream records.

mod bulk;
mod keys;
mod latest_page;
mod new_record;
mod rendering;
pub(crate) mod requests;
mod selection;
