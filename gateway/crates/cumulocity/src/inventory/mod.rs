//! `/inventory` and `/identity`: the REST APIs of managed objects, their hierarchy and their external ids.

pub(crate) mod child_handlers;
pub(crate) mod child_references;
pub(crate) mod create_and_bulk_handlers;
pub(crate) mod external_id_handlers;
pub(crate) mod external_id_json;
pub(crate) mod handlers;
pub(crate) mod search;
