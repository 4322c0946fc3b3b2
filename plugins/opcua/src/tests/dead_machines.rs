//! A server in front of several machines, of which one does not answer.

use serde_json::{Value as Json, json};

use super::helpers::{assert_contains, double, new_site, node};
use crate::binary::{DataType, Value};
use crate::connection::service::Service;
use crate::simulation::server::encode;
use crate::simulation::site::Site;
use crate::wit::DeviceValue::Number;

const DEAD_COUNT: usize = 20;

/// The device `plc` has `level`. Before it, `device` has the nodes `d0`, `d1` and so on, which are still alive.
fn site_with_machine(mut settings: Json, device: &str, value: &[u8]) -> Site {
    let names: Vec<_> = (0..DEAD_COUNT).map(|number| format!("d{number}")).collect();
    let mut nodes = Vec::new();
    for (name, device) in names.iter().map(|name| (name.as_str(), device)).chain([("level", "plc")]) {
        nodes.push(json!({"name": name, "node": node(name)["node"], "device": device, "writable": true}));
    }
    settings["nodes"] = json!(nodes);
    let mut site = new_site(settings);
    names.iter().for_each(|name| site.set(name, value.to_vec()));
    site
}

fn cut_power(site: &mut Site) {
    site.server.dead_nodes = (0..DEAD_COUNT).map(|number| format!("ns=1;s=d{number}")).collect();
}

/// Checks that `level` follows each change within `max_seconds`, for more than a minute.
#[track_caller]
fn assert_level_is_live(site: &mut Site, max_seconds: u64) {
    for number in 10..80 {
        site.set("level", double(number.into()));
        site.exchange();
        site.wait_until(max_seconds, |site| site.current("level") == Some(number.into()));
        site.wait(1);
    }
    assert_eq!(site.failure, None);
}

#[test]
fn a_subscription_does_not_wait_for_a_dead_machine() {
    let text = encode(&Value::Text("idle".into()), DataType::String);
    for (value, max_seconds) in [(double(2.0), 0), (text, 4)] {
        let mut site = site_with_machine(json!({}), "plc", &value);
        site.server.is_sequential = true;
        cut_power(&mut site);
        site.connect();
        site.wait_until(max_seconds, |site| site.current("level") == Some(1.5));
        assert_level_is_live(&mut site, 0);
        site.assert_problem("`d19` at ns=1;s=d19: BadNoCommunication");
        site.server.dead_nodes.clear();
        site.wait_until(1, |site| site.problems.is_empty());
    }
}

#[test]
fn a_read_that_has_blocked_the_server_is_not_repeated() {
    let mut site = site_with_machine(json!({}), "plc", &encode(&Value::Text("idle".into()), DataType::String));
    site.server.is_sequential = true;
    site.server.dead_node_ms = 60_000;
    cut_power(&mut site);
    site.connect();
    site.wait_until(25, |site| site.failure.is_some());
    site.reconnect();
    assert_level_is_live(&mut site, 0);
}

#[test]
fn polls_go_on_without_a_machine_that_dies_and_include_it_again() {
    for (device, dead_node_ms, max_gap) in [("mixer", 1000, 5), ("mixer", 3_600_000, 4), ("plc", 1000, 20)] {
        let mut site = site_with_machine(json!({"poll": true}), device, &double(2.0));
        site.server.dead_node_ms = dead_node_ms;
        site.connect();
        cut_power(&mut site);
        site.set("level", double(3.0));
        site.wait_until(max_gap, |site| site.current("level") == Some(3.0));
        assert_level_is_live(&mut site, 1);
        assert!(!site.numbers("level").contains(&None), "{device}");
        assert_eq!([site.current("d0"), site.current("d19")], [None; 2]);

        site.server.dead_nodes.clear();
        site.wait_until(21, |site| site.problems.is_empty());
        site.wait(1);
        let last_times = ["d0", "d19", "level"].map(|name| site.readings(name).pop().unwrap().0);
        assert_eq!(last_times, [last_times[0]; 3], "they share a poll again");
    }
}

#[test]
fn polls_of_a_sequential_server_cost_at_most_one_reconnection() {
    let mut site = site_with_machine(json!({"poll": true}), "mixer", &double(2.0));
    site.server.is_sequential = true;
    site.server.dead_node_ms = 2000;
    cut_power(&mut site);
    site.connect();
    site.wait_until(25, |site| site.failure.is_some());
    site.reconnect();
    site.wait_until(3, |site| site.current("level") == Some(1.5));
    assert_level_is_live(&mut site, 6);
}

#[test]
fn a_slow_server_is_still_polled_with_one_request() {
    let mut site = site_with_machine(json!({"poll": true}), "plc", &double(2.0));
    site.server.latency_ms = 6000;
    site.connect();
    site.wait(60);
    let times = |name| Vec::from_iter(site.readings(name).into_iter().map(|(time, _)| time).skip(1));
    assert!(times("level").len() >= 6);
    assert_eq!(times("level"), times("d0"));
    assert!(site.problems.is_empty() && site.failure.is_none());
}

#[test]
fn a_write_to_a_dead_machine_holds_back_only_its_own_device() {
    let mut site = site_with_machine(json!({}), "mixer", &double(2.0));
    site.server.dead_node_ms = 20_000;
    cut_power(&mut site);
    site.connect();
    site.send_command(1, "mixer", "d0", Number(5.0));
    site.send_command(2, "mixer", "d1", Number(5.0));
    site.send_command(3, "plc", "level", Number(5.0));
    site.wait(2);
    assert_eq!(Vec::from_iter(site.results.drain(..).map(|result| (result.id, result.failure))), [(3, None)]);
    assert_eq!(site.commands[0].id, 2);
    site.wait_until(45, |site| site.results.len() == 2);
    assert_contains(
        site.results[0].failure.as_ref().unwrap(),
        "it may have been written, but reads back as BadTimeout",
    );
    assert_level_is_live(&mut site, 0);
    assert_eq!(site.count_calls(Service::Write), 3);
}

#[test]
fn queries_give_up_on_a_dead_machine() {
    let mut site = site_with_machine(json!({}), "mixer", &double(2.0));
    site.server.is_sequential = true;
    cut_power(&mut site);
    site.connect();
    let listing = site.query(&json!({"recursive": true})).unwrap();
    assert_eq!((listing["nodes"].as_array().unwrap().len(), &listing["truncated"]), (DEAD_COUNT + 2, &json!(false)));
    let last_dead = &listing["nodes"][DEAD_COUNT];
    assert_eq!(
        json!([last_dead["type"], last_dead["supported"], last_dead["status"]]),
        json!(["Double", true, "BadTimeout"])
    );
    let values = site.query(&json!({"read": site.server.dead_nodes})).unwrap();
    assert_eq!([&values["nodes"][0]["status"], &values["nodes"][19]["status"]], ["BadNoCommunication", "BadTimeout"]);
    assert_level_is_live(&mut site, 0);
}
