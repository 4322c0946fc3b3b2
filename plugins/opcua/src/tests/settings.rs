//! Invalid settings are refused with the field and the cause.

use serde_json::{Value as Json, json};

use super::helpers::{assert_contains, node};
use crate::settings::DriverSettings;

fn with_nodes(count: usize, field: &str, value: impl Fn(usize) -> Json) -> Json {
    let create = |number| {
        let mut node = node(&format!("v{number}"));
        node[field] = value(number);
        node
    };
    json!({"device": "plc", "nodes": Vec::from_iter((0..count).map(create))})
}

#[test]
fn errors_name_the_field() {
    for (settings, error) in [
        (json!({"password": "secret"}), "user: missing"),
        (json!({"security": "Basic256"}), "security: must be best, Aes256_Sha256_RsaPss"),
        (json!({"trust": "ab".repeat(20)}), "trust: must be a SHA-256 fingerprint"),
        (json!({"trust": "ab".repeat(32), "security": "none"}), "trust: cannot be checked"),
        (json!({"certificate": "server.der"}), "certificate: must be the text of a certificate in PEM"),
        (json!({"certificate": "MAA=", "security": "none"}), "certificate: is not used"),
        (with_nodes(1, "running", |_| json!([])), "running: must be a number"),
        (with_nodes(2, "running", |_| json!(true)), "`plc` has several nodes with `running`"),
        (
            json!({"device": "plc", "nodes": [{"name": "a", "node": "i=1", "running": 8, "writable": true}]}),
            "running: is for a state that the equipment reports",
        ),
        (json!({"queue": 0}), "queue: must be from 1 to 1000"),
        (json!({"nodes": {}}), "nodes: must be a list"),
        (
            with_nodes(2, "name", |number| json!(["a b", "a.b"][number])),
            "nodes[1]: name: `a_b` is also the name of nodes[0]",
        ),
        (with_nodes(1, "name", |_| json!("online")), "name: is reserved"),
        (json!({"nodes": [node("a")]}), "device: missing"),
        (with_nodes(1, "name", |_| json!("x".repeat(129))), "name: must have 1 to 128 bytes"),
        (with_nodes(1, "node", |_| json!("ns=3;Pressure")), "nodes[0]: node: must be a node id"),
        (with_nodes(1, "max", |_| json!(1)), "concern only writes"),
        (with_nodes(65, "writable", |_| json!(true)), "more than 64 writable"),
        (with_nodes(101, "device", |number| json!(number.to_string())), "at most 100 devices"),
        (with_nodes(5001, "unit", |_| json!("V")), "more than 5000"),
    ] {
        assert_contains(&DriverSettings::parse(&settings.to_string()).err().unwrap(), error);
    }
    let crowded = DriverSettings::parse(&with_nodes(1001, "unit", |_| json!("V")).to_string()).unwrap();
    assert_contains(&crowded.warnings()[0].1, "shows only 1000");
    let exposed = DriverSettings::parse(r#"{"security": "none", "user": "gateway"}"#).unwrap();
    assert_contains(&exposed.warnings()[0].1, "take over the login");
}
