//! The listeners of c8y_api and pyc8y: reconnecting after a lost connection or a gateway crash, and shared
//! subscriptions.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::client_script::{ClientScript, ScriptTarget};
use super::proxy::CuttingProxy;
use crate::harness::{Gateway, eventually, measurement, measurement_subscription, value_of};

const CLIENTS: [&str; 2] = ["c8y_api", "pyc8y"];

/// The values of a listener's messages, without duplicates, in order of first arrival.
fn values(listener: &ClientScript) -> Vec<u64> {
    let mut seen = HashSet::new();
    let messages = listener.events("message");
    messages.iter().map(|message| value_of(&message["body"])).filter(|value| seen.insert(*value)).collect()
}

/// Asserts that no message was redelivered after its acknowledgement. Acknowledgements sent during one of the `outages`
/// (start and end in Unix seconds), or up to 250 ms before it, may have been lost and are exempt.
fn assert_no_redelivery(listener: &ClientScript, outages: &[(f64, f64)]) {
    let sent: HashMap<_, _> = listener
        .events("acked")
        .into_iter()
        .map(|event| (event["ack"].to_string(), event["time"].as_f64().unwrap()))
        .collect();
    let mut acknowledged = HashSet::new();
    for message in listener.events("message") {
        let value = value_of(&message["body"]);
        assert!(!acknowledged.contains(&value), "{value} was redelivered after it was acknowledged");
        // An acknowledgement id belongs to one connection.
        let is_outside_outages = |time: &f64| outages.iter().all(|(from, to)| *time < from - 0.25 || time > to);
        if sent.get(&message["ack"].to_string()).is_some_and(is_outside_outages) {
            acknowledged.insert(value);
        }
    }
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

// The listeners reconnect by themselves, and no message is lost or reordered.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn listeners_resume_after_a_cut_connection() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Cut", &device)).await;
    let proxy = CuttingProxy::start(gateway.addr).await;
    let site = ScriptTarget::via_proxy(&gateway, proxy.addr);
    let mut listeners = Vec::new();
    for client in CLIENTS {
        listeners.push(ClientScript::listener(&site, client, "Cut", &client.replace('_', ""), "exclusive").await);
    }
    let (mut value, mut outages) = (0, Vec::new());
    for round in 1..=3 {
        for _ in 0..20 {
            value += 1;
            gateway.measure(&device, "t", value).await;
        }
        for listener in &mut listeners {
            listener.wait_for("message", value as usize / 2).await;
        }
        let cut = now();
        proxy.cut_connections();
        for listener in &mut listeners {
            listener.wait_for("connected", round + 1).await;
        }
        outages.push((cut, now()));
    }
    let expected: Vec<_> = (1..=value).collect();
    for listener in &mut listeners {
        eventually("all messages", async || (values(listener).len() == expected.len()).then_some(())).await;
        listener.stop().await;
        assert_eq!(values(listener), expected, "nothing is lost, and in order");
        assert_no_redelivery(listener, &outages);
    }
}

// Every measurement that got a 201 is delivered in order, and acknowledged ones are not redelivered.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn listeners_resume_after_a_gateway_kill() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Kill", &device)).await;
    let site = ScriptTarget::plain(&gateway);
    let mut listeners = Vec::new();
    for client in CLIENTS {
        listeners.push(ClientScript::listener(&site, client, "Kill", &client.replace('_', ""), "exclusive").await);
    }
    let producer = gateway.producer();
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let production = tokio::spawn(async move {
        let mut accepted = Vec::new();
        for value in 1.. {
            if stopped.try_recv().is_ok() {
                break;
            }
            match producer.post(&measurement(&device, "t", value), "PERSISTENT").await {
                Ok(201) => accepted.push(value),
                Ok(status) => panic!("{status}"),
                // The measurement may have been stored anyway.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        accepted
    });
    for listener in &mut listeners {
        listener.wait_for("acked", 30).await;
    }
    let killed = now();
    gateway.kill9();
    gateway.start_process().await;
    let restarted = now();
    for listener in &mut listeners {
        let (before, connected) = (listener.events("acked").len(), listener.events("connected").len());
        listener.wait_for("connected", connected.max(2)).await;
        listener.wait_for("acked", before + 30).await;
    }
    stop.send(()).unwrap();
    let accepted = production.await.unwrap();
    for listener in &mut listeners {
        let has_last = async || values(listener).contains(accepted.last().unwrap()).then_some(());
        eventually("the last message", has_last).await;
        listener.stop().await;
        let seen = values(listener);
        assert!(seen.is_sorted(), "in order");
        let lost: Vec<_> = accepted.iter().filter(|value| !seen.contains(value)).collect();
        assert!(lost.is_empty(), "{lost:?}");
        assert_no_redelivery(listener, &[(killed, restarted)]);
    }
}

/// The received messages by device, as pairs of member index and value, in each member's order.
fn messages_by_device(members: &[ClientScript]) -> BTreeMap<String, Vec<(usize, u64)>> {
    let mut messages_by_device: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        for message in member.events("message") {
            let source = message["source"].as_str().unwrap();
            let device = source.strip_prefix("/edge/measurements/").unwrap().to_owned();
            messages_by_device.entry(device).or_default().push((index, value_of(&message["body"])));
        }
    }
    messages_by_device
}

/// Waits until the members have acknowledged `count` messages in total.
async fn wait_for_acks(members: &[ClientScript], count: usize) {
    let acknowledged = async || members.iter().map(|member| member.events("acked").len()).sum::<usize>() >= count;
    eventually(&format!("{count} acknowledgements"), async || acknowledged().await.then_some(())).await;
}

// Each message is delivered once, and all messages of a device go to one member in order. When a member leaves, the
// others take over.
async fn assert_sharing_and_failover(client: &str) {
    let gateway = Gateway::start().await;
    let mut devices = Vec::new();
    // Enough devices that every member almost certainly gets some.
    for index in 0..24 {
        let device = gateway.device(&format!("pump {index}")).await;
        gateway.subscribe(&measurement_subscription("Shared", &device)).await;
        devices.push(device);
    }
    let site = ScriptTarget::plain(&gateway);
    let mut members = Vec::new();
    for kind in ["member", "member", "shared"] {
        members.push(ClientScript::listener(&site, client, "Shared", "crew", kind).await);
    }
    let (mut value, mut total) = (0, 0);
    let mut round = async || {
        for _ in 0..3 {
            value += 1;
            for device in &devices {
                gateway.measure(device, "t", value).await;
                total += 1;
            }
        }
        total
    };

    let total = round().await;
    wait_for_acks(&members, total).await;
    let first = messages_by_device(&members);
    assert_eq!(first.len(), devices.len());
    for (device, share) in &first {
        let owner = share[0].0;
        assert_eq!(share, &[(owner, 1), (owner, 2), (owner, 3)], "{device}");
    }
    let owners: HashSet<_> = first.values().map(|share| share[0].0).collect();
    assert_eq!(owners.len(), 3, "every member gets some devices");

    // The first member stops while handling a message, and leaves. The others get its unacknowledged messages.
    members[0].signal("USR1");
    let total = round().await;
    members[0].wait_for("held", 1).await;
    members[0].stop().await;
    wait_for_acks(&members, total).await;
    // The second member crashes.
    members[1].signal("KILL");
    members[1].wait_for_exit().await;
    let total = round().await;
    wait_for_acks(&members, total).await;

    for (device, mut share) in messages_by_device(&members) {
        share.sort_unstable_by_key(|(_, value)| *value);
        let got: Vec<_> = share.iter().map(|(_, value)| *value).collect();
        assert_eq!(got, (1..=9).collect::<Vec<_>>(), "each message of {device} once");
        let receivers: Vec<_> = share.iter().map(|(member, _)| *member).collect();
        assert_eq!(receivers[6..], [2, 2, 2], "the last member gets all messages of {device}");
        if first[&device][0].0 != 0 {
            assert_eq!(receivers[..6], [first[&device][0].0; 6], "{device} stays with its member");
        }
    }
    for member in &members {
        let mut last: HashMap<Value, u64> = HashMap::new();
        for message in member.events("message") {
            let value = value_of(&message["body"]);
            let before = last.insert(message["source"].clone(), value);
            assert!(before.is_none_or(|before| before < value), "{message} came after {before:?}");
        }
    }

    members[2].stop().await;
    let token = gateway.shared_token("Shared", "crew").await;
    assert!(gateway.unsubscribe(&token).await.status >= 500, "the last member has already unsubscribed");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn c8y_api_shared_listeners_fail_over() {
    assert_sharing_and_failover("c8y_api").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn pyc8y_shared_listeners_fail_over() {
    assert_sharing_and_failover("pyc8y").await;
}

// Every shared listener unsubscribes when it stops. The first succeeds, and the others find the consumer already
// removed.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn shared_listeners_stopping_together_unsubscribe_once() {
    let gateway = Gateway::start().await;
    let site = ScriptTarget::plain(&gateway);
    for client in CLIENTS {
        let mut members = Vec::new();
        for _ in 0..2 {
            members.push(ClientScript::listener(&site, client, "Together", "crew", "shared").await);
        }
        for member in &members {
            member.signal("TERM");
        }
        for member in &mut members {
            member.wait_for_success().await;
        }
        let token = gateway.shared_token("Together", "crew").await;
        assert!(gateway.unsubscribe(&token).await.status >= 500, "{client}");
    }
}
