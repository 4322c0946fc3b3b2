//! A PLC that has stopped, and still serves its last values.

use serde_json::{Value as Json, json};

use super::helpers::{assert_contains, byte_array, double, new_site, node};
use crate::binary::{DataType, Status, Value};
use crate::connection::service::Service;
use crate::simulation::server::{encode, encode_status};
use crate::simulation::site::Site;
use crate::wit::DeviceValue::Number;

const RUN: i64 = 8;
const STOP: i64 = 4;
const SUSPENDED: i64 = 3;

fn enumeration(number: i64) -> Vec<u8> {
    encode(&Value::Signed(number), DataType::Int32)
}

/// `mode` is listed after the nodes that it governs. `other` belongs to another device.
fn site_in_mode(mut settings: Json, mode: i64) -> Site {
    settings["nodes"] = json!([
        {"name": "level", "node": "ns=1;s=level", "writable": true},
        node("list"),
        {"name": "mode", "node": "ns=1;s=mode", "running": [RUN, 9]},
        {"name": "other", "node": "ns=1;s=level", "device": "mixer"},
    ]);
    let mut site = new_site(settings);
    site.set("list", byte_array(&[1, 2]));
    site.set("mode", enumeration(mode));
    site.connect();
    site
}

fn set_server_state(site: &mut Site, state: i64) {
    site.server.variables.insert("i=2259".into(), enumeration(state));
}

fn current_values(site: &Site) -> [Option<f64>; 4] {
    ["level", "list_1", "mode", "other"].map(|name| site.current(name))
}

#[test]
fn a_stopped_device_has_no_values_until_it_runs_again() {
    for poll in [false, true] {
        let mut site = site_in_mode(json!({"poll": poll, "refreshSeconds": 10}), RUN);
        assert_eq!(current_values(&site), [Some(1.5), Some(2.0), Some(8.0), Some(1.5)]);
        site.set("level", double(0.0));
        site.set("mode", enumeration(STOP));
        site.wait(1);
        for _ in 0..30 {
            assert_eq!(current_values(&site), [None, None, Some(4.0), Some(0.0)]);
            site.wait(1);
        }
        site.assert_problem("`plc` is not running: `mode` is `4`");
        site.set("level", double(3.0));
        site.set("mode", enumeration(RUN));
        site.wait(1);
        assert_eq!(current_values(&site), [Some(3.0), Some(2.0), Some(8.0), Some(3.0)]);
        assert!(!site.numbers("level").contains(&Some(0.0)) && site.problems.is_empty());
    }
}

#[test]
fn a_frozen_value_is_never_reported_after_connecting() {
    let mut site = site_in_mode(json!({}), STOP);
    site.reconnect();
    assert_eq!(site.numbers("level"), [None, None]);
    site.server.variables.remove("ns=1;s=mode");
    site.reconnect();
    assert_eq!(site.numbers("level"), [None, None, None]);
    site.assert_problem("`plc` may not be running: `mode` is unavailable");
    site.set("mode", enumeration(9));
    site.wait_until(30, |site| site.current("level") == Some(1.5));
    site.set("mode", encode_status(Status(0x8000_0000)));
    site.wait_until(1, |site| site.current("level").is_none());
}

#[test]
fn a_value_that_fails_during_a_stop_does_not_return_with_the_start() {
    let mut site = site_in_mode(json!({}), STOP);
    site.set("level", encode_status(Status(0x8000_0000)));
    site.wait(1);
    site.set("mode", enumeration(RUN));
    site.wait(1);
    assert_eq!(current_values(&site), [None, Some(2.0), Some(8.0), None]);
}

#[test]
fn the_servers_state_stops_all_devices() {
    const COMMUNICATION_FAULT: i64 = 6;
    for (state, ignores, stops) in
        [(SUSPENDED, false, true), (SUSPENDED, true, false), (COMMUNICATION_FAULT, false, false)]
    {
        let mut site = site_in_mode(json!({"ignoreServerState": ignores, "refreshSeconds": 10}), RUN);
        let running = current_values(&site);
        set_server_state(&mut site, state);
        site.wait(30);
        assert_eq!(current_values(&site), if stops { [None; 4] } else { running });
        assert_eq!(site.problems.iter().any(|text| text.contains("its state is Suspended")), stops);
        set_server_state(&mut site, 0);
        site.wait(5);
        assert_eq!((current_values(&site), site.problems.len()), (running, 0));
    }
}

#[test]
fn a_write_to_a_stopped_plc_is_never_confirmed() {
    let stop_device: fn(&mut Site) = |site| site.set("mode", enumeration(STOP));
    let stop_server: fn(&mut Site) = |site| set_server_state(site, SUSPENDED);
    for (stop, reason) in [(stop_device, "`plc` is not running"), (stop_server, "the server is not running")] {
        let mut site = site_in_mode(json!({}), RUN);
        // The driver has not been notified yet.
        stop(&mut site);
        assert_contains(&site.write(Number(2.0)).unwrap(), &format!("it may have been written, but {reason}"));
        site.wait(5);
        assert_contains(&site.write(Number(3.0)).unwrap(), &format!("nothing was written, because {reason}"));
        assert_eq!((site.count_calls(Service::Write), site.current("level")), (1, None));
    }
}

#[test]
fn a_write_waits_until_the_state_is_known() {
    let mut site = site_in_mode(json!({}), RUN);
    site.server.edit = Box::new(|service, response| {
        if service == Service::Publish {
            response.clear();
        }
    });
    site.reconnect();
    site.send_command(1, "plc", "level", Number(2.0));
    assert_eq!((site.commands.len(), site.count_calls(Service::Write)), (1, 0));
    site.server.edit = Box::new(|_, _| {});
    site.reconnect();
    assert_eq!(site.results.pop().unwrap().failure, None);
}
