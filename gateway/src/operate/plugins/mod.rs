//! `/tidegate/v1/plugins`: uploading plugins, trying them, and rolling versions out.

pub(crate) mod canary;
pub(crate) mod explain;
pub(crate) mod requests;
pub mod samples;
pub(crate) mod trial;
pub(crate) mod validation;
