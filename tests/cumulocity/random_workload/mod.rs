//! Sends random requests for many devices to the ingest APIs, and compares the results with a model. Notifications and
//! lists must match the model, each device's messages must arrive in order, and tenants must stay isolated. All clients
//! of a tenant also share one common device, on which no update may be lost.
//!
//! `TIDEGATE_HISTORY_REQUESTS` sets the number of requests. `TIDEGATE_HISTORY_SEED` reproduces a failed run.
#![allow(clippy::print_stderr, reason = "prints the seed, to reproduce a failed run")]

mod client;
mod model;
mod verify;

use std::sync::{Arc, Mutex};

use serde_json::json;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::client::{CommonDeviceLog, WorkloadClient};
use self::model::{MODES, Model, parse_id};
use self::verify::{Inbox, TopicInbox, receive, verify_common_device, verify_lists};
use crate::harness::{Consumer, Gateway, HttpClient, PASSWORD, SeededRng, eventually};

const CLIENTS_PER_TENANT: usize = 8;
const DEVICES_PER_CLIENT: usize = 3;
/// Each client ends with this fraction (1/n) of its requests on the common device, concurrently with all other clients.
const CONTENTION_DIVISOR: usize = 10;
const TYPES: [&str; 5] = ["t0", "t1", "t2", "t3", "t4"];
/// The types that the topic `typed` selects. Its messages keep only `COPIED_FRAGMENT`.
const FILTERED_TYPES: [&str; 2] = ["t1", "t3"];
const COPIED_FRAGMENT: &str = "c8y_Kept";
const OTHER_FRAGMENT: &str = "c8y_Other";
const SEVERITIES: [&str; 4] = ["CRITICAL", "MAJOR", "MINOR", "WARNING"];
const STATUSES: [&str; 3] = ["ACTIVE", "ACKNOWLEDGED", "CLEARED"];
/// The model's key for an alarm's first occurrence time, which clients see once the alarm has repeated.
const FIRST_OCCURRENCE: &str = "~first";
const RELATIONS: [&str; 6] =
    ["childDevices", "childAssets", "childAdditions", "deviceParents", "assetParents", "additionParents"];

/// The tenants, each with its administrator.
const TENANTS: [(&str, &str); 2] = [("edge", "edge/admin"), ("north", "north/keeper")];

/// Creates a tenant's subscriptions and connects its consumers: an exclusive one for all messages, three that share the
/// filtered and transformed messages, and an exclusive one for the devices that have their own subscription.
async fn start_consumers(
    gateway: &Gateway,
    (tenant, user): (&'static str, &str),
    rng: &mut SeededRng,
    stop: &CancellationToken,
    consumers: &mut JoinSet<()>,
) -> Vec<TopicInbox> {
    let apis = ["measurements", "events", "alarms", "operations", "managedobjects"];
    let common = json!({"name": "common", "c8y_IsDevice": {}});
    let common = gateway.post("/inventory/managedObjects", &common).user(user, PASSWORD).await.expect(201).json();
    for subscription in [
        json!({"context": "tenant", "subscription": "all", "subscriptionFilter": {"apis": apis}}),
        json!({
            "context": "tenant",
            "subscription": "typed",
            "subscriptionFilter": {"apis": apis[..3], "typeFilter": format!("'{}' or '{}'", FILTERED_TYPES[0], FILTERED_TYPES[1])},
            "fragmentsToCopy": [COPIED_FRAGMENT],
        }),
        json!({"context": "mo", "subscription": "own", "source": {"id": common["id"]}}),
    ] {
        gateway.post("/notification2/subscriptions", &subscription).user(user, PASSWORD).await.expect(201);
    }
    let mut topics = Vec::new();
    for (name, members) in
        [("all", &[""][..]), ("typed", &["&consumer=a", "&consumer=b", "&consumer=c"]), ("own", &[""])]
    {
        let request = json!({"subscription": name, "subscriber": "history", "shared": members.len() > 1});
        let token = gateway.post("/notification2/token", &request).user(user, PASSWORD).await.expect(200).json();
        let inbox = Arc::new(Mutex::new(Inbox::default()));
        for member in members {
            let token = token["token"].as_str().unwrap();
            let url = format!("ws://{}/notification2/consumer/?token={token}{member}", gateway.addr);
            // The topic only stores messages after the first connection, so connect once and close.
            Consumer::connect(&url).await.unwrap_or_else(|status| panic!("{status}")).close().await;
            consumers.spawn(receive(url, tenant, inbox.clone(), rng.split(), stop.clone()));
        }
        topics.push(TopicInbox { tenant, common: parse_id(&common["id"]), name, inbox });
    }
    topics
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notifications_and_lists_match_the_model() {
    let requests: usize = std::env::var("TIDEGATE_HISTORY_REQUESTS").map_or(10_000, |number| number.parse().unwrap());
    let mut rng = SeededRng::new("TIDEGATE_HISTORY_SEED");
    let seed = rng.seed();
    eprintln!("history: {requests} requests, seed {seed}");
    let gateway = Gateway::start().await;
    gateway.tenant("north").await;
    let stop = CancellationToken::new();
    let mut consumers = JoinSet::new();
    let mut topics = Vec::new();
    let mut foreign_devices = Vec::new();
    for tenant in TENANTS {
        // Create it before the subscriptions, so that it causes no notification.
        let foreign_device = gateway.post("/inventory/managedObjects", &json!({})).user(tenant.1, PASSWORD);
        foreign_devices.push(parse_id(&foreign_device.await.expect(201).json()["id"]));
        topics.extend(start_consumers(&gateway, tenant, &mut rng, &stop, &mut consumers).await);
    }
    let per_client = requests / (2 * CLIENTS_PER_TENANT);
    let barrier = Arc::new(Barrier::new(2 * CLIENTS_PER_TENANT));
    let mut clients = JoinSet::new();
    for (index, (tenant, user)) in TENANTS.into_iter().enumerate() {
        for client in 0..CLIENTS_PER_TENANT {
            let mut workload_client = WorkloadClient {
                tenant,
                user: user.to_owned(),
                http: HttpClient::pooled(),
                addr: gateway.addr,
                rng: rng.split(),
                model: Model::default(),
                foreign_device: foreign_devices[1 - index],
                common: topics.iter().find(|topic| topic.tenant == tenant).unwrap().common,
                common_log: CommonDeviceLog { name: format!("client{client}"), ..CommonDeviceLog::default() },
                text_counter: 0,
            };
            let barrier = barrier.clone();
            clients.spawn(async move {
                for _ in 0..DEVICES_PER_CLIENT {
                    workload_client.create_device(Some(MODES[0])).await;
                }
                for _ in 0..per_client - per_client / CONTENTION_DIVISOR {
                    workload_client.step().await;
                }
                barrier.wait().await;
                for _ in 0..per_client / CONTENTION_DIVISOR {
                    workload_client.use_common_device().await;
                }
                workload_client
            });
        }
    }
    let started = std::time::Instant::now();
    let workload_clients = clients.join_all().await;
    let sent_in = started.elapsed();
    for topic in &topics {
        let expected = topic.expected_count(&workload_clients);
        eventually(&format!("seed {seed}: {}/{} has {expected} messages", topic.tenant, topic.name), async || {
            (topic.inbox.lock().unwrap().ids.len() >= expected).then_some(())
        })
        .await;
    }
    // A consumer records each message before it acknowledges it, so this includes any unexpected ones.
    let are_acknowledged = async || (gateway.metric("tidegate_backlog_messages").await == 0.0).then_some(());
    eventually("all messages are acknowledged", are_acknowledged).await;
    stop.cancel();
    consumers.join_all().await;
    topics.iter().for_each(|topic| topic.verify(&workload_clients, seed));
    topics
        .iter()
        .filter(|topic| topic.name == "own")
        .for_each(|topic| topic.verify_common_notifications(&workload_clients, seed));
    for (index, (tenant, user)) in TENANTS.into_iter().enumerate() {
        let path = format!("/inventory/managedObjects/{}", foreign_devices[index]);
        gateway.delete(&path).user(user, PASSWORD).await.expect(204);
        verify_lists(&workload_clients, tenant, seed).await;
        verify_common_device(&workload_clients, tenant, seed).await;
    }
    for topic in &topics {
        let inbox = topic.inbox.lock().unwrap();
        let tenant = topic.tenant;
        let name = topic.name;
        let redelivered = inbox.redelivered;
        eprintln!("history: {tenant}/{name}: {} messages, {redelivered} redelivered", inbox.ids.len());
        assert!(inbox.ids.len() > requests / 20, "{tenant}/{name} received too few messages");
    }
    let stored: usize = workload_clients.iter().map(|workload_client| workload_client.model.stored.len()).sum();
    eprintln!("history: {stored} objects are left; sent in {sent_in:.1?}, done in {:.1?}", started.elapsed());
}
