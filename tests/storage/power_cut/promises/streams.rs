//! A record that was confirmed over HTTP or MQTT is in the log of its stream, at the confirmed offset. Offsets do
//! not go back, and the latest values are those that follow from the log.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::tokens::{create_api_client, mqtt_token, rest_token};
use crate::storage::power_cut::client::{Client, publish, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

/// The keys of a bulk request, which is stored atomically.
const BATCH_KEYS: [&str; 2] = ["first", "second"];
const STREAM: &str = "/tidegate/v1/streams/cuts";
const CLIENT_ID: &str = "publisher";

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    key: String,
    /// `None` deletes the latest value.
    payload: Option<String>,
    /// The partition and the offset. A PUBACK has neither.
    position: Option<(Value, Value)>,
}

fn position(record: &Value) -> (Value, Value) {
    (record["partition"].clone(), record["offset"].clone())
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    client.put(STREAM, &json!({})).await?;
    let acl = json!([{"action": "publish", "stream": "cuts", "topic": "mqtt/#"}]);
    let key = create_api_client(client, CLIENT_ID, &acl).await?;
    let token = rest_token(client, CLIENT_ID, &key).await?;
    Ok(json!({"token": mqtt_token(client, CLIENT_ID, &token, CLIENT_ID).await?}))
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut mqtt = load.client.mqtt(CLIENT_ID, &string_field(load.setup, "token")?).await?;
    for round in load.rounds.clone() {
        let (key, payload) = (format!("key{}", round % 3), (round % 5 != 0).then(|| round.to_string()));
        let mut body = json!({"key": key, "retained": true, "qos": 1});
        if let Some(payload) = &payload {
            body["payload"] = json!(payload);
        }
        let receipt = load.client.post(&format!("{STREAM}/records"), &body).await?;
        load.confirm(Record { key, payload, position: Some(position(&receipt)) });
        let batch = BATCH_KEYS.map(|key| json!({"key": key, "payload": round.to_string(), "qos": 1}));
        let receipts = load.client.post(&format!("{STREAM}/records"), &json!(batch)).await?;
        let (key, position) = (BATCH_KEYS[0].to_owned(), Some(position(&receipts["records"][0])));
        load.confirm(Record { key, payload: Some(round.to_string()), position });
        publish(&mut mqtt, "/tt/cuts/mqtt/a", round.to_string()).await?;
        load.confirm(Record { key: "mqtt/a".to_owned(), payload: Some(round.to_string()), position: None });
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let log = check.client.list(&format!("{STREAM}/records?max=1000"), "/records").await?;
    for confirmation in check.confirmations::<Record>() {
        let expected = &confirmation.fact;
        let matches = |record: &Value| {
            record["key"] == expected.key
                && record["payload"].as_str() == expected.payload.as_deref()
                && expected.position.as_ref().is_none_or(|expected| *expected == position(record))
        };
        check.expect(&confirmation, log.iter().any(matches));
    }
    let payloads: Vec<_> = log.iter().filter(|it| it["key"] == BATCH_KEYS[0]).map(|it| &it["payload"]).collect();
    let others = check.client.list(&format!("{STREAM}/records?max=1000&key={}", BATCH_KEYS[1]), "/records").await?;
    ensure!(others.iter().map(|it| &it["payload"]).eq(payloads), "a bulk request was stored only partially");
    let mut expected = BTreeMap::new();
    for record in &log {
        match record["payload"].as_str() {
            None => drop(expected.remove(&record["key"].as_str())),
            Some(payload) if record["retained"] == true => drop(expected.insert(record["key"].as_str(), Some(payload))),
            Some(_) => {}
        }
    }
    let latest = check.client.list(&format!("{STREAM}/latest"), "/values").await?;
    let latest: BTreeMap<_, _> = latest.iter().map(|it| (it["key"].as_str(), it["payload"].as_str())).collect();
    ensure!(latest == expected, "the latest values are {latest:?}, but the log gives {expected:?}");
    if let Some(Record { key, position: Some((partition, offset)), .. }) =
        check.confirmations::<Record>().into_iter().map(|it| it.fact).rfind(|record| record.position.is_some())
    {
        let new = check.client.post(&format!("{STREAM}/records"), &json!({"key": key, "qos": 1})).await?;
        let is_ahead = new["partition"] == partition && new["offset"].as_u64() > offset.as_u64();
        ensure!(is_ahead, "offsets went back from {offset} to {new}");
    }
    // The token is from before the cut.
    check.client.mqtt(CLIENT_ID, &string_field(check.setup, "token")?).await.map(drop)
}
