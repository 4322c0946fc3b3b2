//! The MQTT server with third-party clients as devices and consumers: Mosquitto's programs and bridge, paho-mqtt, and
//! MQTT.js over WebSocket.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;

use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde_json::json;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::client_script::{ClientScript, ScriptTarget};
use super::mosquitto::spawn_shell;
use crate::access::tls::local_ca;
use crate::harness::{Gateway, MqttClient, PASSWORD, TIME, binary, eventually, tenant_subscription};

const MEASUREMENTS: &str = "measurement/measurements/create";

fn measurement() -> String {
    json!({"type": "t", "time": TIME, "c8y_T": {"T": {"value": 1}}}).to_string()
}

async fn start_gateway() -> Gateway {
    let gateway = Gateway::start().await;
    gateway.subscribe(&tenant_subscription("pumps", &["measurements"])).await;
    gateway
}

async fn wait_for_consumer(gateway: &Gateway) {
    eventually("the consumer is connected", async || {
        let topic = gateway.get("/tidegate/v1/topics/persistent/pumps").await;
        (topic.status == 200 && topic.json()["figures"]["clients"] == 1).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_clients_send_and_receive() {
    let gateway = start_gateway().await;
    let addr = gateway.listener_addr("mqtt");
    let login = format!("-h {} -p {} -u edge/admin -P '{PASSWORD}'", addr.ip(), addr.port());
    let mut receiver = spawn_shell(
        &gateway,
        "sub",
        &format!("mosquitto_sub {login} -i me -q 1 -t notification2/pumps -C 2 -F '%t %q %p'"),
    );
    wait_for_consumer(&gateway).await;
    for qos in [0, 1, 2] {
        let message = measurement();
        let command = format!("mosquitto_pub {login} -i d:pump{qos} -q {qos} -t {MEASUREMENTS} -m '{message}'");
        let mut sender = spawn_shell(&gateway, "pub", &command);
        assert!(sender.wait().await.success(), "{}", sender.stderr());
    }
    assert!(receiver.wait().await.success(), "{}", receiver.stderr());
    let stdout = receiver.stdout();
    assert_eq!(stdout.matches("notification2/pumps 1 /edge/measurements/").count(), 2, "{stdout}");
}

// With default settings, a bridge sets an extra bit in the protocol level, keeps its session, and publishes its
// connection state.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_bridge_carries_messages_both_ways() {
    let gateway = start_gateway().await;
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let config = format!(
        "listener {port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nconnection edge\naddress {}\n\
         remote_username edge/admin\nremote_password {PASSWORD}\nremote_clientid bridge1\n\
         topic notification2/pumps in 1\ntopic {MEASUREMENTS} out 1\n",
        gateway.listener_addr("mqtt")
    );
    fs::write(gateway.path("bridge.conf"), config).unwrap();
    let broker = spawn_shell(&gateway, "broker", "mosquitto -c bridge.conf");
    wait_for_consumer(&gateway).await;
    let mut receiver = spawn_shell(&gateway, "sub", &format!("mosquitto_sub -p {port} -t notification2/pumps -C 1"));
    // The receiver may not have subscribed yet when the first message arrives.
    eventually("a message has made the round trip", async || {
        let command = format!("mosquitto_pub -p {port} -q 1 -t {MEASUREMENTS} -m '{}'", measurement());
        spawn_shell(&gateway, "pub", &command).wait().await;
        receiver.exit_status()
    })
    .await;
    assert!(receiver.stdout().contains("/edge/measurements/"), "{}{}", receiver.stdout(), broker.stderr());
    gateway.get("/identity/externalIds/c8y_Serial/bridge1").await.expect(200);
}

// thin-edge.io connects its devices this way.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn documented_certificate_commands_work() {
    let directory = tempfile::tempdir().unwrap();
    let page = include_str!(concat!(repository_root!(), "/docs/compatibility/cumulocity/mqtt.md"));
    let section = page.split("\n## Log in with a certificate\n").nth(1).unwrap().split("\n## ").next().unwrap();
    let blocks: Vec<_> = section.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let [create_certificates, _, publish] = *blocks else { panic!("{} blocks", blocks.len()) };
    let output = Command::new("sh").args(["-ec", create_certificates]).current_dir(directory.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let file = |name: &str| directory.path().join(name).display().to_string();
    let builder = Gateway::builder().config(local_ca::CONFIG).env("TIDEGATE_MQTT__CLIENT_CA", &file("devices.pem"));
    let gateway = builder.start().await;
    let addr = gateway.listener_addr("mqtts");
    let ca = file("ca.pem");
    let publish = publish
        .replace("-p 8883", &format!("-p {}", addr.port()))
        .replace("tidegate ca", &format!("'{}' ca --url http://{}", binary(), gateway.addr));
    let published = Command::new("sh").args(["-ec", &publish]).current_dir(directory.path()).output().unwrap();
    assert!(published.status.success(), "{published:?}");
    let found = gateway.get("/identity/externalIds/c8y_Serial/pump17").await.expect(200).json();
    let device = found["managedObject"]["id"].as_str().unwrap();

    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let config = format!(
        "user root\nlistener {port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nconnection edge\naddress {addr}\n\
         bridge_cafile {ca}\nbridge_certfile {}\nbridge_keyfile {}\nremote_clientid pump17\ntopic s/us out 1\n",
        file("pump17.pem"),
        file("pump17-key.pem")
    );
    fs::write(gateway.path("bridge.conf"), config).unwrap();
    let broker = spawn_shell(&gateway, "broker", "mosquitto -c bridge.conf");
    eventually("a row has passed the bridge", async || {
        spawn_shell(&gateway, "pub", &format!("mosquitto_pub -p {port} -q 1 -t s/us -m '200,c8y_Bridge,B,1'"))
            .wait()
            .await;
        let path = format!("/measurement/measurements?source={device}&valueFragmentType=c8y_Bridge");
        let measurements = gateway.get(&path).await.expect(200).json();
        assert!(!broker.stderr().contains("Error"), "{}{}", broker.stderr(), gateway.stderr());
        (measurements["measurements"] != json!([])).then_some(())
    })
    .await;
}

/// The commands in a page of the manual that create certificates.
fn openssl_commands(page: &str) -> Vec<String> {
    let page = fs::read_to_string(format!("{}/docs/{page}", repository_root!())).unwrap();
    let code: String = page.split("```").skip(1).step_by(2).collect();
    let code = code.replace("\\\n", " ").replace("|\n", "|");
    let is_certificate_command =
        |line: &&str| ["openssl req", "openssl x509", "> device.ext"].iter().any(|part| line.contains(part));
    code.lines().filter(is_certificate_command).map(str::to_owned).collect()
}

// KPN's SDK and thin-edge.io use rustls, which is stricter than OpenSSL.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn documented_certificates_work_with_rustls() {
    let directory = tempfile::tempdir().unwrap();
    let commands = openssl_commands("compatibility/cumulocity/mqtt.md");
    // A substitute for `tedge cert create-csr`.
    let request = "openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout edge1-key.pem \
                   -subj /CN=edge1 -out edge1.csr";
    let script = format!("{request}\n{}", commands.join("\n"));
    let output = Command::new("sh").args(["-ec", &script]).current_dir(directory.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(script.matches(" -days ").count(), 3, "each certificate is used below:\n{script}");

    let file = |name: &str| directory.path().join(name).display().to_string();
    let builder = Gateway::builder().config(local_ca::CONFIG).env("TIDEGATE_MQTT__CLIENT_CA", &file("devices.pem"));
    let gateway = builder.start().await;
    local_ca::save_ca(&gateway);
    for (device, host) in [("pump17", "localhost"), ("edge1", "127.0.0.1")] {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(gateway.path("ca.pem")).unwrap()).unwrap();
        let certificate = CertificateDer::from_pem_file(file(&format!("{device}.pem"))).unwrap();
        let key = PrivateKeyDer::from_pem_file(file(&format!("{device}-key.pem"))).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .unwrap();
        let connector = TlsConnector::from(Arc::new(config));
        let handshake = async |listener| {
            let socket = TcpStream::connect(gateway.listener_addr(listener)).await.unwrap();
            connector.connect(host.try_into().unwrap(), socket).await.unwrap()
        };
        handshake("https").await;
        MqttClient::connect_over(Box::new(handshake("mqtts").await), &MqttConnect::new(device.into(), 0, true))
            .await
            .unwrap();
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_sub_consumes_with_its_default_client_id_in_both_versions() {
    let gateway = start_gateway().await;
    let (addr, device) = (gateway.listener_addr("mqtt"), gateway.device("pump").await);
    let login = format!("-h {} -p {} -u edge/admin -P '{PASSWORD}'", addr.ip(), addr.port());
    for version in ["mqttv311", "mqttv31"] {
        let mut receiver =
            spawn_shell(&gateway, "sub", &format!("mosquitto_sub {login} -V {version} -t notification2/pumps -C 1"));
        eventually("a message has arrived", async || {
            gateway.measure(&device, "t", 1).await;
            receiver.exit_status()
        })
        .await;
        assert!(receiver.stdout().contains("/edge/measurements/"), "{version}: {}", receiver.stderr());
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn default_bridge_publishes_to_a_stream() {
    let gateway = Gateway::start().await;
    gateway.put("/tidegate/v1/streams/s", &json!({})).await.expect(201);
    let token = gateway.mqtt_token("plant", &gateway.api_client("plant", &["s/#"], &[]).await, "bridge1").await;
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let config = format!(
        "listener {port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nconnection edge\naddress {}\n\
         remote_username any\nremote_password {token}\ntopic # out 1 hall/ /tt/s/\n",
        gateway.listener_addr("mqtt")
    );
    fs::write(gateway.path("bridge.conf"), config).unwrap();
    let _broker = spawn_shell(&gateway, "broker", "mosquitto -c bridge.conf");
    eventually("a message has passed the bridge", async || {
        spawn_shell(&gateway, "pub", &format!("mosquitto_pub -p {port} -q 1 -t hall/temp -m 21.5")).wait().await;
        assert!(!gateway.stderr().contains("disconnected"), "{}", gateway.stderr());
        let records = gateway.get("/tidegate/v1/streams/s/records?origin=dsh").await.expect(200).json();
        (records["records"] != json!([])).then_some(())
    })
    .await;
}

// thin-edge.io talks to a local broker, which bridges these topics. It considers the connection healthy once it gets a
// token.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn thin_edge_bridge_gets_tokens() {
    let gateway = Gateway::start().await;
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let down = ["s/dt", "s/ds", "s/dc/#", "s/e", "s/dat", "error", "devicecontrol/notifications"];
    let up = ["s/ut/#", "s/us/#", "s/uc/#", "s/uat", "measurement/measurements/create"];
    let topics = down.iter().map(|topic| format!("topic {topic} in 1 c8y/ \"\"\n"));
    let topics: String = topics.chain(up.iter().map(|topic| format!("topic {topic} out 1 c8y/ \"\"\n"))).collect();
    let config = format!(
        "listener {port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nconnection edge\naddress {}\n\
         remote_username edge/admin\nremote_password {PASSWORD}\nremote_clientid edge1\ncleansession true\n{topics}",
        gateway.listener_addr("mqtt")
    );
    fs::write(gateway.path("thin_edge.conf"), config).unwrap();
    let _broker = spawn_shell(&gateway, "broker", "mosquitto -c thin_edge.conf");
    let token = eventually("a token", async || {
        let command = format!("mosquitto_rr -V mqttv311 -p {port} -t c8y/s/uat -n -e c8y/s/dat -W 1");
        let mut requester = spawn_shell(&gateway, "rr", &command);
        requester.wait().await;
        requester.stdout().strip_prefix("71,").map(|token| token.trim().to_owned())
    })
    .await;
    let call = gateway.get("/user/currentUser").anonymous().header("Authorization", &format!("Bearer {token}"));
    call.await.expect(200);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn paho_and_mqtt_js_act_as_device_and_consumer() {
    const COUNT: usize = 50;
    let gateway = start_gateway().await;
    let port = gateway.listener_addr("mqtt").port().to_string();
    for (script, serial) in [("paho_line.py", "paho"), ("mqtt_js_line.js", "browser")] {
        let site = ScriptTarget::plain(&gateway);
        let mut client = ClientScript::run(&site, script, &[], &[&port, &COUNT.to_string(), &measurement()]);
        let granted = client.wait_for("subscribed", 1).await;
        assert_eq!(granted[0]["granted"], json!([1, 0]), "{serial}");
        let messages = client.wait_for("message", COUNT).await;
        for message in &messages {
            assert_eq!(message["topic"], "notification2/pumps", "{message}");
            assert!(message["payload"].as_str().unwrap().starts_with("/edge/measurements/"), "{message}");
        }
        gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200);
        gateway.wait_for_backlog("pumps", serial, 0).await;
    }
}
