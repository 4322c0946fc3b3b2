//! Starts gateways and speaks to them, so that a test reads as a scene.

mod broker;
mod call;
mod compiled;
mod components;
mod consumer;
mod dice;
mod endpoint;
mod gateway;
mod http;
mod messaging;
#[cfg(target_os = "linux")]
mod mortal;
mod mqtt;
mod raw;
mod server;
mod tls;
mod witness;
mod words;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

pub(crate) use broker::{Broker, Published, Verdict};
pub(crate) use call::{Answer, Call};
pub(crate) use components::{component, filter_with, for_browsers, leb, section, with_length};
pub(crate) use consumer::{Consumer, Frame, Stream, rest_of_all, shares};
pub(crate) use dice::Dice;
pub(crate) use endpoint::{Endpoint, Pushed, Reply};
pub(crate) use gateway::{Gateway, PASSWORD, Producer, Program, Setup, USER};
pub(crate) use http::{Body, Http, basic};
pub(crate) use messaging::claims;
#[cfg(target_os = "linux")]
pub(crate) use mortal::Mortal;
pub(crate) use mqtt::Mqtt;
pub(crate) use raw::{BASIC, exchange, raw, upgrade, upgraded};
pub(crate) use tls::{Authority, Identity};
pub(crate) use witness::Witness;
pub(crate) use words::{TIME, alarm, event, forwarded, measurement, of_object, of_tenant, operation, typed, value_of};

/// How long anything may take before a test fails: long, since many gateways share the machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The binary under test. `TEST_BINARY` selects another one, such as a release build, or an older version on which a
/// regression test must fail.
pub(crate) fn binary() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| std::env::var("TEST_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_tidegate").to_owned()));
    &PATH
}

/// Waits until `look` finds something.
pub(crate) async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "it never came to this: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The result of `work`, which must not take longer than [`PATIENCE`].
pub(crate) async fn in_time<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.unwrap_or_else(|_| panic!("it took too long: {what}"))
}
