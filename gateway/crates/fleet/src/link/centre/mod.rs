//! The central end of the link. A request touches only the state of its own site.

mod comparison;
mod data;
mod delivered;
mod handler;
mod held_polls;
mod items;
mod polls;
mod profiles;
mod repeats;
mod state;

pub(crate) use self::handler::handle_request;
pub(crate) use self::state::Centre;
