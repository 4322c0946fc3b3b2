//! `/inventory` and `/identity`: managed objects, their hierarchy and their external ids.

pub mod availability;
pub(crate) mod child_handlers;
pub mod child_references;
pub(crate) mod create_and_bulk_handlers;
pub mod external_id;
pub(crate) mod external_id_handlers;
pub mod external_id_index;
pub(crate) mod handlers;
pub mod hierarchy;
pub mod managed_object;
pub(crate) mod object_shares;
pub mod relation;
pub mod search;
