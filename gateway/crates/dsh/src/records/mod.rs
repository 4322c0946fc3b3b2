//! The HTTP API through which local services write and read stream records.

mod bulk;
pub(crate) mod handlers;
mod key_validation;
mod latest_page;
mod new_record;
mod query_parameters;
mod rendering;
