//! The Modbus client that the drivers `modbus` and `sunspec` share: a state machine without I/O or a clock.
//!
//! A plugin implements [`Profile`] and calls [`export_driver`]. [`Driver`] chooses the next request among polls,
//! commands and queries, `client` carries out one request at a time, and `tcp` and `rtu` find its answer in the bytes.

mod client;
#[cfg(target_family = "wasm")]
pub mod component;
mod driver;
#[cfg(not(target_family = "wasm"))]
pub mod fuzzing;
mod gaps;
mod message;
mod options;
mod output;
mod polls;
mod profile;
mod queries;
mod request;
mod rtu;
mod tcp;
#[cfg(not(target_family = "wasm"))]
pub mod testing;
pub mod wit;
mod writes;

pub use self::driver::Driver;
pub use self::gaps::Gaps;
pub use self::message::Poll;
pub use self::options::{Options, check_device, read_seconds};
pub use self::output::{Output, Series, absolute, settable};
pub use self::profile::{Profile, QueryStep, Setup, Target, WritePlan};
pub use self::request::{
    Block, Failure, MAX_BITS, MAX_REGISTERS, MAX_WRITTEN_REGISTERS, ReadResult, Span, Table, Write,
};

/// Exports a [`Profile`] for the `driver` world. It does nothing in a native build.
#[macro_export]
macro_rules! export_driver {
    ($profile:ty) => {
        #[cfg(target_family = "wasm")]
        #[allow(unsafe_code, reason = "generated bindings")]
        const _: () = {
            type Component = $crate::component::Component<$profile>;
    $crate::wit::export!(Component with_types_in $crate::wit);
        };
    };
}
