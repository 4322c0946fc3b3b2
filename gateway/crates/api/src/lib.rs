//! The API for devices, inputs, rules, outputs, plugins and users, by subject. Each file declares its own routes, and the
//! types that the command line shares.

mod ca_certificate;
pub mod dead_letters;
pub mod destinations;
pub mod devices;
mod feature;
pub mod held_messages;
pub mod history_query;
pub mod import;
pub mod inputs;
pub mod live;
mod login;
mod login_sessions;
pub mod manual_changes;
pub mod mqtt;
pub mod outputs;
mod overview;
pub mod plugins;
pub mod replay;
pub mod rules;
pub mod sessions;
mod state;
pub mod storage;
pub mod support;
pub mod tables;
pub mod tenants;
pub mod topics;
pub mod users;
mod webhooks;

pub use self::feature::ApiFeature;
