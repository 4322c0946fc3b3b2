//! The connection options of outputs, against Mosquitto and tinyproxy (`docs/reference/outputs.md#connections`).

use std::fs;
use std::net::TcpListener;

use serde_json::{Value, json};

use super::mosquitto::spawn_shell;
use crate::harness::{
    ChildProcess, Gateway, MockBroker, MockEndpoint, TestCa, eventually, measurement_subscription, value_of,
};

const PATH: &str = "/tidegate/v1/consumers";

/// Starts a gateway with a device whose measurements are forwarded to the topic `Sub1`.
async fn start_gateway(allowed_networks: &str) -> (Gateway, String) {
    let builder = Gateway::builder().config("[push]\nretry_seconds = 1\n");
    let gateway = builder.env("TIDEGATE_PUSH__ALLOWED_NETWORKS", allowed_networks).start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    (gateway, device)
}

async fn create_output(gateway: &Gateway, subscriber: &str, target: &Value) -> String {
    let request = json!({"subscription": "Sub1", "subscriber": subscriber, "push": target});
    format!("{PATH}/{}", gateway.post(PATH, &request).await.expect(201).json()["id"].as_str().unwrap())
}

/// Sends a test message, and returns its error.
async fn test_error(gateway: &Gateway, path: &str) -> Option<String> {
    let result = gateway.post(&format!("{path}/test"), &json!({})).await.expect(200).json();
    result["error"].as_str().map(str::to_owned)
}

/// Checks the error that an output with `target` gets.
async fn expect_error(gateway: &Gateway, target: &Value, expected: &[&str]) {
    let path = create_output(gateway, "faulty", target).await;
    let error = test_error(gateway, &path).await.unwrap_or_default();
    assert!(expected.iter().all(|text| error.contains(text)), "{expected:?}: {error}");
    gateway.delete(&path).await.expect(204);
}

async fn wait_for_output(program: &ChildProcess, text: &str, times: usize) {
    let is_printed = || (program.stdout() + &program.stderr()).matches(text).count() >= times;
    eventually(&format!("{text:?} is printed {times} times"), async || is_printed().then_some(())).await;
}

fn free_ports<const N: usize>(host: &str) -> [u16; N] {
    [(); N].map(|()| TcpListener::bind((host, 0)).unwrap()).map(|listener| listener.local_addr().unwrap().port())
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_requires_a_client_certificate_and_a_client_id() {
    let ((mut gateway, device), ca) = (start_gateway("127.0.0.1").await, TestCa::new());
    // An RSA key with a version 1 certificate, which is what the usual instructions for Mosquitto produce.
    for command in [
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=clients -keyout ca.key -out ca.crt",
        "req -newkey rsa:2048 -nodes -subj /CN=box1 -keyout box.key -out box.csr",
        "x509 -req -in box.csr -CA ca.crt -CAkey ca.key -set_serial 1 -out box.crt",
    ] {
        let mut openssl = spawn_shell(&gateway, "openssl", &format!("openssl {command}"));
        assert!(openssl.wait().await.success(), "{}", openssl.stderr());
    }
    let [plain, secure, websocket] = free_ports("127.0.0.1");
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| ca.file(name).display().to_string());
    let tls = format!("cafile ca.crt\ncertfile {cert}\nkeyfile {key}\nrequire_certificate true\n");
    let config = format!(
        "per_listener_settings true\nuser root\nlog_dest stderr\nlog_type all\n\
         listener {plain} 127.0.0.1\nallow_anonymous true\n\
         listener {secure} 127.0.0.1\n{tls}use_identity_as_username true\nacl_file acl\n\
         listener {websocket} 127.0.0.1\nprotocol websockets\nsocket_domain ipv4\nallow_anonymous true\n"
    );
    fs::write(gateway.path("mosquitto.conf"), config).unwrap();
    // `%c` is the client id, so no other id may publish below `box1/`.
    fs::write(gateway.path("acl"), "pattern write %c/measurements/allowed\npattern write %c/status\n").unwrap();
    let mut broker = spawn_shell(&gateway, "mosquitto", "mosquitto -c mosquitto.conf");
    wait_for_output(&broker, " running", 1).await;
    let subscribe = format!("mosquitto_sub -h 127.0.0.1 -p {plain} -V 5 -q 1");
    let mut watcher = spawn_shell(&gateway, "watcher", &format!("{subscribe} -i watcher -t '#' -F '%t|%C|%p|'"));
    wait_for_output(&broker, "Sending SUBACK to watcher", 1).await;

    let read = |name: &str| fs::read_to_string(gateway.path(name)).unwrap();
    let ca_pem = fs::read_to_string(ca.file("ca.pem")).unwrap();
    let uri = format!("mqtts://127.0.0.1:{secure}/box1/{{api}}/{{type}}");
    let tls = json!({"certificate": read("box.crt"), "key": read("box.key"), "ca": ca_pem});
    let fixed_topic = format!("mqtts://127.0.0.1:{secure}/box1/status");
    expect_error(&gateway, &json!({"uri": fixed_topic, "tls": tls}), &["NotAuthorized", "allow this client"]).await;
    // Mosquitto may reset the connection before its alert is read. The advice names the certificate either way.
    expect_error(&gateway, &json!({"uri": uri, "tls": {"ca": ca_pem}}), &["tls.certificate"]).await;

    let will = json!({"topic": "box1/status", "payload": "offline", "retained": true});
    let target = json!({
        "uri": uri, "format": "raw", "tls": tls, "clientId": "box1", "keepAliveSeconds": 45, "retained": true,
        "will": will,
    });
    let path = create_output(&gateway, "secure", &target).await;
    // The will needs a connection even before the first message.
    wait_for_output(&broker, "as box1 (p5, c1, k45, u'box1')", 1).await;
    let mut websocket_outputs = Vec::new();
    for (subscriber, version) in [("ws3", "mqtt3.1.1"), ("ws5", "mqtt5.0")] {
        let uri = format!("mqtt://127.0.0.1:{websocket}/{subscriber}");
        let target =
            json!({"uri": uri, "format": "raw", "webSocket": "/mqtt", "mqttVersion": version, "retained": true});
        websocket_outputs.push(create_output(&gateway, subscriber, &target).await);
    }
    for (value, kind) in (1..).zip(["allowed", "forbidden", "allowed"]) {
        gateway.measure(&device, kind, value).await;
    }
    for (prefix, expected) in [
        ("box1/measurements/allowed|application/json|", &[1, 3][..]),
        ("ws3||", &[1, 2, 3]),
        ("ws5|application/json|", &[1, 2, 3]),
    ] {
        let mut values = eventually(prefix, async || {
            let printed = watcher.stdout();
            let payloads = printed.lines().filter_map(|line| line.strip_prefix(prefix)?.strip_suffix('|'));
            let values: Vec<_> = payloads.map(|payload| value_of(&serde_json::from_str(payload).unwrap())).collect();
            values.contains(&3).then_some(values)
        })
        .await;
        // The messages behind a refused one are sent again.
        values.dedup();
        assert_eq!(values, expected, "{prefix}");
    }
    eventually("the forbidden topic makes a dead letter", async || {
        (gateway.get(&path).await.expect(200).json()["deadLetters"]["count"] == 1).then_some(())
    })
    .await;
    assert_eq!(test_error(&gateway, &websocket_outputs[1]).await, None);
    let mut late = spawn_shell(&gateway, "late", &format!("{subscribe} -t ws5 -C 1"));
    assert!(late.wait().await.success());
    assert_eq!(value_of(&serde_json::from_str(&late.stdout()).unwrap()), 3, "the test message is not retained");

    gateway.restart().await;
    wait_for_output(&broker, "as box1 (", 2).await;
    assert!(!watcher.stdout().contains("offline"), "an orderly stop discards the will");
    wait_for_output(&broker, "Sending CONNACK to box1", 2).await;
    gateway.kill9();
    wait_for_output(&watcher, "box1/status||offline|", 1).await;
    for program in [&mut watcher, &mut broker] {
        program.signal("TERM");
        program.wait().await;
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn tinyproxy_carries_mqtt_and_http_to_allowed_addresses_only() {
    let ((mut gateway, device), ca) = (start_gateway("127.0.0.1,127.0.0.2").await, TestCa::new());
    ca.issue_for("localhost");
    let mut broker = MockBroker::bind(([127, 0, 0, 1], 0).into(), Some(ca.acceptor()), Vec::new()).await;
    let (mut secure, mut plain) = (MockEndpoint::start_tls(ca.acceptor()).await, MockEndpoint::start().await);
    let unlisted = MockEndpoint::start().await;
    let ports = [broker.addr.port(), secure.addr.port(), plain.addr.port()];
    // The proxy has its own address, so that it can be allowed separately.
    let [port] = free_ports("127.0.0.2");
    let connect_ports: String = ports.map(|port| format!("ConnectPort {port}\n")).concat();
    let config = format!("Listen 127.0.0.2\nPort {port}\nLogLevel Info\nBasicAuth edge s3cret\n{connect_ports}");
    fs::write(gateway.path("tinyproxy.conf"), config).unwrap();
    let mut tinyproxy = spawn_shell(&gateway, "tinyproxy", "tinyproxy -d -c tinyproxy.conf");
    wait_for_output(&tinyproxy, "Accepting connections", 1).await;

    let url = format!("http://127.0.0.2:{port}");
    let proxy = json!({"url": url, "user": "edge", "password": "s3cret"});
    let http_uri = format!("http://localhost:{}/in", ports[2]);
    for login in [json!({"url": url}), json!({"url": url, "user": "edge", "password": "wrong"})] {
        expect_error(&gateway, &json!({"uri": http_uri, "proxy": login}), &["with 40", "check proxy.user"]).await;
    }
    let to_unlisted_port = json!({"uri": format!("mqtt://{}/t", unlisted.addr), "proxy": proxy});
    expect_error(&gateway, &to_unlisted_port, &["with 403", "must allow CONNECT"]).await;

    let tls = json!({"ca": fs::read_to_string(ca.file("ca.pem")).unwrap()});
    let mut outputs = Vec::new();
    for (subscriber, target) in [
        ("mqtts", json!({"uri": format!("mqtts://localhost:{}/t", ports[0]), "proxy": proxy, "tls": tls})),
        ("https", json!({"uri": format!("https://localhost:{}/in", ports[1]), "proxy": proxy, "tls": tls})),
        ("http", json!({"uri": http_uri, "proxy": proxy})),
    ] {
        outputs.push(create_output(&gateway, subscriber, &target).await);
    }
    gateway.measure(&device, "t", 1).await;
    assert_eq!(value_of(&broker.next().await.message["body"]), 1);
    for endpoint in [&mut secure, &mut plain] {
        let request = endpoint.next().await;
        assert_eq!(value_of(&request.json()), 1);
        assert_eq!(request.header("host"), format!("localhost:{}", endpoint.addr.port()));
    }
    for port in ports {
        wait_for_output(&tinyproxy, &format!("CONNECT 127.0.0.1:{port} "), 1).await;
    }

    let requests = |tinyproxy: &ChildProcess| tinyproxy.stdout().matches("Connect (file descriptor").count();
    let earlier_requests = requests(&tinyproxy);
    assert!(earlier_requests >= 6, "{}", tinyproxy.stdout());
    for (allowed, expected) in [("127.0.0.2", "the address "), ("127.0.0.1", "the proxy's address 127.0.0.2 ")] {
        gateway.set_env("TIDEGATE_PUSH__ALLOWED_NETWORKS", allowed);
        gateway.restart().await;
        for path in &outputs {
            let error = test_error(&gateway, path).await.unwrap();
            assert!(error.starts_with(expected) && error.contains("push.allowed_networks"), "{error}");
        }
    }
    assert_eq!(requests(&tinyproxy), earlier_requests);
    assert!(!gateway.stderr().contains("s3cret") && !gateway.get(PATH).await.expect(200).text().contains("s3cret"));
    tinyproxy.signal("TERM");
    tinyproxy.wait().await;
}
