//! Commands and queries.

use serde_json::json;

use super::helpers::{assert_contains, byte_array, connected, double, new_site};
use crate::binary::{DataType, Status, Value, status};
use crate::connection::service::Service;
use crate::simulation::server::{encode, encode_status};
use crate::simulation::site::Site;
use crate::wit::DeviceValue::{Number, OnOff};

#[test]
fn a_write_has_the_exact_type_and_nothing_else() {
    let integer = |data_type| encode(&Value::Signed(0), data_type);
    let float = || encode(&Value::Float(0.0), DataType::Float);
    for (current, value, expected) in [
        (integer(DataType::Int16), Number(-2.0), Ok(vec![1, 4, 0xFE, 0xFF])),
        (integer(DataType::Byte), Number(255.0), Ok(vec![1, 3, 0xFF])),
        (float(), Number(0.1), Ok(vec![1, 10, 0xCD, 0xCC, 0xCC, 0x3D])),
        (integer(DataType::Byte), Number(256.0), Err("whole numbers from 0 to 255")),
        (integer(DataType::Int32), Number(0.5), Err("whole numbers")),
        (integer(DataType::UInt64), Number(1e16), Err("to 9007199254740991")),
        (float(), Number(1e39), Err("too large")),
        (float(), OnOff(true), Err("does not fit the node's type, Float")),
        (byte_array(&[1]), Number(1.0), Err("only a single")),
    ] {
        let mut site = new_site(json!({}));
        site.set("level", current);
        site.connect();
        let failure = site.write(value);
        assert_eq!(site.count_calls(Service::Write), usize::from(expected.is_ok()));
        match expected {
            Ok(bytes) => assert_eq!((failure, &site.server.variables["ns=1;s=level"]), (None, &bytes)),
            Err(reason) => assert_contains(&failure.unwrap(), reason),
        }
    }
}

#[test]
fn the_settings_and_the_server_can_refuse_a_write() {
    let mut site = connected(json!({"nodes": [{"name": "level", "node": "ns=1;s=level"}]}));
    assert_contains(&site.write(Number(2.0)).unwrap(), "no such node that is `writable`");
    let mut site = connected(json!({"nodes": [{"name": "level", "node": "ns=1;s=level", "writable": true, "max": 5}]}));
    assert_contains(&site.write(Number(6.0)).unwrap(), "outside the node's `min` and `max`");
    site.server.write_status = Status(0x803B_0000);
    assert_contains(&site.write(Number(2.0)).unwrap(), "BadNotWritable; allow the access");
    assert_eq!(site.failure, None);
}

#[test]
fn reading_back_decides_after_an_inconclusive_answer() {
    let mut site = connected(json!({}));
    site.server.write_status = status::TIMEOUT;
    assert_eq!(site.write(Number(2.0)), None);
    site.server.refusal = Some((Service::Write, status::TIMEOUT));
    assert_contains(&site.write(Number(3.0)).unwrap(), "may have been written, but reads back as 2 after BadTimeout");
}

#[test]
fn a_confirmed_write_shows_at_once_and_is_corrected_if_the_subscription_never_sees_it() {
    let mut site = connected(json!({}));
    site.server.subscription.items.clear();
    assert_eq!(site.write(Number(2.0)), None);
    assert_eq!(site.numbers("level"), [Some(1.5), Some(2.0)]);
    site.wait(10);
    assert_eq!(site.numbers("level"), [Some(1.5), Some(2.0), Some(1.5)]);
}

#[test]
fn a_write_without_effect_is_neither_confirmed_nor_repeated() {
    for absolute in [true, false] {
        let mut site = connected(
            json!({"nodes": [{"name": "level", "node": "ns=1;s=level", "writable": true, "absolute": absolute}]}),
        );
        assert_eq!(site.messages[0].traits[0].absolute, absolute);
        site.server.ignores_writes = true;
        assert_eq!(site.write(Number(2.0)).is_some_and(|failure| failure.ends_with("reads back as 1.5")), absolute);
        assert_eq!(site.host.unconfirmed.get().is_none(), absolute);
        site.wait(10);
        assert_eq!(site.count_calls(Service::Write), 1);
        assert_eq!(site.numbers("level"), [Some(1.5); 2], "a rule needs a reading after the write");
    }
}

fn site_with_late_writes(status: Status) -> Site {
    let level = json!({"name": "level", "node": "ns=1;s=level", "writable": true, "absolute": true});
    let mut site = connected(json!({"nodes": [level]}));
    site.server.ignores_writes = true;
    site.server.write_status = status;
    site.send_command(1, "plc", "level", Number(2.0));
    site
}

#[test]
fn a_write_that_takes_effect_later_is_confirmed() {
    for (status, seconds) in [(status::COMPLETES_ASYNCHRONOUSLY, 40), (Status::default(), 3), (status::TIMEOUT, 3)] {
        let mut site = site_with_late_writes(status);
        site.wait(seconds);
        assert!(site.results.is_empty());
        site.set("level", double(2.0));
        site.wait_until(4, |site| !site.results.is_empty());
        assert_eq!((&site.results[0].failure, site.count_calls(Service::Write)), (&None, 1));
    }
}

#[test]
fn a_late_write_gives_way_to_a_newer_one_and_ends_at_last() {
    let mut site = site_with_late_writes(status::COMPLETES_ASYNCHRONOUSLY);
    site.send_command(2, "plc", "level", Number(3.0));
    site.wait(3);
    assert_eq!(site.count_calls(Service::Write), 2);
    assert_contains(&site.results.pop().unwrap().failure.unwrap(), "a newer command has set the value");
    site.wait_until(70, |site| !site.results.is_empty());
    assert_contains(&site.results.pop().unwrap().failure.unwrap(), "the node reads back as 1.5");
}

#[test]
fn the_type_of_a_write_comes_from_the_declaration_or_from_a_later_value() {
    let mut site = new_site(json!({}));
    site.server.declarations.insert("ns=1;s=level".into(), ("ns=1;s=Mode", -1));
    site.server.supertypes.insert("ns=1;s=Mode", "i=29");
    site.set("level", encode_status(status::NOT_READABLE));
    site.connect();
    assert_eq!(site.write(Number(2.0)), None);
    assert_eq!(site.server.variables["ns=1;s=level"], encode(&Value::Signed(2), DataType::Int32));

    let mut site = new_site(json!({}));
    site.server.declarations.insert("ns=1;s=level".into(), ("i=24", -1));
    site.set("level", encode_status(status::NO_COMMUNICATION));
    site.connect();
    site.set("level", double(1.0));
    site.wait(1);
    let declarations = site.messages.iter().filter_map(|message| Some(message.settables.as_ref()?.len()));
    assert_eq!(Vec::from_iter(declarations), [0, 1]);
}

#[test]
fn browsing_opens_long_arrays_and_structures_without_a_value() {
    let mut site = connected(json!({"nodes": []}));
    site.set("long", byte_array(&[0; 100]));
    site.set("short", byte_array(&[0; 2]));
    site.set("motor", vec![0]);
    site.server.declarations.insert("ns=1;s=motor".into(), ("ns=1;s=Motor", -1));
    site.server.supertypes.extend([("ns=1;s=Motor", "ns=1;s=Udt"), ("ns=1;s=Udt", "i=22")]);
    site.set("cyclic", vec![0]);
    site.server.declarations.insert("ns=1;s=cyclic".into(), ("ns=1;s=Cycle", 1));
    site.server.supertypes.insert("ns=1;s=Cycle", "ns=1;s=Cycle");
    for (parent, child) in
        [("ns=1;s=long", "ns=1;s=99"), ("ns=1;s=short", "ns=1;s=1"), ("ns=1;s=motor", "ns=1;s=speed")]
    {
        site.server.children.insert(parent, vec![child]);
        site.server.variables.insert(child.into(), double(1.0));
    }
    let answer = site.query(&json!({"recursive": true})).unwrap();
    let entries = answer["nodes"].as_array().unwrap().iter();
    let summary = Vec::from_iter(entries.map(|entry| json!([entry["name"], entry["type"], entry["supported"]])));
    let expected = json!([
        ["Folder", null, null],
        ["cyclic", "Unknown[]", true],
        ["level", "Double", true],
        ["long", "Byte[]", false],
        ["motor", null, null],
        ["short", "Byte[]", true],
        ["motor_speed", "Double", true],
        ["long_99", "Double", true],
    ]);
    assert_eq!((json!(summary), &answer["truncated"]), (expected, &json!(false)));
}

#[test]
fn browsing_survives_cycles_and_suggests_usable_settings() {
    let mut site = connected(json!({"nodes": []}));
    for name in ["a b", "a/b", "time", &"ü".repeat(100)] {
        site.set(name, double(1.0));
    }
    let answer = site.query(&json!({"browse": null, "recursive": true})).unwrap();
    assert_eq!(answer["truncated"], false);
    let entries = answer["nodes"].as_array().unwrap();
    let names: Vec<_> = entries.iter().map(|entry| entry["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["Folder", "a_b", "a_b-3", "level", "time_", &"ü".repeat(60)]);
    let nodes = entries.iter().map(|entry| json!({"name": entry["name"], "node": entry["node"]}));
    assert_eq!(connected(json!({"nodes": Vec::from_iter(nodes)})).numbers("level"), [Some(1.5)]);
}

#[test]
fn browsing_is_limited_in_depth_count_and_size() {
    for (count, width, expected) in [(0, 0, 13..14), (2600, 0, 2500..2501), (400, 900, 250..350)] {
        let mut site = connected(json!({"security": "none", "nodes": []}));
        site.server.has_endless_folders = true;
        (0..count).for_each(|number| site.set(&format!("{number:0width$}"), double(1.0)));
        let answer = site.query(&json!({"recursive": true})).unwrap();
        assert_eq!(answer["truncated"], true);
        assert!(expected.contains(&answer["nodes"].as_array().unwrap().len()));
    }
}

#[test]
fn reads_answer_each_node_and_bad_queries_are_explained() {
    let mut site = connected(json!({"nodes": []}));
    let expected = json!([
        {"node": "ns=9;i=1", "value": null, "status": "BadNodeIdUnknown"},
        {"node": "nsu=urn:plc;s=level", "value": 1.5, "status": "Good"},
    ]);
    assert_eq!(site.query(&json!({"read": ["ns=9;i=1", "nsu=urn:plc;s=level"]})).unwrap()["nodes"], expected);
    for (query, error) in [
        (json!({"write": 1}), "a query is"),
        (json!({"browse": "level"}), "browse: must be a node id"),
        (json!({"read": vec!["i=1"; 201]}), "more than 200"),
    ] {
        assert_contains(&site.query(&query).unwrap_err(), error);
    }
    assert_eq!(site.failure, None);
}
