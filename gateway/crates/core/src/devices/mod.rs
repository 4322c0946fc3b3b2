//! The device registry: managed objects, their hierarchy, their external ids and their availability.

pub mod address;
pub mod availability;
pub mod binding;
pub mod connections;
pub mod creation;
pub mod deferred_data;
pub mod deletion;
pub mod descriptions;
pub mod doubtful_values;
pub mod external_id;
pub mod external_id_index;
pub mod hierarchy;
pub mod links;
pub mod listing;
pub mod managed_object;
pub mod object_shares;
pub mod pinned_charts;
pub mod pins;
mod quality;
pub mod relation;
pub(crate) mod retained_values;
pub mod settings;
pub mod status;
pub mod storage;
pub mod update;
pub mod value_names;
