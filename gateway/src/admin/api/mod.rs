//! The handlers of `/tidegate/v1`, by subject.

pub(crate) mod destinations;
pub(crate) mod devices;
pub(crate) mod held_messages;
pub(crate) mod history_query;
pub(crate) mod import;
pub(crate) mod inputs;
pub(crate) mod live;
pub(crate) mod login;
pub(crate) mod mqtt;
pub(crate) mod outputs;
pub(crate) mod overview;
pub mod plugins;
pub(crate) mod rules;
pub(crate) mod storage;
pub(crate) mod support;
pub(crate) mod tenants;
pub(crate) mod topics;
pub(crate) mod webhooks;
