//! Replays history: to standard output for `tidegate listen`, and to a consumer or an output.

mod delivery;
mod printing;
mod progress;

pub(super) use self::delivery::ReplayOptions;
pub(super) use self::printing::print_history;
