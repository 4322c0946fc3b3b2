//! The driver `opcua` against asyncua and node-opcua. The servers take seconds to start, so each test runs many steps.

mod faults;
mod proxy;

use std::fs;
use std::process::Command;

use futures_util::future::join_all;
use serde_json::{Value, json};

use self::proxy::{ChunkFault, ChunkProxy};
use crate::devices::commands::expect_result;
use crate::devices::drivers::{set_value, wait_for_device};
use crate::devices::inputs::{input_status, measurements_of, put_input};
use crate::harness::{ChildProcess, Gateway, eventually};

const SOURCES: &str = concat!(repository_root!(), "/tests/peers/opcua");
const PASSWORD: &str = "open sesame";
const NAMESPACE: &str = "nsu=urn:tidegate:test";
/// More than one request can browse, read or monitor.
const MANY: usize = 260;

struct Server {
    port: u16,
    fingerprint: String,
    _process: ChildProcess,
}

impl Server {
    async fn start(gateway: &Gateway, library: &str, run: &str, options: &[&str]) -> Self {
        let (program, script) = match library {
            "asyncua" => (std::env::var("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON is not set"), "server.py"),
            _ => ("node".to_owned(), "server.js"),
        };
        let mut command = Command::new(program);
        command.arg(format!("{SOURCES}/{script}")).arg(gateway.path(library)).args(options);
        command.arg("--trusted").arg(gateway.path("trusted"));
        command.env("NODE_PATH", std::env::var_os("TIDEGATE_NODE_MODULES").expect("TIDEGATE_NODE_MODULES is not set"));
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        let process = ChildProcess::spawn_command(command, &[], &gateway.path(""), &format!("{library}-{run}"));
        let ready_line = async || Some(process.stdout().split_once("ready ")?.1.split_once('\n')?.0.to_owned());
        let line = eventually(&format!("{library} is ready"), ready_line).await;
        let (port, fingerprint) = line.split_once(' ').unwrap();
        Self { port: port.parse().unwrap(), fingerprint: fingerprint.to_owned(), _process: process }
    }
}

/// An input, which is named after the library of its server.
struct Input<'a> {
    gateway: &'a Gateway,
    name: &'static str,
    proxy: ChunkProxy,
}

fn hydraulics() -> Value {
    json!([
        {"name": "cycles", "node": format!("{NAMESPACE};s=Hydraulics.Cycles")},
        {"name": "pressure", "node": format!("{NAMESPACE};s=Hydraulics.Pressure"), "writable": true},
        {"name": "target", "node": "ns=2;s=Hydraulics.Target", "writable": true, "min": 0, "max": 250},
    ])
}

impl Input<'_> {
    fn path(&self, rest: &str) -> String {
        format!("/tidegate/v1/inputs/{}{rest}", self.name)
    }

    /// Each step gets a new device, so that it cannot see the values of another. Returns the device's name.
    async fn configure(&self, step: &str, changes: Value) -> String {
        let device = format!("{}-{step}", self.name);
        let mut settings =
            json!({"device": device, "user": "gateway", "password": PASSWORD, "seconds": 0.1, "nodes": hydraulics()});
        let fields = settings.as_object_mut().unwrap();
        fields.extend(changes.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        let input = json!({"connect": self.proxy.url, "driver": {"plugin": "opcua", "settings": settings}});
        let response = put_input(self.gateway, self.name, &input).await;
        assert!(response.status < 300, "{}", response.text());
        device
    }

    /// Waits until a field of the input's status contains a text.
    async fn wait_for(&self, field: &str, part: &str) {
        eventually(&format!("{part:?} in the {field} of {}", self.name), async || {
            input_status(self.gateway, self.name).await[field].to_string().contains(part).then_some(())
        })
        .await;
    }

    async fn wait_for_values(&self, device: &str, values: &Value) -> Value {
        let mut expected = json!({"online": true});
        for (name, value) in values.as_object().unwrap() {
            expected["values"][name] = json!({"value": value, "quality": null});
        }
        wait_for_device(self.gateway, device, &expected).await
    }

    async fn write(&self, device: &str, name: &str, value: Value, state: &str) -> Value {
        let command = set_value(self.gateway, &format!("{device}/{name}"), value, "10m").await;
        expect_result(self.gateway, &command, state).await
    }

    async fn query(&self, request: Value) -> Value {
        self.gateway.post(&self.path("/query"), &request).await.expect(200).json()["nodes"].take()
    }

    async fn approve(&self, server: &Server) {
        self.gateway.put(&self.path("/trust"), &json!({"fingerprint": server.fingerprint})).await.expect(204);
    }

    /// Makes the servers trust the input.
    async fn save_certificate(&self) {
        let certificate = self.gateway.get(&self.path("/certificate")).await.expect(200).body;
        fs::write(self.gateway.path(&format!("trusted/{}.der", self.name)), certificate).unwrap();
    }

    async fn establish_trust(&self, server: &Server) {
        self.configure("trust", json!({})).await;
        self.wait_for("connectionError", "tidegate input trust").await;
        assert!(!self.proxy.take_requests().contains("Sha256"), "a channel was opened to an unknown server");
        self.configure("trust", json!({"trust": server.fingerprint})).await;
        self.wait_for("connectionError", "add the gateway's certificate").await;
        self.save_certificate().await;
        self.approve(server).await;
        self.configure("trust", json!({"password": "wrong password"})).await;
        self.wait_for("connectionError", "check `user` and `password`").await;
    }

    async fn log_in_with_every_policy(&self) {
        for (security, policy) in [
            ("best", "Aes256_Sha256_RsaPss"),
            ("Basic256Sha256", "Basic256Sha256"),
            ("Aes128_Sha256_RsaOaep", "Aes128_Sha256_RsaOaep"),
            ("none", "None"),
        ] {
            self.proxy.take_requests();
            let device = self.configure(security, json!({"security": security})).await;
            let shown = self.wait_for_values(&device, &json!({"pressure": 181.5})).await;
            assert_eq!(shown["values"]["pressure"]["unit"], "bar");
            let requests = self.proxy.take_requests();
            assert!(requests.contains(&format!("SecurityPolicy#{policy}")) && !requests.contains(PASSWORD));
            assert_eq!(requests.contains("Hydraulics"), security == "none");
            self.assert_password_is_hidden().await;
        }
        let device = self.configure("anonymous", json!({"user": null, "password": null, "poll": true})).await;
        self.wait_for_values(&device, &json!({"pressure": 181.5})).await;
    }

    async fn assert_password_is_hidden(&self) {
        let in_hexadecimal = Vec::from_iter(PASSWORD.bytes().map(|byte| format!("{byte:02x}"))).join(" ");
        let frames = self.gateway.get(&self.path("/frames")).await.expect(200).text();
        assert!(frames.contains("> 4d 53 47 46"), "no request is recorded: {frames}");
        for text in [frames, self.gateway.get(&self.path("")).await.text(), self.gateway.stderr()] {
            assert!(!text.contains(PASSWORD) && !text.contains(&in_hexadecimal), "{text}");
        }
    }

    /// Returns settings for everything in two folders, and for a node that does not exist.
    async fn browse(&self) -> Vec<Value> {
        let all = self.query(json!({"browse": null, "recursive": true})).await;
        let all = all.as_array().unwrap();
        let pressure = json!({
            "node": format!("{NAMESPACE};s=Hydraulics.Pressure"), "label": "Pressure", "name": "Hydraulics_Pressure",
            "path": ["Hydraulics", "Pressure"], "kind": "variable", "type": "Double", "supported": true,
            "writable": false, "value": 181.5, "unit": "bar", "status": "Good",
        });
        assert_eq!(all.iter().find(|entry| entry["label"] == "Pressure"), Some(&pressure));
        for path in [["Types", "LongArray", "Element"], ["Types", "Empty", "Field"]] {
            assert!(all.iter().any(|entry| entry["path"] == json!(path) && entry["value"] == 0.5), "{path:?}");
        }
        let mut nodes = vec![json!({"name": "absent", "node": "ns=2;i=999999"})];
        for entry in all {
            if let [folder, label] = &entry["path"].as_array().unwrap()[..]
                && (folder == "Types" || folder == "Many")
            {
                let is_writable = folder == "Types" && entry["writable"] == true;
                nodes.push(json!({"name": label, "node": entry["node"], "writable": is_writable}));
            }
        }
        nodes
    }

    async fn read_and_write_every_type(&self) {
        let device = self.configure("types", json!({"nodes": self.browse().await})).await;
        let mut expected = json!({
            "Boolean": true, "SByte": i8::MIN, "Byte": u8::MAX, "Int16": i16::MIN, "UInt16": u16::MAX,
            "Int32": i32::MIN, "UInt32": u32::MAX, "Int64": i64::MIN, "Float": 21.3,
            "Double": -0.125, "String": "Größe", "DateTime": "2020-01-02T03:04:05.000Z", "ByteString": "01ff",
            "Guid": "01234567-89ab-cdef-0123-456789abcdef", "XmlElement": "<a/>", "NodeId": "i=85",
            "ExpandedNodeId": "i=86", "StatusCode": "BadSensorFailure", "QualifiedName": "name",
            "LocalizedText": "text", "Array_0": 1, "Array_1": -2, "Array_2": 3,
        });
        (0..MANY).for_each(|number| expected[format!("v{number}")] = json!(number));
        let shown = self.wait_for_values(&device, &expected).await;
        assert!(shown["values"]["Broken"].is_null());
        // A current value of this size is rounded, but the stored one is not.
        eventually("the exact UInt64", async || {
            measurements_of(self.gateway, &device)
                .await
                .into_iter()
                .find(|one| one["UInt64"]["UInt64"]["value"] == u64::MAX)
        })
        .await;
        for problem in [
            "`absent` at ns=2;i=999999: BadNodeIdUnknown",
            "Types.Broken: BadSensorFailure",
            "Types.LongArray: arrays of more than 64",
            "Types.Structure: the type Structure is not supported",
        ] {
            self.wait_for("problems", problem).await;
        }
        wait_for_device(self.gateway, &device, &json!({"settable": {"String": {"kind": "text"}}})).await;
        let written = json!({
            "Boolean": false, "SByte": -5, "Byte": 200, "Int16": -300, "UInt16": 60_000, "Int32": -70_000,
            "UInt32": 3_000_000_000_u32, "Int64": -(1_i64 << 40), "UInt64": 1_u64 << 52, "Float": 0.1, "Double": 2.25,
            "String": "Süd",
        });
        for (name, value) in written.as_object().unwrap() {
            self.write(&device, name, value.clone(), "confirmed").await;
        }
        self.wait_for_values(&device, &written).await;
    }

    async fn survive_damaged_chunks(&self, device: &str) {
        for (fault, reason, target) in
            [(ChunkFault::Tamper, "bad signature", 1), (ChunkFault::Replay, "was replayed", 2)]
        {
            self.proxy.state().fault = Some(fault);
            self.wait_for("problems", reason).await;
            self.write(device, "target", json!(target), "confirmed").await;
            self.wait_for_values(device, &json!({"target": target})).await;
        }
    }

    /// The server comes back with another node under the old index, and with keys that expire quickly.
    async fn survive_restart(&self, device: &str, server: Server) -> Server {
        drop(server);
        let outage = json!({"online": false, "values": {"pressure": {"quality": "unavailable"}}});
        wait_for_device(self.gateway, device, &outage).await;
        let server = Server::start(self.gateway, self.name, "second", &["--reorder", "--lifetime", "8000"]).await;
        self.proxy.state().server_port = server.port;
        // A query ends the backoff.
        self.gateway.post(&self.path("/query"), &json!({"read": []})).await;
        self.wait_for_values(device, &json!({"pressure": 181.5, "target": 180})).await;
        self.wait_for("problems", "`ns=2` still stands for urn:tidegate:test").await;
        eventually("a renewal of the channel", async || (self.proxy.state().used_tokens >= 2).then_some(())).await;
        self.write(device, "target", json!(99.5), "confirmed").await;
        self.wait_for_values(device, &json!({"target": 99.5})).await;
        let other = self.query(json!({"read": ["nsu=urn:tidegate:other;s=Hydraulics.Target"]})).await;
        assert_eq!(other[0]["value"], -1);
        server
    }

    async fn check_times(&self, device: &str) {
        let measurements = measurements_of(self.gateway, device).await;
        let times = |name| {
            measurements.iter().filter(move |one| one.get(name).is_some()).filter_map(|one| one["time"].as_str())
        };
        assert!(times("cycles").filter(|time| time.ends_with(".000Z") || time.ends_with(".500Z")).count() >= 3);
        assert!(times("pressure").all(|time| !time.starts_with("2020")), "a constant was stored with its old time");
    }
}

async fn exercise(gateway: &Gateway, name: &'static str) -> (&'static str, ChunkProxy, Server) {
    let server = Server::start(gateway, name, "first", &["--many", &MANY.to_string()]).await;
    let input = Input { gateway, name, proxy: ChunkProxy::start(server.port).await };
    input.establish_trust(&server).await;
    input.log_in_with_every_policy().await;
    input.read_and_write_every_type().await;

    let device = input.configure("press", json!({})).await;
    wait_for_device(gateway, &device, &json!({"settable": {"pressure": {"kind": "number"}}})).await;
    let refused = input.write(&device, "pressure", json!(1), "failed").await;
    assert!(refused["reason"].as_str().unwrap().contains("the server refused the write with Bad"), "{refused}");
    input.survive_damaged_chunks(&device).await;
    let server = input.survive_restart(&device, server).await;
    input.check_times(&device).await;
    (name, input.proxy, server)
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn works_with_asyncua_and_node_opcua() {
    let mut gateway = Gateway::start().await;
    fs::create_dir(gateway.path("trusted")).unwrap();
    let mut peers = join_all(["asyncua", "node-opcua"].map(|name| exercise(&gateway, name))).await;

    // While the gateway restarts, a server with another certificate takes over an address.
    let (name, proxy, _original) = peers.remove(0);
    let (_, _, replacement) = &peers[0];
    proxy.state().server_port = replacement.port;
    gateway.restart().await;
    let input = Input { gateway: &gateway, name, proxy };
    input.wait_for("driver", r#""changed":true"#).await;
    let outage = json!({"online": false, "values": {"target": {"quality": "unavailable"}}});
    wait_for_device(&gateway, "asyncua-press", &outage).await;
    input.approve(replacement).await;
    // Had the gateway forgotten what `ns=2` stands for, this would be -1.
    input.wait_for_values("asyncua-press", &json!({"target": 99.5})).await;
}
