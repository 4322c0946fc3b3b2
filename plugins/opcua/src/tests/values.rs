//! Times, quality, namespaces, and many nodes.

use serde_json::json;

use super::helpers::{byte_array, connected, double, new_site, node};
use crate::binary::{DataType, Status, Value, Writer};
use crate::connection::service::Service;
use crate::simulation::server::{encode, encode_status};
use crate::simulation::site::START_MS;
use crate::wit::{DeviceValue, Event};

const YEAR_MS: i64 = 365 * 86_400_000;

fn sample(number: f64, status: u32, since_start_ms: i64) -> Vec<u8> {
    Writer(vec![7, 11]).f64(number).u32(status).time(START_MS + since_start_ms).0.clone()
}

#[test]
fn a_constant_value_stays_current() {
    let mut site = new_site(json!({"refreshSeconds": 60}));
    site.set("level", sample(7.0, 0, -YEAR_MS));
    site.connect();
    site.wait(62);
    // The connection ends, and two attempts fail.
    site.handle(Event::Closed);
    site.handle(Event::Closed);
    site.handle(Event::Closed);
    site.wait(100);
    site.connect();
    assert_eq!(site.readings("level"), [(1, Some(7.0)), (60_000, Some(7.0)), (62_000, None), (162_001, Some(7.0))]);
}

#[test]
fn source_times_are_used_unless_the_reading_would_be_lost() {
    let mut site = connected(json!({}));
    site.wait(60);
    for (source, expected) in
        [(20_000, 20_000), (59_000, 59_000), (58_000, 59_001), (-YEAR_MS, 60_000), (YEAR_MS, 60_001)]
    {
        site.set("level", sample(1.0, 0, source));
        site.exchange();
        assert_eq!(site.readings("level").pop(), Some((expected, Some(1.0))));
    }
    site.host.unix_ms.set(START_MS - YEAR_MS);
    site.set("level", double(2.0));
    site.exchange();
    assert_eq!(site.readings("level").pop(), Some((-YEAR_MS, Some(2.0))));
}

#[test]
fn no_reading_is_dated_in_the_future() {
    for (offset, expected) in [(5000, 59_500), (0, 60_000)] {
        let mut site = connected(json!({}));
        site.server.clock_offset = offset;
        site.wait(60);
        site.set("level", sample(2.0, 0, 64_500));
        site.exchange();
        assert_eq!(site.readings("level").pop(), Some((expected, Some(2.0))));
    }
}

#[test]
fn a_wrong_clock_is_overridden() {
    for (time, offset, problems) in [("source", -30_000, 1), ("gateway", -30_000, 0), ("gateway", -2000, 0)] {
        let mut site = connected(json!({"time": time}));
        site.server.clock_offset = offset;
        site.wait(60);
        site.set("level", sample(2.0, 0, 60_000 + offset));
        site.exchange();
        assert_eq!(site.readings("level").pop(), Some((60_000, Some(2.0))));
        assert_eq!(site.problems.iter().filter(|text| text.contains("by -30 seconds")).count(), problems);
    }
}

#[test]
fn status_codes_become_quality() {
    for (data, accepts_uncertain, expected, problem) in [
        (sample(2.0, 0x808C_0000, 0), true, None, Some("`level` at ns=1;s=level: BadSensorFailure")),
        (sample(2.0, 0x4090_0000, 0), false, None, Some("UncertainLastUsableValue; to use")),
        (sample(2.0, 0x4090_0000, 0), true, Some(2.0), None),
        (sample(2.0, 0x0480, 0), false, Some(2.0), Some("raise `queue`")),
        (double(f64::NAN), false, None, None),
    ] {
        let mut site = connected(json!({"acceptUncertain": accepts_uncertain}));
        site.set("level", data);
        site.exchange();
        assert_eq!(site.numbers("level"), [Some(1.5), expected]);
        match problem {
            Some(problem) => site.assert_problem(problem),
            None => assert!(site.problems.is_empty()),
        }
    }
}

#[test]
fn a_bad_node_costs_only_itself_and_is_tried_again() {
    let mut nodes = ["late", "structure", "long", "list", "list_0", "level"].map(node).to_vec();
    nodes.push(json!({"name": "foreign", "node": "nsu=urn:absent;i=1"}));
    let mut site = new_site(json!({"nodes": nodes}));
    site.set("structure", vec![1, 22, 0, 0, 0]);
    site.set("long", byte_array(&[0; 65]));
    site.set("list", byte_array(&[0]));
    site.connect();
    site.assert_problem("`late` at ns=1;s=late: BadNodeIdUnknown; the node does not exist");
    site.assert_problem("s=structure: the type Structure is not supported");
    site.assert_problem("s=long: arrays of more than 64");
    site.assert_problem("s=list: another node has the name");
    site.assert_problem("the server has no namespace urn:absent");
    site.set("late", double(3.0));
    site.wait(30);
    assert_eq!([site.numbers("level"), site.numbers("late")], [vec![Some(1.5)], vec![None, Some(3.0)]]);
    assert_eq!(site.problems.len(), 5);
}

#[test]
fn a_replaced_node_is_subscribed_again() {
    let mut site = connected(json!({}));
    site.server.variables.clear();
    site.wait(31);
    assert!(site.write(DeviceValue::Number(1.0)).unwrap().starts_with("nothing was written"));
    assert_eq!(site.failure, None);
    site.server.subscription.items.clear();
    site.set("level", double(2.0));
    site.wait(30);
    site.assert_failure("replaced nodes");
}

#[test]
fn missing_elements_of_an_array_are_unavailable() {
    let mut site = new_site(json!({}));
    site.set("level", byte_array(&[1, 2]));
    site.connect();
    for data in [byte_array(&[3]), encode_status(Status(0x8000_0000))] {
        site.set("level", data);
        site.exchange();
    }
    assert_eq!(site.numbers("level_0"), [Some(1.0), Some(3.0), None]);
    assert_eq!(site.numbers("level_1"), [Some(2.0), None]);
}

#[test]
fn elements_from_before_a_restart_become_unavailable() {
    for data in [byte_array(&[3]), byte_array(&[]), byte_array(&[0; 65]), encode_status(Status(0x8000_0000))] {
        let mut site = new_site(json!({}));
        site.set("level", byte_array(&[1, 2]));
        site.connect();
        site.set("level", data);
        site.restart(&[node("level")]);
        assert_eq!(site.numbers("level_1"), [Some(2.0), None]);
    }
}

#[test]
fn an_index_that_has_moved_is_refused_once_its_nodes_change() {
    let mut site = connected(json!({}));
    site.restart(&[node("level"), node("second")]);
    site.server.namespaces.swap(1, 2);
    site.server.variables.insert("ns=2;s=level".into(), double(2.0));
    site.restart(&[node("second"), node("level")]);
    for _ in 0..2 {
        site.restart(&[node("level"), node("third")]);
        site.assert_problem("s=third: `ns=1` was urn:plc, and now is urn:other");
    }
    assert_eq!(site.numbers("level"), [Some(1.5), Some(1.5), Some(2.0), None, None]);
}

#[test]
fn array_elements_and_listed_problems_are_limited() {
    let names: Vec<_> = (0..220).map(|number| format!("a{number}")).collect();
    let mut site = new_site(json!({"nodes": Vec::from_iter(names.iter().map(|name| node(name)))}));
    names.iter().for_each(|name| site.set(name, byte_array(&[0; 64])));
    site.connect();
    site.assert_problem("s=a156: the input's arrays have more than 10000 elements");
    site.assert_problem("further nodes with problems: 14");
}

#[test]
fn an_index_keeps_its_namespace_across_restarts_of_both_sides() {
    let mut running = connected(json!({}));
    running.server.namespaces.swap(1, 2);
    running.wait(5);
    running.assert_failure("reordered its namespaces");
    let mut restarted = new_site(json!({}));
    restarted.host.memory.replace(running.host.memory.borrow().clone());
    restarted.server.namespaces.swap(1, 2);
    for mut site in [running, restarted] {
        site.server.variables.insert("ns=2;s=level".into(), double(2.0));
        site.reconnect();
        assert_eq!(site.numbers("level").pop(), Some(Some(2.0)));
        site.assert_problem("`ns=1` still stands for urn:plc");
        assert_eq!(site.write(DeviceValue::Number(3.0)), None);

        site.server.namespaces.pop();
        site.reconnect();
        assert!(site.write(DeviceValue::Number(4.0)).unwrap().contains("no namespace urn:plc"));
        assert_eq!(Vec::from_iter(site.server.variables.into_values()), [double(1.5), double(3.0)]);
    }
}

#[test]
fn requests_are_split_by_stated_and_by_unstated_limits() {
    for is_stated in [true, false] {
        let nodes = (0..2000).map(|number| json!({"name": format!("v{number}"), "node": "ns=1;s=level"}));
        let mut site = new_site(json!({"security": "none", "nodes": Vec::from_iter(nodes)}));
        site.server.max_operations = 70;
        for id in ["i=11705", "i=11712", "i=11714"].into_iter().filter(|_| is_stated) {
            site.server.variables.insert(id.into(), encode(&Value::Unsigned(70), DataType::UInt32));
        }
        site.connect();
        let refusals = site.server.calls.iter().filter(|(_, status)| status.is_bad()).count();
        assert_eq!(refusals, if is_stated { 0 } else { 6 });
        site.messages.clear();
        site.set("level", double(2.0));
        site.wait(1);
        let bodies = site.messages.iter().flat_map(|message| &message.measurements);
        assert_eq!(Vec::from_iter(bodies.map(|body| body.to_json().matches(":2}").count())), [990, 990, 20]);
        assert!(site.messages.iter().all(|message| message.settables.is_none()));
    }
}

#[test]
fn the_longest_names_and_texts_fit_the_gateways_limits() {
    let long = "x".repeat(200);
    let nodes = (0..3000).map(|number| json!({"name": format!("{number:0128}"), "node": format!("ns=1;s={long}")}));
    let mut site = new_site(json!({"security": "none", "poll": true, "nodes": Vec::from_iter(nodes)}));
    site.set(&long, encode(&Value::Text("é".repeat(200)), DataType::String));
    site.connect();
    let texts = site.messages.iter().flat_map(|message| &message.discrete[1..]).map(|(_, values)| values.len());
    assert_eq!(texts.sum::<usize>(), 3000);
}

#[test]
fn revisions_that_can_lose_changes_are_shown() {
    for (seconds, min_interval_ms, max_queue_size, expected) in [
        (0.1, 1000.0, 1, Some("samples `level` every 1000 ms with a queue of 1, and publishes every 1000 ms")),
        (0.01, 0.0, 5, Some("samples `level` every 10 ms with a queue of 5, and publishes every 100 ms")),
        (1.0, 1024.0, 1, None),
        (0.0, 1000.0, 10, None),
    ] {
        let mut site = new_site(json!({"seconds": seconds}));
        site.server.min_interval_ms = min_interval_ms;
        site.server.max_queue_size = max_queue_size;
        site.connect();
        match expected {
            Some(problem) => site.assert_problem(problem),
            None => assert!(site.problems.is_empty(), "{:?}", site.problems),
        }
    }
}

#[test]
fn a_revised_interval_does_not_delay_repetitions() {
    let mut site = new_site(json!({"seconds": 0.1, "refreshSeconds": 10}));
    site.server.min_interval_ms = 1000.0;
    site.connect();
    site.wait(20);
    assert_eq!(site.readings("level"), [1, 10_000, 20_000].map(|time| (time, Some(1.5))));
}

#[test]
fn polling_reports_every_read() {
    let mut site = connected(json!({"poll": true, "seconds": 2}));
    site.wait(5);
    assert_eq!(site.readings("level"), [1, 2000, 4000].map(|time| (time, Some(1.5))));
    assert_eq!(site.count_calls(Service::CreateSubscription), 0);
}
