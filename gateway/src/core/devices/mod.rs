//! The device registry: managed objects, their hierarchy, their external ids and their availability.

pub(crate) mod address;
pub mod availability;
pub(crate) mod binding;
pub mod connections;
pub(crate) mod creation;
pub(crate) mod deferred_data;
pub(crate) mod deletion;
pub(crate) mod descriptions;
pub mod external_id;
pub mod external_id_index;
pub mod hierarchy;
pub(crate) mod links;
pub(crate) mod listing;
pub mod managed_object;
pub(crate) mod object_shares;
pub(crate) mod pinned_charts;
pub(crate) mod pins;
pub mod relation;
pub(crate) mod retained_values;
pub(crate) mod status;
pub(crate) mod storage;
pub(crate) mod update;
pub(crate) mod value_names;
