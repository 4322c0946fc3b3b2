//! Kills under load: every acknowledged record survives, and the latest values match the log.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{Gateway, with_timeout};

const RECORDS: &str = "/tidegate/v1/streams/load/records";
const PRODUCERS: u64 = 8;
/// The number of topics that each producer cycles through.
const TOPICS: u64 = 3;

/// The payloads of acknowledged records, by partition and offset.
type Accepted = BTreeMap<(u64, u64), String>;

/// Writes numbered records until the gateway dies.
async fn produce(gateway: &Gateway, producer: u64, first: u64) -> Accepted {
    let mut accepted = Accepted::new();
    for number in first.. {
        let key = format!("{producer}/{}", number % TOPICS);
        // Some values are deleted, and some are not retained.
        let body = match number % 7 {
            0 => json!({"key": key}),
            1 => json!({"key": key, "payload": number.to_string()}),
            _ => json!({"key": key, "payload": number.to_string(), "retained": true, "qos": number % 2}),
        };
        let Ok(response) = gateway.post(RECORDS, &body).send().await else { break };
        if response.status != 201 {
            break;
        }
        let receipt = response.json();
        let payload = body["payload"].as_str().unwrap_or("deleted").to_owned();
        accepted.insert((receipt["partition"].as_u64().unwrap(), receipt["offset"].as_u64().unwrap()), payload);
    }
    accepted
}

async fn read_log(gateway: &Gateway) -> Vec<Value> {
    let (mut all, mut after) = (Vec::new(), 0);
    loop {
        let page = gateway.get(&format!("{RECORDS}?max=1000&after={after}")).await.expect(200).json();
        let Some(last) = page["records"].as_array().unwrap().last() else { return all };
        after = last["mark"].as_u64().unwrap();
        all.extend(page["records"].as_array().unwrap().iter().cloned());
    }
}

/// Checks the log against the acknowledged records, and the latest values against the log.
async fn assert_consistent(gateway: &Gateway, accepted: &Accepted) {
    let log = read_log(gateway).await;
    let mut stored = Accepted::new();
    let mut latest = BTreeMap::new();
    for record in &log {
        let payload = record["payload"].as_str();
        let position = (record["partition"].as_u64().unwrap(), record["offset"].as_u64().unwrap());
        assert_eq!(
            stored.insert(position, payload.unwrap_or("deleted").to_owned()),
            None,
            "{position:?} was assigned twice"
        );
        let key = record["key"].as_str().unwrap();
        match payload {
            None => drop(latest.remove(key)),
            Some(payload) if record["retained"] == true => drop(latest.insert(key, payload)),
            Some(_) => {}
        }
    }
    for (position, payload) in accepted {
        assert_eq!(stored.get(position), Some(payload), "{position:?}");
    }
    let found = gateway.get("/tidegate/v1/streams/load/latest").await.expect(200).json();
    let found = found["values"].as_array().unwrap().iter();
    let found: BTreeMap<_, _> =
        found.map(|value| (value["key"].as_str().unwrap(), value["payload"].as_str().unwrap())).collect();
    assert_eq!(found, latest);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_loses_no_record_and_keeps_latest_values_consistent() {
    let mut gateway = Gateway::start().await;
    gateway.put("/tidegate/v1/streams/load", &json!({})).await.expect(201);
    let mut accepted = Accepted::new();
    // Kill at arbitrary moments first, then between the stages of the write path.
    for (round, fault) in ["", "", "staged:60", "after-commit:60", "records-written:60"].into_iter().enumerate() {
        if !fault.is_empty() {
            gateway.stop().await;
            gateway.set_env("TIDEGATE_FAULT", &format!("kill-at:{fault}"));
            gateway.start_process().await;
        }
        let producers = (0..PRODUCERS).map(|producer| produce(&gateway, producer, round as u64 * 1_000_000));
        let load = futures_util::future::join_all(producers);
        let process = nix::unistd::Pid::from_raw(gateway.pid().cast_signed());
        let kill = async {
            if fault.is_empty() {
                tokio::time::sleep(Duration::from_millis(1500 + 300 * round as u64)).await;
                nix::sys::signal::kill(process, nix::sys::signal::Signal::SIGKILL).unwrap();
            }
        };
        let (written, ()) = with_timeout("the load ends with the gateway", async { tokio::join!(load, kill) }).await;
        let before = accepted.len();
        accepted.extend(written.into_iter().flatten());
        assert!(accepted.len() > before, "there was no load before {fault}");
        gateway.kill9();
        gateway.set_env("TIDEGATE_FAULT", "");
        gateway.start_process().await;
        assert_consistent(&gateway, &accepted).await;
    }
    gateway.stop().await;
    let data = gateway.data_dir().into_os_string().into_string().unwrap();
    let (is_intact, printed, stderr) = crate::storage::database::run_check(&gateway, &["--data", &data]).await;
    assert!(is_intact, "{printed}{stderr}");
}
