//! `/query`: runs [`tidegate_influxql`] over the history.
//!
//! - `handler.rs`, `request.rs`, `response.rs`: HTTP, and the thread of a query.
//! - `waiting.rs`: limits the queries that wait for a thread.
//! - `storage.rs`: what one user sees.
//! - `scan/`: reads a series from rows and chunks.
//! - `own/`: the gateway's own values as series.
//!
//! A query takes a short snapshot for each block (`reader.rs`), and holds none while it computes or waits for its
//! client. So it sees each point once, but may or may not see those that are written while it runs.

pub(crate) mod handler;
mod own;
mod reader;
mod request;
mod response;
mod scan;
pub(crate) mod shared;
mod storage;
mod waiting;
