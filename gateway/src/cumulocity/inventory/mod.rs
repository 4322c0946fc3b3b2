//! `/inventory` and `/identity`: managed objects, their hierarchy and their external ids.

pub mod availability;
pub mod child_references;
pub(crate) mod child_requests;
pub(crate) mod collection_requests;
pub mod external_id;
pub(crate) mod external_id_requests;
pub mod hierarchy;
pub mod managed_object;
pub mod relation;
pub(crate) mod requests;
pub mod search;
