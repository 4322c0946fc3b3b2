//! HTTP listeners, and the code that the handlers of all protocol families share. Each family has its own handlers and
//! error format.

pub mod accept;
pub mod body_room;
pub mod caller;
pub(crate) mod cors;
pub(crate) mod keep_alive;
pub mod listener;
mod meant_method;
mod paths;
pub mod problem;
pub mod refused_logins;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod routes;
pub mod shared_state;
pub mod shortcuts;
pub(crate) mod socket;
pub mod unread_answers;
pub(crate) mod upgrade;
