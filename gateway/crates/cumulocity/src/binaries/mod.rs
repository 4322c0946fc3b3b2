//! Files in the inventory (`/inventory/binaries`) and attachments of events (`/event/events/{id}/binaries`).
//!
//! ```text
//! request ─▶ upload.rs (multipart.rs) ─▶ core's BlobStore, chunk by chunk ─▶ commit that attaches the blob
//! ```

mod download;
pub(crate) mod event_handlers;
mod header_parameters;
pub(crate) mod inventory_handlers;
mod multipart;
mod upload;
