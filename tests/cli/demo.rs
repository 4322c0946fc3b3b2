//! The `tidegate demo` command.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use hyper::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{ChildProcess, HttpClient, basic_auth, eventually};

/// Starts the demo with its own temporary directory.
fn spawn_demo(dir: &TempDir, flags: &[&str]) -> ChildProcess {
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    // The demo's gateway must ignore settings that are meant for the user's own gateway.
    let env = [("TMPDIR", text(dir.path())), ("TIDEGATE_HTTP__ADDR", "off".to_owned())];
    let env = env.map(|(name, value)| (name.to_owned(), value));
    ChildProcess::spawn(&[&["demo"], flags].concat(), &env, dir.path(), "demo")
}

/// The numbers in one row of the summary, one for each topic.
fn summary_row(summary: &str, name: &str) -> Vec<u64> {
    let row = summary.lines().rfind(|line| line.starts_with(name)).unwrap_or_else(|| panic!("no {name}: {summary}"));
    row.split_whitespace().skip(1).map_while(|word| word.parse().ok()).collect()
}

fn files_in(dir: &TempDir) -> BTreeSet<String> {
    fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// The command line of the gateway process whose data is in `directory`.
fn find_gateway_process(directory: &str) -> Option<String> {
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| Some(entry.ok()?.path()));
    let lines = processes.filter_map(|process| fs::read(process.join("cmdline")).ok());
    lines.map(|line| String::from_utf8_lossy(&line).into_owned()).find(|line| line.contains(directory))
}

// The summary counts the messages that were sent, filtered, stored, delivered, redelivered and lost, across a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_survives_a_kill_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = spawn_demo(&dir, &["--seconds", "10"]);
    let status = process.wait().await;
    let (stdout, stderr) = (process.stdout(), process.stderr());
    assert!(status.success(), "{status}: {stderr}\n{stdout}");
    for text in ["kill -9", "the gateway is back", "Nothing was lost"] {
        assert!(stdout.contains(text), "{text:?} is not in {stdout}");
    }
    assert!(stdout.lines().filter(|line| line.contains(" s  sent ")).count() >= 9, "one line per second: {stdout}");
    assert!(stdout.lines().all(|line| line.chars().count() <= 80), "{stdout}");
    let names = ["filtered", "stored", "delivered", "redelivered", "acknowledged", "repeated", "lost", "disordered"];
    let rows = names.map(|name| summary_row(&stdout, name));
    for (topic, min) in [100, 50, 20].into_iter().enumerate() {
        let [filtered, stored, delivered, redelivered, acknowledged, repeated, lost, disordered] =
            std::array::from_fn(|index| rows[index][topic]);
        assert!(delivered > min, "{stdout}");
        assert_eq!(stored, delivered + repeated, "{stdout}");
        // An acknowledgement may not have been sent before the kill.
        assert!((stored..=stored + redelivered).contains(&acknowledged), "{stdout}");
        assert_eq!((lost, disordered, filtered > 0), (0, 0, topic == 0), "{stdout}");
    }
    assert_eq!(files_in(&dir), BTreeSet::from(["demo.err".to_owned(), "demo.out".to_owned()]));
}

#[tokio::test]
async fn ctrl_c_prints_the_summary_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = spawn_demo(&dir, &[]);
    let directory = dir.path().join("tidegate-demo-");
    let directory = directory.to_str().unwrap();
    let delivered = |line: &str| line.split("  delivered ").nth(1)?.split_whitespace().next()?.parse::<u64>().ok();
    let is_running = async || process.stdout().lines().filter_map(delivered).any(|count| count > 10).then_some(());
    eventually("the demo delivers messages", is_running).await;
    assert!(find_gateway_process(directory).is_some());
    process.signal("INT");
    let status = process.wait().await;
    let stdout = process.stdout();
    assert!(status.success(), "{status}: {}\n{stdout}", process.stderr());
    for text in ["Stopped early", "Nothing was lost"] {
        assert!(stdout.contains(text), "{text:?} is not in {stdout}");
    }
    assert!(summary_row(&stdout, "delivered")[0] > 0, "{stdout}");
    assert!(find_gateway_process(directory).is_none(), "the demo's gateway is still running");
    assert_eq!(files_in(&dir), BTreeSet::from(["demo.err".to_owned(), "demo.out".to_owned()]));
}

#[tokio::test]
async fn invalid_duration_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = spawn_demo(&dir, &["--seconds", "9"]);
    assert_eq!(process.wait().await.code(), Some(2));
    assert!(process.stderr().contains("--seconds"), "{}", process.stderr());
}

/// A client of the gateway that `demo --keep-running` has started.
struct SiteClient {
    url: String,
    authorization: (&'static str, String),
}

impl SiteClient {
    /// Waits for the demo to print its address and login.
    async fn new(process: &mut ChildProcess) -> Self {
        let stdout = eventually("the demo prints its instructions", async || {
            assert_eq!(process.exit_status(), None, "{}", process.stderr());
            Some(process.stdout()).filter(|stdout| stdout.contains("Press Ctrl-C"))
        })
        .await;
        let field = |name: &str| stdout.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
        let url = field("  Console").strip_suffix("/console/").unwrap().to_owned();
        Self { url, authorization: basic_auth(field("  User"), field("  Password")) }
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Value {
        let headers = [(self.authorization.0, &*self.authorization.1), ("Accept", "application/json")];
        let url = format!("{}{path}", self.url);
        let response = HttpClient::unpooled().send(method, &url, &headers, body.into()).await.unwrap();
        assert!(response.status.is_success(), "{path}: {}", String::from_utf8_lossy(&response.body));
        serde_json::from_slice(&response.body).unwrap()
    }

    async fn get(&self, path: &str) -> Value {
        self.call(Method::GET, path, String::new()).await
    }

    /// Polls `path` until `condition` holds, and returns that response.
    async fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(path, async || Some(self.get(path).await).filter(&condition)).await
    }
}

#[tokio::test]
async fn keep_running_simulates_a_site_until_it_is_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = spawn_demo(&dir, &["--keep-running"]);
    let site = SiteClient::new(&mut process).await;

    let devices = site.get("/inventory/managedObjects?fragmentType=c8y_IsDevice&pageSize=100").await;
    let devices = devices["managedObjects"].as_array().unwrap();
    assert_eq!(devices.len(), 9, "the greenhouses have no input: {devices:?}");
    let long_ago = jiff::Timestamp::now() - jiff::SignedDuration::from_mins(55);
    for device in devices {
        let path = format!("/measurement/measurements?source={}&dateTo={long_ago}", device["id"].as_str().unwrap());
        assert_ne!(site.get(&path).await["measurements"], json!([]), "no history of {device}");
    }
    let archive = site.get("/tidegate/v1/topics/persistent/archive").await;
    assert!(archive["consumers"][0]["messages"].as_u64().unwrap() >= 9 * 60, "{archive}");
    let input = json!({"topic": "tele/+/SENSOR", "decoder": {"plugin": "json", "settings": {"device": "{1}"}}});
    site.call(Method::PUT, "/tidegate/v1/inputs/greenhouses", input.to_string()).await;

    // The history has only the power, so the voltage comes from the driver.
    let meter = site.wait_for("/tidegate/v1/devices/main-meter", |meter| meter["values"]["voltage"].is_object()).await;
    assert!((225.0..235.0).contains(&meter["values"]["voltage"]["value"].as_f64().unwrap()), "{meter}");
    let test_read = json!({"unit": 1, "table": "input", "address": 6}).to_string();
    let read = site.call(Method::POST, "/tidegate/v1/inputs/switchboard/query", test_read).await;
    let frequency = json!({"type": "f32", "order": "abcd", "value": "49.98"});
    assert!(read["values"].as_array().unwrap().contains(&frequency), "{read}");

    let compressor = "/tidegate/v1/devices/compressor";
    site.wait_for(compressor, |device| device["settable"]["POWER"].is_object()).await;
    site.call(Method::PUT, &format!("{compressor}/values/POWER"), json!({"value": false}).to_string()).await;
    site.wait_for(compressor, |device| device["values"]["ENERGY.Power"]["value"] == 0).await;

    let alarms = site.wait_for("/alarm/alarms?status=ACTIVE", |page| page["alarms"] != json!([])).await;
    let restart = json!({"deviceId": alarms["alarms"][0]["source"]["id"], "c8y_Restart": {}});
    site.call(Method::POST, "/devicecontrol/operations", restart.to_string()).await;
    site.wait_for("/devicecontrol/operations", |page| page["operations"][0]["status"] == "SUCCESSFUL").await;
    site.wait_for("/alarm/alarms?status=CLEARED", |page| page["alarms"] != json!([])).await;
    // The output delivers the alarm, the restart event and the cleared alarm.
    let is_delivered = |topic: &Value| topic["consumers"][0]["acknowledged"].as_u64() >= Some(3);
    site.wait_for("/tidegate/v1/topics/persistent/alerts", is_delivered).await;
    site.wait_for("/measurement/measurements?valueFragmentType=AM2301", |page| page["measurements"] != json!([])).await;

    process.signal("TERM");
    assert!(process.wait().await.success(), "{}", process.stderr());
    assert_eq!(find_gateway_process(dir.path().join("tidegate-demo-").to_str().unwrap()), None);
    assert_eq!(files_in(&dir), BTreeSet::from(["demo.err".to_owned(), "demo.out".to_owned()]));
}
