//! The listeners of c8y_api and pyc8y: reconnecting after a lost connection or a gateway crash, and shared
//! subscriptions.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::cutter::Cutter;
use super::peer::{Peer, Site};
use crate::harness::{Gateway, eventually, forwarded, measurement, value_of};

const CLIENTS: [&str; 2] = ["c8y_api", "pyc8y"];

/// The values of a listener's messages, without duplicates, in order of first arrival.
fn values(listener: &Peer) -> Vec<u64> {
    let mut seen = HashSet::new();
    let messages = listener.events("message");
    messages.iter().map(|message| value_of(&message["body"])).filter(|value| seen.insert(*value)).collect()
}

/// Asserts that no message was redelivered after its acknowledgement. Acknowledgements sent during one of the `outages`
/// (start and end in Unix seconds), or up to 250 ms before it, may have been lost and are exempt.
fn assert_acknowledged_ones_stay_away(listener: &Peer, breaks: &[(f64, f64)]) {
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
        let is_quiet = |time: &f64| breaks.iter().all(|(from, to)| *time < from - 0.25 || time > to);
        if sent.get(&message["ack"].to_string()).is_some_and(is_quiet) {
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
async fn listeners_go_on_after_their_connection_was_cut() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Cut", &device)).await;
    let cutter = Cutter::before(gateway.addr).await;
    let site = Site::by_way_of(&gateway, cutter.addr);
    let mut listeners = Vec::new();
    for client in CLIENTS {
        listeners.push(Peer::listener(&site, client, "Cut", &client.replace('_', ""), "exclusive").await);
    }
    let (mut value, mut breaks) = (0, Vec::new());
    for round in 1..=3 {
        for _ in 0..20 {
            value += 1;
            gateway.measure(&device, "t", value).await;
        }
        for listener in &mut listeners {
            listener.until("message", value as usize / 2).await;
        }
        let cut = now();
        cutter.cut();
        for listener in &mut listeners {
            listener.until("connected", round + 1).await;
        }
        breaks.push((cut, now()));
    }
    let expected: Vec<_> = (1..=value).collect();
    for listener in &mut listeners {
        eventually("all messages", async || (values(listener).len() == expected.len()).then_some(())).await;
        listener.stop().await;
        assert_eq!(values(listener), expected, "nothing is lost, and in order");
        assert_acknowledged_ones_stay_away(listener, &breaks);
    }
}

// Every measurement that got a 201 is delivered in order, and acknowledged ones are not redelivered.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn listeners_go_on_after_their_gateway_was_killed() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Kill", &device)).await;
    let site = Site::plain(&gateway);
    let mut listeners = Vec::new();
    for client in CLIENTS {
        listeners.push(Peer::listener(&site, client, "Kill", &client.replace('_', ""), "exclusive").await);
    }
    let producer = gateway.producer();
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let production = tokio::spawn(async move {
        let mut promised = Vec::new();
        for value in 1.. {
            if stopped.try_recv().is_ok() {
                break;
            }
            match producer.post(&measurement(&device, "t", value), "PERSISTENT").await {
                Ok(201) => promised.push(value),
                Ok(status) => panic!("{status}"),
                // The measurement may have been stored anyway.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        promised
    });
    for listener in &mut listeners {
        listener.until("acked", 30).await;
    }
    let killed = now();
    gateway.kill9();
    gateway.restart_process().await;
    let restarted = now();
    for listener in &mut listeners {
        let (before, connected) = (listener.events("acked").len(), listener.events("connected").len());
        listener.until("connected", connected.max(2)).await;
        listener.until("acked", before + 30).await;
    }
    stop.send(()).unwrap();
    let promised = production.await.unwrap();
    for listener in &mut listeners {
        let has_last = async || values(listener).contains(promised.last().unwrap()).then_some(());
        eventually("the last message", has_last).await;
        listener.stop().await;
        let seen = values(listener);
        assert!(seen.is_sorted(), "in order");
        let lost: Vec<_> = promised.iter().filter(|value| !seen.contains(value)).collect();
        assert!(lost.is_empty(), "{lost:?}");
        assert_acknowledged_ones_stay_away(listener, &[(killed, restarted)]);
    }
}

/// The received messages by device, as pairs of member index and value, in each member's order.
fn shares(members: &[Peer]) -> BTreeMap<String, Vec<(usize, u64)>> {
    let mut shares: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (at, member) in members.iter().enumerate() {
        for message in member.events("message") {
            let source = message["source"].as_str().unwrap();
            let device = source.strip_prefix("/edge/measurements/").unwrap().to_owned();
            shares.entry(device).or_default().push((at, value_of(&message["body"])));
        }
    }
    shares
}

/// Waits until the members have acknowledged `count` messages in total.
async fn until_acknowledged(members: &[Peer], count: usize) {
    let acknowledged = async || members.iter().map(|member| member.events("acked").len()).sum::<usize>() >= count;
    eventually(&format!("{count} acknowledgements"), async || acknowledged().await.then_some(())).await;
}

// Each message is delivered once, and all messages of a device go to one member in order. When a member leaves, the
// others take over.
async fn share(client: &str) {
    let gateway = Gateway::start().await;
    let mut devices = Vec::new();
    // Enough devices that every member almost certainly gets some.
    for at in 0..24 {
        let device = gateway.device(&format!("pump {at}")).await;
        gateway.subscribe(&forwarded("Shared", &device)).await;
        devices.push(device);
    }
    let site = Site::plain(&gateway);
    let mut members = Vec::new();
    for kind in ["member", "member", "shared"] {
        members.push(Peer::listener(&site, client, "Shared", "crew", kind).await);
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
    until_acknowledged(&members, total).await;
    let first = shares(&members);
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
    members[0].until("held", 1).await;
    members[0].stop().await;
    until_acknowledged(&members, total).await;
    // The second member crashes.
    members[1].signal("KILL");
    members[1].gone().await;
    let total = round().await;
    until_acknowledged(&members, total).await;

    for (device, mut share) in shares(&members) {
        share.sort_unstable_by_key(|(_, value)| *value);
        let got: Vec<_> = share.iter().map(|(_, value)| *value).collect();
        assert_eq!(got, (1..=9).collect::<Vec<_>>(), "each message of {device} once");
        let at: Vec<_> = share.iter().map(|(member, _)| *member).collect();
        assert_eq!(at[6..], [2, 2, 2], "the last member gets all messages of {device}");
        if first[&device][0].0 != 0 {
            assert_eq!(at[..6], [first[&device][0].0; 6], "{device} stays with its member");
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
async fn members_of_c8y_api_share_and_take_over() {
    share("c8y_api").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn members_of_pyc8y_share_and_take_over() {
    share("pyc8y").await;
}

// Every shared listener unsubscribes when it stops. The first succeeds, and the others find the consumer already
// removed.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn shared_listeners_that_stop_together_unsubscribe_once() {
    let gateway = Gateway::start().await;
    let site = Site::plain(&gateway);
    for client in CLIENTS {
        let mut members = Vec::new();
        for _ in 0..2 {
            members.push(Peer::listener(&site, client, "Together", "crew", "shared").await);
        }
        for member in &members {
            member.signal("TERM");
        }
        for member in &mut members {
            member.ended().await;
        }
        let token = gateway.shared_token("Together", "crew").await;
        assert!(gateway.unsubscribe(&token).await.status >= 500, "{client}");
    }
}
