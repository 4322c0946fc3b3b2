//! Sends random requests for many devices to the ingest APIs, and compares the results with a model. Notifications and
//! lists must match the model, each device's messages must arrive in order, and tenants must stay isolated. All clients
//! of a tenant also share one common device, on which no update may be lost.
//!
//! `TIDEGATE_HISTORY_REQUESTS` sets the number of requests. `TIDEGATE_HISTORY_SEED` reproduces a failed run.
#![allow(clippy::print_stderr, reason = "prints the seed, to reproduce a failed run")]

mod author;
mod judge;
mod model;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::author::{Author, Crowd};
use self::judge::{Inbox, Topic, judge_common, judge_lists, receive};
use self::model::{MODES, Model, number};
use crate::harness::{Consumer, Dice, Gateway, Http, PASSWORD, eventually};

const CLIENTS_EACH: usize = 8;
const DEVICES_EACH: usize = 3;
/// Each client ends with this fraction (1/n) of its requests on the common device, concurrently with all other clients.
const RUSH: usize = 10;
const TYPES: [&str; 5] = ["t0", "t1", "t2", "t3", "t4"];
/// The types that the topic `typed` selects. Its messages keep only `COPIED_FRAGMENT`.
const WANTED: [&str; 2] = ["t1", "t3"];
const KEPT: &str = "c8y_Kept";
const OTHER: &str = "c8y_Other";
const SEVERITIES: [&str; 4] = ["CRITICAL", "MAJOR", "MINOR", "WARNING"];
const STATUSES: [&str; 3] = ["ACTIVE", "ACKNOWLEDGED", "CLEARED"];
/// The model's key for an alarm's first occurrence time, which clients see once the alarm has repeated.
const FIRST: &str = "~first";
const RELATIONS: [&str; 6] =
    ["childDevices", "childAssets", "childAdditions", "deviceParents", "assetParents", "additionParents"];

/// The tenants, each with its administrator.
const TENANTS: [(&str, &str); 2] = [("edge", "edge/admin"), ("north", "north/keeper")];

/// Creates a tenant's subscriptions and connects its consumers: an exclusive one for all messages, three that share the
/// filtered and transformed messages, and an exclusive one for the devices that have their own subscription.
async fn consume(
    gateway: &Gateway,
    (tenant, user): (&'static str, &str),
    dice: &mut Dice,
    over: &CancellationToken,
    consumers: &mut JoinSet<()>,
) -> Vec<Topic> {
    let apis = ["measurements", "events", "alarms", "operations", "managedobjects"];
    let common = json!({"name": "common", "c8y_IsDevice": {}});
    let common = gateway.post("/inventory/managedObjects", &common).user(user, PASSWORD).await.expect(201).json();
    for subscription in [
        json!({"context": "tenant", "subscription": "all", "subscriptionFilter": {"apis": apis}}),
        json!({
            "context": "tenant",
            "subscription": "typed",
            "subscriptionFilter": {"apis": apis[..3], "typeFilter": format!("'{}' or '{}'", WANTED[0], WANTED[1])},
            "fragmentsToCopy": [KEPT],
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
            consumers.spawn(receive(url, tenant, inbox.clone(), dice.split(), over.clone()));
        }
        topics.push(Topic { tenant, common: number(&common["id"]), name, inbox });
    }
    topics
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_of_many_devices_equals_its_model_in_consumers_and_lists() {
    let requests: usize = std::env::var("TIDEGATE_HISTORY_REQUESTS").map_or(10_000, |number| number.parse().unwrap());
    let mut dice = Dice::new("TIDEGATE_HISTORY_SEED");
    let seed = dice.seed();
    eprintln!("history: {requests} requests, seed {seed}");
    let gateway = Gateway::start().await;
    gateway.tenant("north").await;
    let over = CancellationToken::new();
    let mut consumers = JoinSet::new();
    let mut topics = Vec::new();
    let mut aliens = Vec::new();
    for tenant in TENANTS {
        // Create it before the subscriptions, so that it causes no notification.
        let alien = gateway.post("/inventory/managedObjects", &json!({})).user(tenant.1, PASSWORD);
        aliens.push(number(&alien.await.expect(201).json()["id"]));
        topics.extend(consume(&gateway, tenant, &mut dice, &over, &mut consumers).await);
    }
    let each = requests / (2 * CLIENTS_EACH);
    let rush = Arc::new(Barrier::new(2 * CLIENTS_EACH));
    let mut clients = JoinSet::new();
    for (at, (tenant, user)) in TENANTS.into_iter().enumerate() {
        for client in 0..CLIENTS_EACH {
            let mut author = Author {
                tenant,
                user: user.to_owned(),
                http: Http::pooled(),
                addr: gateway.addr,
                dice: dice.split(),
                model: Model::default(),
                alien: aliens[1 - at],
                common: topics.iter().find(|topic| topic.tenant == tenant).unwrap().common,
                crowd: Crowd { name: format!("client{client}"), ..Crowd::default() },
                texts: 0,
            };
            let rush = rush.clone();
            clients.spawn(async move {
                for _ in 0..DEVICES_EACH {
                    author.create_device(Some(MODES[0])).await;
                }
                for _ in 0..each - each / RUSH {
                    author.act().await;
                }
                rush.wait().await;
                for _ in 0..each / RUSH {
                    author.crowd().await;
                }
                author
            });
        }
    }
    let started = std::time::Instant::now();
    let authors = clients.join_all().await;
    let sent_in = started.elapsed();
    for topic in &topics {
        let owed = topic.owed(&authors);
        eventually(&format!("seed {seed}: {}/{} has {owed} messages", topic.tenant, topic.name), async || {
            (topic.inbox.lock().unwrap().ids.len() >= owed).then_some(())
        })
        .await;
    }
    // Give unexpected messages time to arrive.
    tokio::time::sleep(Duration::from_millis(300)).await;
    over.cancel();
    consumers.join_all().await;
    topics.iter().for_each(|topic| topic.judge(&authors, seed));
    topics.iter().filter(|topic| topic.name == "own").for_each(|topic| topic.judge_crowd(&authors, seed));
    for (at, (tenant, user)) in TENANTS.into_iter().enumerate() {
        let path = format!("/inventory/managedObjects/{}", aliens[at]);
        gateway.delete(&path).user(user, PASSWORD).await.expect(204);
        judge_lists(&authors, tenant, seed).await;
        judge_common(&authors, tenant, seed).await;
    }
    for topic in &topics {
        let inbox = topic.inbox.lock().unwrap();
        let (tenant, name, redelivered) = (topic.tenant, topic.name, inbox.redelivered);
        eprintln!("history: {tenant}/{name}: {} messages, {redelivered} redelivered", inbox.ids.len());
        assert!(inbox.ids.len() > requests / 20, "{tenant}/{name} received too few messages");
    }
    let stored: usize = authors.iter().map(|author| author.model.stored.len()).sum();
    eprintln!("history: {stored} objects are left; sent in {sent_in:.1?}, done in {:.1?}", started.elapsed());
}
