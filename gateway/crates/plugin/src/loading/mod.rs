//! Turns a component or a script into a plugin that can run: validation, compilation, caching and linking.

pub(crate) mod built_ins;
pub(crate) mod code_cache;
mod compile_memory;
pub mod compile_target;
pub mod compiler;
pub(crate) mod linked_plugin;
pub(crate) mod loader;
pub mod precompiled;
pub(crate) mod wasm_source;
