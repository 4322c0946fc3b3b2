//! WebAssembly bindings that export the plugin for the `decoder` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

readings::export_decoder!(crate::Senml, "decoder", crate::Senml::parse, crate::Senml::decode);
