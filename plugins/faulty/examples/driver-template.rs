//! The template for drivers in Rust, for the gateway's tests. It finds its interface through the link `wit`.
#![cfg_attr(target_arch = "wasm32", allow(unsafe_code, unreachable_pub, reason = "generated bindings"))]

#[cfg(target_arch = "wasm32")]
#[path = "../../../gateway/templates/rust/driver.rs"]
mod template;
