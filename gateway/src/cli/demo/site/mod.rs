//! `tidegate demo --keep-running`: a small simulated site to explore in the console.

mod meter;
mod pump;
mod sensors;

use std::time::Duration;

use anyhow::{Context as _, bail};
use axum::Router;
use bytes::Bytes;
use futures_util::future::try_join_all;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tidegate_api::devices::PINS_PATH;
use tidegate_base::clock::Clock;
use tidegate_base::random::random_fraction;
use tidegate_site_file::SITE_FILE_PATH;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::pump::Pump;
use super::gateway_process::{ADMIN_USER, GatewayProcess};
use crate::cli::client::GatewayClient;
use crate::cli::client::consumer::{ConsumerSpec, stop_token};
use crate::cli::client::retry::ConnectError;
use crate::cli::terminal::print_text;

/// Interval between two readings of one device.
const SEND_INTERVAL: Duration = Duration::from_secs(3);
/// Each device starts with this many back-dated readings, one per minute.
const HISTORY_MINUTES: i64 = 60;
/// Generous, because the decoder may have to be compiled first.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a device stays away after losing its connection.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

const SETTINGS: &[(&str, &str)] = &[
    // A free port, so that users can publish their own messages.
    ("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"),
    ("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1"),
    ("TIDEGATE_NGSI__MIRROR", "true"),
    // A forgotten demo must not fill the temporary directory.
    ("TIDEGATE_RETENTION__MEASUREMENTS_DAYS", "1"),
];

/// Runs the site until SIGINT, SIGTERM or SIGHUP arrives.
///
/// # Errors
/// Fails if the gateway exits, or refuses a device for good.
pub(super) async fn run() -> anyhow::Result<()> {
    let stop = stop_token()?;
    // Closing the terminal must not leave the gateway behind.
    let mut hangup = signal(SignalKind::hangup()).context("cannot install the SIGHUP handler")?;
    let mut gateway = GatewayProcess::new(SETTINGS)?;
    tokio::select! {
        result = simulate(&mut gateway) => return result,
        _ = hangup.recv() => return Ok(()),
        () = stop.cancelled() => {}
    }
    drop(gateway);
    print_text("Stopped. The demo's data was deleted.")
}

/// Returns only with an error.
async fn simulate(gateway: &mut GatewayProcess) -> anyhow::Result<()> {
    print_text("Starting a gateway with simulated devices and an hour of history.")?;
    let clock = Clock::system();
    let mut pump = Pump::new(clock.now_ms());
    create_history(&gateway.start().await?, &pump, clock.now_ms()).await?;
    // The history arrived within a second. Without a restart, that peak would flatten the charts of message rates.
    gateway.stop().await?;
    let client = gateway.start().await?;
    let endpoint = TcpListener::bind("127.0.0.1:0").await.context("cannot open a port for the outputs' endpoint")?;
    create_outputs(&client, &format!("http://{}", endpoint.local_addr()?)).await?;
    let modbus = TcpListener::bind("127.0.0.1:0").await.context("cannot open a port for the Modbus meter")?;
    let meter_input = meter::input(modbus.local_addr()?);
    // The meter must already answer when the gateway first polls it.
    let meter = AbortOnDropHandle::new(tokio::spawn(meter::serve(modbus, clock.clone())));
    apply_site(&client, &json!({"inputs": {"switchboard": meter_input}})).await?;
    arrange_first_page(&client).await?;
    print_instructions(gateway)?;

    let (client, clock) = (&client, &clock);
    let sensors = sensors::CLIENTS.iter().map(|sensors| reconnect(async move || sensors.run(client, clock).await));
    let discard = Router::new().fallback(async |_: Bytes| StatusCode::NO_CONTENT);
    tokio::select! {
        result = try_join_all(sensors) => result.map(drop),
        result = reconnect(async || pump.run(client, clock).await) => result,
        result = axum::serve(endpoint, discard).into_future() => Ok(result?),
        result = meter => result?.context("the Modbus meter has failed"),
        error = gateway.wait_for_exit() => Err(error),
    }
}

/// Creates the inputs and a consumer that stays offline, and sends the back-dated readings through them.
async fn create_history(client: &GatewayClient, pump: &Pump, now_ms: i64) -> anyhow::Result<()> {
    let site = json!({"inputs": sensors::inputs(), "subscriptions": {"archive": {"apis": ["measurements"]}}});
    apply_site(client, &site).await?;
    let offline_consumer = ConsumerSpec {
        subscription: "archive",
        subscriber: "nightlyExport",
        shared: false,
        non_persistent: false,
        consumer: None,
        mqtt_client_id: None,
    };
    offline_consumer.open(client).await?.close().await;

    let times: Vec<_> = (1..=HISTORY_MINUTES).rev().map(|minutes| now_ms - minutes * 60_000).collect();
    let mut expected = pump.send_history(client, &times).await?;
    expected += meter::send_history(client, &times).await?;
    for sensors in sensors::CLIENTS {
        expected += sensors.send_history(client, &times).await?;
    }
    let decoded = async {
        loop {
            let page = client.get("/measurement/measurements?pageSize=1&withTotalElements=true").await?;
            if page["statistics"]["totalElements"] == expected {
                return anyhow::Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(HISTORY_TIMEOUT, decoded).await.context("the gateway did not decode the back-dated readings in time")?
}

/// The request has no timeout, because the gateway first loads the site's plugins, which is slow on a small machine.
async fn apply_site(client: &GatewayClient, site: &Value) -> anyhow::Result<()> {
    client.send_unlimited::<Value>(Method::PUT, SITE_FILE_PATH, site.to_string().into()).await?;
    Ok(())
}

async fn create_outputs(client: &GatewayClient, endpoint_url: &str) -> anyhow::Result<()> {
    let site = json!({
        "subscriptions": {"alerts": {"apis": ["alarms", "events"]}},
        "outputs": {
            "historian": {
                "uri": format!("{endpoint_url}/historian"),
                "format": "raw",
                "transforms": [{"plugin": "window", "settings": {"seconds": 15}}],
            },
            "pager": {"subscription": "alerts", "uri": format!("{endpoint_url}/pager"), "format": "raw"},
        },
    });
    apply_site(client, &site).await
}

async fn arrange_first_page(client: &GatewayClient) -> anyhow::Result<()> {
    for sensors in sensors::CLIENTS {
        sensors.describe(client).await?;
    }
    let pins = json!([
        {"device": "cold-store", "value": "temperature"},
        {"device": "compressor", "value": "ENERGY.Power"},
        {"device": "pump1", "value": "coolant.flow"},
        {"device": "warehouse", "value": "humidity"},
    ]);
    client.put(PINS_PATH, &json!({"pins": pins})).await?;
    let charts = json!({
        "Power": {"values": ["compressor/ENERGY.Power", "dust-extractor/ENERGY.Power"], "range": "1h"},
        "Rooms": {"values": ["office/temperature", "warehouse/temperature"], "range": "1h"},
    });
    apply_site(client, &json!({"charts": charts})).await
}

fn print_instructions(gateway: &GatewayProcess) -> anyhow::Result<()> {
    let (http, mqtt) = (gateway.address("http")?, gateway.address("mqtt")?);
    let (password, directory) = (gateway.password(), gateway.directory().display());
    print_text(&format!(
        "
  Console   http://{http}/console/
  User      {ADMIN_USER}
  Password  {password}
  MQTT      {mqtt}, with the same user and password

Things to try:
  - Switch the compressor off on the first page, and watch its power drop.
  - No input decodes the greenhouses yet. Find tele/greenhouse1/SENSOR in the
    MQTT explorer, and create one.
  - The input switchboard polls a Modbus meter. Find its frequency with a test
    read of input register 6 of unit 1.
  - The cooling pump overheats every five minutes. Restart it to clear its alarm.
  - The consumer nightlyExport is offline, so the queue archive has a backlog.

For the command line:
  export TIDEGATE_URL=http://{http} TIDEGATE_USER={ADMIN_USER} TIDEGATE_PASSWORD={password}

Press Ctrl-C to stop the demo and delete {directory}."
    ))
}

/// Runs a device's connection again whenever it is lost, for example because a user disconnected it in the console.
async fn reconnect(mut run: impl AsyncFnMut() -> Result<(), ConnectError>) -> anyhow::Result<()> {
    loop {
        if let Err(ConnectError::Fatal(error)) = run().await {
            bail!("a simulated device cannot connect: {error:#}");
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Rounds to one decimal place, as devices do.
fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// A value between -1 and 1 that follows a cycle of `period_minutes`, with some noise.
fn wave(time_ms: i64, period_minutes: f64) -> f64 {
    let angle = time_ms as f64 / 60_000.0 / period_minutes * std::f64::consts::TAU;
    0.75 * angle.sin() + 0.2 * (3.7 * angle).sin() + 0.1 * (random_fraction() - 0.5)
}
