//! What a commit of measurements updates besides their rows.

pub(crate) mod index;
pub(crate) mod series;
pub(crate) mod value_feed;
pub(crate) mod watch;
