//! The handlers of `/tidegate/v1`, by subject.

pub(crate) mod ca_certificate;
pub mod dead_letters;
pub mod destinations;
pub mod devices;
pub mod held_messages;
pub mod history_query;
pub mod import;
pub mod inputs;
pub(crate) mod link;
pub mod live;
pub(crate) mod login;
pub mod mqtt;
pub mod outputs;
pub mod overview;
pub mod plugins;
pub mod replay;
pub mod rules;
pub mod sessions;
pub mod sites;
pub mod storage;
pub(crate) mod subscriptions;
pub(crate) mod support;
pub mod tables;
pub mod tenants;
pub mod topics;
pub(crate) mod webhooks;
