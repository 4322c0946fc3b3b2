//! Generated bindings for the worlds in `wit/plugin.wit` and for the script runner. Arguments are borrowed, so a batch
//! is lowered directly from the messages.
//!
//! The script runner has most interfaces of the worlds `codec`, `driver` and `rule`, so its bindings serve those worlds
//! too. The modules `discovery` and `driver` have the rest.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::unwrap_used,
    reason = "generated code; the WIT file is its documentation"
)]

pub(crate) mod filter {
    wasmtime::component::bindgen!({
        path: "wit",
        world: "filter",
        ownership: Borrowing { duplicate_if_necessary: true },
        imports: { default: trappable },
    });
}

pub(crate) mod transform {
    wasmtime::component::bindgen!({
        path: "wit",
        world: "transform",
        ownership: Borrowing { duplicate_if_necessary: true },
        imports: { default: trappable },
        with: {
            "tidegate:plugin/types": super::filter::tidegate::plugin::types,
            "tidegate:plugin/source-access": super::filter::tidegate::plugin::source_access,
            "tidegate:plugin/source-details": super::filter::tidegate::plugin::source_details,
            "tidegate:plugin/keys": super::filter::tidegate::plugin::keys,
            "tidegate:plugin/tables": super::filter::tidegate::plugin::tables,
            "tidegate:plugin/source-state": super::filter::tidegate::plugin::source_state,
            "tidegate:plugin/units": super::filter::tidegate::plugin::units,
            "tidegate:plugin/log": super::filter::tidegate::plugin::log,
        },
    });
}

pub(crate) mod decoder {
    wasmtime::component::bindgen!({
        path: "wit",
        world: "decoder",
        ownership: Borrowing { duplicate_if_necessary: true },
        imports: { default: trappable },
        with: {
            "tidegate:plugin/keys": super::filter::tidegate::plugin::keys,
            "tidegate:plugin/log": super::filter::tidegate::plugin::log,
        },
    });
}

pub(crate) mod processor {
    wasmtime::component::bindgen!({
        path: "wit",
        world: "processor",
        ownership: Borrowing { duplicate_if_necessary: true },
        imports: { default: trappable },
        with: {
            "tidegate:plugin/source-access": super::filter::tidegate::plugin::source_access,
            "tidegate:plugin/source-details": super::filter::tidegate::plugin::source_details,
            "tidegate:plugin/keys": super::filter::tidegate::plugin::keys,
            "tidegate:plugin/tables": super::filter::tidegate::plugin::tables,
            "tidegate:plugin/log": super::filter::tidegate::plugin::log,
            "tidegate:plugin/time-zones": super::decoder::tidegate::plugin::time_zones,
            "tidegate:plugin/units": super::filter::tidegate::plugin::units,
        },
    });
}

pub(crate) mod metadata {
    wasmtime::component::bindgen!({
        path: "wit",
        world: "metadata",
        ownership: Borrowing { duplicate_if_necessary: true },
        imports: { default: trappable },
        with: {
            "tidegate:plugin/types": super::filter::tidegate::plugin::types,
            "tidegate:plugin/log": super::filter::tidegate::plugin::log,
        },
    });
}

pub(crate) mod script {
    wasmtime::component::bindgen!({
        path: ["wit", "wit/script-runner"],
        world: "tidegate:script-runner/script-runner",
        ownership: Borrowing { duplicate_if_necessary: true },
        imports: { default: trappable },
        with: {
            "tidegate:plugin/source-access": super::filter::tidegate::plugin::source_access,
            "tidegate:plugin/source-details": super::filter::tidegate::plugin::source_details,
            "tidegate:plugin/keys": super::filter::tidegate::plugin::keys,
            "tidegate:plugin/tables": super::filter::tidegate::plugin::tables,
            "tidegate:plugin/content-type": super::transform::tidegate::plugin::content_type,
            "tidegate:plugin/log": super::filter::tidegate::plugin::log,
            "tidegate:plugin/notices": super::decoder::tidegate::plugin::notices,
            "tidegate:plugin/sender": super::decoder::tidegate::plugin::sender,
            "tidegate:plugin/values": super::decoder::tidegate::plugin::values,
            "tidegate:plugin/quality": super::decoder::tidegate::plugin::quality,
            "tidegate:plugin/time-zones": super::decoder::tidegate::plugin::time_zones,
        },
    });
}

pub(crate) mod discovery {
    wasmtime::component::bindgen!({
        path: "wit",
        interfaces: "import tidegate:plugin/discovery@1.6.0; import tidegate:plugin/control@1.6.0;",
        imports: { default: trappable },
        with: {
            "tidegate:plugin/commands": super::script::tidegate::plugin::commands,
        },
    });
}

pub(crate) mod driver {
    wasmtime::component::bindgen!({
        path: "wit",
        interfaces: "
            import tidegate:plugin/connection@1.6.0;
            import tidegate:plugin/secrets@1.6.0;
            import tidegate:plugin/cryptography@1.6.0;
        ",
        imports: { default: trappable },
    });
}
