//! Test support: starts gateways, and provides clients and mock servers.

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

/// How long any step may take before the test fails. It is generous because many gateways share the machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The binary under test. `TEST_BINARY` selects another one, such as a release build, or an older version on which a
/// regression test must fail.
pub(crate) fn binary() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| std::env::var("TEST_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_tidegate").to_owned()));
    &PATH
}

/// Polls `probe` until it returns a value. Panics after [`TEST_TIMEOUT`].
pub(crate) async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Awaits `future`. Panics after [`TEST_TIMEOUT`].
pub(crate) async fn in_time<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}
