//! The MQTT server, the broker and its bridges.

pub(crate) mod bridges;
pub(crate) mod broker;
mod broker_admin;
mod rejections;
mod server;
