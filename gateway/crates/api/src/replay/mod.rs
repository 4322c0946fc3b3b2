//! The routes that replay history: into a response, and to a consumer or an output.

pub mod deliveries;
mod period;
pub mod stream;
