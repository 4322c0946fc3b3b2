//! The device registry: managed objects, their hierarchy, their external ids and their availability.

pub mod address;
pub mod attributes;
pub mod availability;
pub mod binding;
pub mod connections;
pub mod creation;
pub mod deferred_data;
pub mod deletion;
pub mod descriptions;
pub mod external_id;
pub mod external_id_index;
pub mod hidden;
pub mod hierarchy;
mod kept_addresses;
pub mod links;
pub mod listing;
pub mod managed_object;
pub mod object_shares;
pub mod pinned_charts;
pub mod pins;
pub mod relation;
pub mod settings;
pub mod site_prefixes;
pub mod sort_key;
pub mod status;
pub mod storage;
pub mod update;
