//! What an input's driver shares with commands and the API. The task that runs it is in `sources/connect/`.

pub(super) mod clock;
pub(super) mod commands;
mod frames;
pub(super) mod host;
pub(super) mod identity;
pub(super) mod limits;
pub(super) mod link;
pub(super) mod memory;
mod queries;
