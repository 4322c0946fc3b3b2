//! Generates and checks `docs/openapi.json`.
//!
//! The paths of `/tidegate/v1` and their schemas come from the routes and their types. The other APIs are described by
//! hand, because their handlers stream their input and respond with stored text. Only their `security` and `operationId`
//! are generated.

mod checks;
mod document_text;
mod generator;
mod portable_schemas;
mod spec_schemas;
mod type_schemas;
