//! The driver against an asyncua server with the faults that `faults.py` lists.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::proxy::ChunkProxy;
use super::{Input, NAMESPACE, Server};
use crate::devices::drivers::wait_for_device;
use crate::harness::Gateway;

const FAULTS: &str = "nsu=urn:tidegate:faults";
/// A second device, which sets the first one's mode and the server's state.
const PANEL: &str = "panel";

fn nodes() -> Vec<Value> {
    let mut nodes = Vec::from_iter(
        (0..20).map(|number| json!({"name": format!("d{number}"), "node": format!("{FAULTS};s=Dead{number}")})),
    );
    nodes.extend([
        json!({"name": "pressure", "node": format!("{NAMESPACE};s=Hydraulics.Pressure")}),
        json!({"name": "late", "node": format!("{FAULTS};s=Late"), "writable": true, "absolute": true}),
        json!({"name": "mode", "node": format!("{FAULTS};s=Mode"), "running": 8}),
        json!({"name": "mode", "node": format!("{FAULTS};s=Mode"), "device": PANEL, "writable": true}),
        json!({"name": "state", "node": format!("{FAULTS};s=State"), "device": PANEL, "writable": true}),
    ]);
    nodes
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn works_with_a_secure_only_server_in_front_of_faulty_equipment() {
    let gateway = Gateway::start().await;
    fs::create_dir(gateway.path("trusted")).unwrap();
    let server = Server::start(&gateway, "asyncua", "faults", &["--faults"]).await;
    let input = Input { gateway: &gateway, name: "asyncua", proxy: ChunkProxy::start(server.port).await };
    let certificate = BASE64.encode(fs::read(gateway.path("asyncua/certificate.der")).unwrap());
    let device = input.configure("press", json!({"certificate": certificate, "nodes": nodes()})).await;
    input.wait_for("connectionError", "tidegate input trust").await;
    input.save_certificate().await;
    input.approve(&server).await;
    input.wait_for_values(&device, &json!({"pressure": 181.5})).await;
    input.wait_for("problems", "s=Dead19: BadNoCommunication").await;
    input.wait_for("problems", "every 500 ms").await;
    input.write(&device, "late", json!(7), "confirmed").await;

    let unavailable = json!({"values": {"pressure": {"quality": "unavailable"}}});
    input.write(PANEL, "mode", json!(4), "confirmed").await;
    wait_for_device(&gateway, &device, &unavailable).await;
    let refused = input.write(&device, "late", json!(8), "failed").await;
    assert!(refused["reason"].as_str().unwrap().contains("is not running"), "{refused}");
    input.write(PANEL, "mode", json!(8), "confirmed").await;
    input.wait_for_values(&device, &json!({"pressure": 181.5, "late": 7})).await;

    input.write(PANEL, "state", json!(3), "failed").await;
    // A new instance of the driver gets the certificate and the policy from the gateway's store.
    input.configure("press", json!({"nodes": nodes()})).await;
    input.wait_for("problems", "its state is Suspended").await;
    wait_for_device(&gateway, &device, &unavailable).await;
}
