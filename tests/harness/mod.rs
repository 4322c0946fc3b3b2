//! Test support: starts gateways, and provides clients and mock servers.

mod child_process;
mod components;
mod consumer;
mod device_observer;
mod empty_database;
mod fixtures;
mod gateway;
mod http_client;
mod messaging;
mod mock_broker;
mod mock_cloud;
mod mock_endpoint;
mod mqtt5_client;
mod mqtt_client;
mod plugin_cache;
mod raw_http;
mod request;
mod rng;
mod scheduling;
mod server;
mod shared_gateway;
mod tls;
#[cfg(target_os = "linux")]
mod vanishing_consumer;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

pub(crate) use child_process::ChildProcess;
pub(crate) use components::{browser_module, component, leb128, length_prefixed, section, unique_filter};
pub(crate) use consumer::{AsyncStream, Consumer, Frame, drain_all, receive_shared};
pub(crate) use device_observer::DeviceObserver;
pub(crate) use fixtures::{
    TIME, alarm, event, measurement, measurement_subscription, object_subscription, operation, tenant_subscription,
    typed_subscription, value_of,
};
pub(crate) use gateway::{Gateway, GatewayBuilder, PASSWORD, Producer, USER, loopback};
pub(crate) use http_client::{Body, HttpClient, basic_auth};
pub(crate) use messaging::{claims, copy_messaging_setup, share_messaging_setup};
pub(crate) use mock_broker::{BrokerAction, MockBroker, ReceivedPublish};
pub(crate) use mock_cloud::{AZURE_DEVICE_KEY, CLOUD_DEVICE, CloudService, MockCloud};
pub(crate) use mock_endpoint::{MockEndpoint, MockReply, ReceivedPush};
pub(crate) use mqtt_client::MqttClient;
pub(crate) use mqtt5_client::{Mqtt5Client, Mqtt5Login, publication};
pub(crate) use plugin_cache::{remove as remove_compiled_plugin, restore as restore_plugin_cache};
pub(crate) use raw_http::{ADMIN_AUTH_HEADER, open_upgrade, raw_request, raw_request_over, upgrade_status};
pub(crate) use request::{TestRequest, TestResponse};
pub(crate) use rng::SeededRng;
pub(crate) use scheduling::wait_for_cpu;
pub(crate) use shared_gateway::{own_admin, own_tenant};
pub(crate) use tls::{ClientIdentity, TestCa};
#[cfg(target_os = "linux")]
pub(crate) use vanishing_consumer::VanishingConsumer;

/// How long any step may take before the test fails. It is generous because many gateways share the machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The binary under test. `TEST_BINARY` selects another one, such as a release build, or an older version on which a
/// regression test must fail. A test's first call waits for a free CPU.
pub(crate) fn binary() -> &'static str {
    wait_for_cpu();
    static PATH: LazyLock<String> = LazyLock::new(|| std::env::var("TEST_BINARY").unwrap_or_else(|_| built_binary()));
    &PATH
}

/// The binary that Cargo has built along with these tests, which are in `build/PACKAGE/HASH/out` next to it.
fn built_binary() -> String {
    let tests = std::env::current_exe().unwrap();
    let binary = tests.ancestors().nth(5).unwrap().join("tidegate");
    assert!(binary.exists(), "{} is missing; `cargo test --test e2e` builds it", binary.display());
    binary.to_str().unwrap().to_owned()
}

/// Polls `probe` until it returns a value. Panics after [`TEST_TIMEOUT`].
pub(crate) async fn eventually<T>(description: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        let waited = started.elapsed();
        assert!(waited < TEST_TIMEOUT, "timed out waiting for: {description}");
        // A probe costs a debug build milliseconds, so a long wait would take much CPU time from the other tests.
        let interval = (waited / 10).clamp(Duration::from_millis(20), Duration::from_millis(100));
        tokio::time::sleep(interval).await;
    }
}

/// Awaits `future`. Panics after [`TEST_TIMEOUT`].
pub(crate) async fn with_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future).await.unwrap_or_else(|_| panic!("timed out: {description}"))
}
