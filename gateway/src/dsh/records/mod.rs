//! What services on the box do with the records of streams, over HTTP.

mod bulk;
mod keys;
mod latest_page;
mod new_record;
mod rendering;
pub(crate) mod requests;
mod selection;
