//! The documentation, the source layout and the API description.

mod documents;
mod layout;
mod openapi;
