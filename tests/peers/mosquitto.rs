//! Push consumers that publish to a real Mosquitto broker, where a subscriber receives the messages, and inputs that
//! read from it.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};

use crate::devices::inputs::{create_input, reading, wait_for_values};
use crate::harness::{ChildProcess, Gateway, TestCa, eventually, measurement_subscription, value_of};

const PATH: &str = "/tidegate/v1/consumers";

/// A broker with three users: `edge` may write below `ok/`, `watcher` may read, and `guest` may do nothing.
pub(super) struct Mosquitto {
    pub(super) program: ChildProcess,
    pub(super) plain: u16,
    pub(super) secure: u16,
}

/// Spawns a shell command.
pub(super) fn spawn_shell(gateway: &Gateway, name: &str, command: &str) -> ChildProcess {
    let mut shell = Command::new("sh");
    // Debian installs the broker in /usr/sbin, which is not in every user's PATH.
    shell.args(["-c", &format!("PATH=$PATH:/usr/sbin; exec {command}")]);
    ChildProcess::spawn_command(shell, &[], &gateway.path("."), name)
}

impl Mosquitto {
    pub(super) async fn start(gateway: &Gateway, ca: &TestCa) -> Self {
        Self::start_with(gateway, ca, "").await
    }

    /// Starts the broker with `settings` as extra configuration lines.
    async fn start_with(gateway: &Gateway, test_ca: &TestCa, settings: &str) -> Self {
        for (option, user) in [("-c", "edge"), ("", "watcher"), ("", "guest")] {
            let mut passwd =
                spawn_shell(gateway, "passwd", &format!("mosquitto_passwd -b {option} passwords {user} p@ss"));
            assert!(passwd.wait().await.success(), "{}", passwd.stderr());
        }
        fs::write(gateway.path("acl"), "user edge\ntopic write ok/#\n\nuser watcher\ntopic read #\n").unwrap();
        let free = || TcpListener::bind("127.0.0.1:0").unwrap();
        let (plain, secure) = (free(), free());
        let [plain, secure] = [plain, secure].map(|listener| listener.local_addr().unwrap().port());
        let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| test_ca.file(name).display().to_string());
        let config = format!(
            "{settings}user root\nallow_anonymous false\npassword_file passwords\nacl_file acl\nlog_dest \
             stderr\nlog_type all\nlistener {plain} 127.0.0.1\nlistener {secure} 127.0.0.1\ncafile {ca}\ncertfile \
             {cert}\nkeyfile {key}\n"
        );
        fs::write(gateway.path("mosquitto.conf"), config).unwrap();
        let broker = Self { program: spawn_shell(gateway, "mosquitto", "mosquitto -c mosquitto.conf"), plain, secure };
        broker.wait_until_listening(1).await;
        broker
    }

    async fn wait_until_listening(&self, times: usize) {
        eventually("the broker listens", async || {
            (self.program.stderr().matches(" running").count() >= times).then_some(())
        })
        .await;
    }

    async fn restart(&mut self, gateway: &Gateway) {
        self.program.signal("TERM");
        self.program.wait().await;
        self.program = spawn_shell(gateway, "mosquitto", "mosquitto -c mosquitto.conf");
        self.wait_until_listening(2).await;
        self.wait_for_watcher(2).await;
    }

    /// Waits until the watcher has subscribed.
    async fn wait_for_watcher(&self, times: usize) {
        eventually("the watcher has subscribed", async || {
            (self.program.stderr().matches("Sending SUBACK to watcher").count() >= times).then_some(())
        })
        .await;
    }
}

/// Starts a subscriber that prints the messages it receives.
pub(super) async fn start_watcher(gateway: &Gateway, broker: &Mosquitto) -> ChildProcess {
    let (port, format) = (broker.plain, "'%t %q %p'");
    let command = format!(
        "mosquitto_sub -h 127.0.0.1 -p {port} -u watcher -P p@ss -i watcher -q 2 -t 'ok/#' -t 'secret/#' -F {format}"
    );
    let watcher = spawn_shell(gateway, "watcher", &command);
    broker.wait_for_watcher(1).await;
    watcher
}

fn received_messages(watcher: &ChildProcess, topic: &str) -> Vec<(u8, u64)> {
    let parsed = |line: &str| {
        let (qos, message) = line.strip_prefix(topic)?.strip_prefix(' ')?.split_once(' ')?;
        let message: Value = serde_json::from_str(message).unwrap();
        assert_eq!(message["metadata"]["Content-Type"], "application/json");
        Some((qos.parse().unwrap(), value_of(&message["body"])))
    };
    // The last line may be incomplete.
    watcher.stdout().split_inclusive('\n').filter(|line| line.ends_with('\n')).filter_map(parsed).collect()
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_receives_all_messages_in_order_across_its_restart() {
    let test_ca = TestCa::new();
    let ca = test_ca.file("ca.pem").display().to_string();
    let gateway =
        Gateway::with_config(&format!("[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\nca = '{ca}'\n"))
            .await;
    let mut broker = Mosquitto::start(&gateway, &test_ca).await;
    let mut watcher = start_watcher(&gateway, &broker).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut topics = Vec::new();
    for version in ["mqtt3.1.1", "mqtt5.0"] {
        for (scheme, port) in [("mqtt", broker.plain), ("mqtts", broker.secure)] {
            for qos in 0..=2 {
                let topic = format!("ok/{version}/{scheme}/{qos}");
                let uri = format!("{scheme}://edge:p%40ss@127.0.0.1:{port}/{topic}");
                let push = json!({"uri": uri, "mqttVersion": version, "qos": qos});
                let request =
                    json!({"subscription": "Sub1", "subscriber": format!("sub{}", topics.len()), "push": push});
                gateway.post(PATH, &request).await.expect(201);
                topics.push((topic, qos));
            }
        }
    }
    let push = json!({"uri": format!("mqtt://guest:p%40ss@127.0.0.1:{}/secret/t", broker.plain)});
    let refused = json!({"subscription": "Sub1", "subscriber": "refused", "push": push});
    let refused = gateway.post(PATH, &refused).await.expect(201).json();
    for last in [100, 200] {
        for value in last - 99..=last {
            gateway.measure(&device, "t", value).await;
        }
        for (topic, qos) in &topics {
            eventually(topic, async || {
                let received = received_messages(&watcher, topic);
                (received.len() as u64 >= last)
                    .then(|| assert_eq!(received, (1..=last).map(|value| (*qos, value)).collect::<Vec<_>>()))
            })
            .await;
        }
        if last == 100 {
            broker.restart(&gateway).await;
        }
    }
    let path = format!("{PATH}/{}", refused["id"].as_str().unwrap());
    eventually("the broker's rejection is reported", async || {
        let consumer = gateway.get(&path).await.expect(200).json();
        consumer["lastError"].as_str()?.starts_with("the broker refused the message: NotAuthorized; ").then_some(())
    })
    .await;
    assert!(received_messages(&watcher, "secret/t").is_empty());
    for program in [&mut watcher, &mut broker.program] {
        program.signal("TERM");
        program.wait().await;
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn oversized_messages_of_one_consumer_do_not_affect_others() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\n").await;
    let mut broker = Mosquitto::start_with(&gateway, &TestCa::new(), "max_packet_size 2000\n").await;
    let mut watcher = start_watcher(&gateway, &broker).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut topics = Vec::new();
    for version in ["mqtt3.1.1", "mqtt5.0"] {
        for qos in 0..=2 {
            for (name, padding) in [("large", 3000), ("small", 1)] {
                let topic = format!("ok/{version}/{qos}/{name}");
                let uri = format!("mqtt://edge:p%40ss@127.0.0.1:{}/{topic}", broker.plain);
                let push = json!({"uri": uri, "mqttVersion": version, "qos": qos, "headers": {"X-Padding": "x".repeat(padding)}});
                let subscriber = format!("{name}{}", topics.len());
                gateway
                    .post(PATH, &json!({"subscription": "Sub1", "subscriber": subscriber, "push": push}))
                    .await
                    .expect(201);
                topics.extend((name == "small").then_some(topic));
            }
        }
    }
    for value in 1..=30 {
        gateway.measure(&device, "t", value).await;
    }
    for topic in &topics {
        eventually(&format!("30 of 30 messages arrive at {topic}"), async || {
            let values: BTreeSet<_> = received_messages(&watcher, topic).into_iter().map(|(_, value)| value).collect();
            (values.len() == 30).then_some(())
        })
        .await;
    }
    for program in [&mut watcher, &mut broker.program] {
        program.signal("TERM");
        program.wait().await;
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn inputs_read_mosquitto_across_a_restart_of_the_gateway() {
    let test_ca = TestCa::new();
    let ca = test_ca.file("ca.pem").display().to_string();
    let mut gateway = Gateway::with_config(&format!("[push]\nallowed_networks = '127.0.0.1'\nca = '{ca}'\n")).await;
    let broker = Mosquitto::start(&gateway, &test_ca).await;
    let publish = async |gateway: &Gateway, value: u64| {
        let (port, payload) = (broker.plain, reading(value));
        let command = format!("mosquitto_pub -h 127.0.0.1 -p {port} -u edge -P p@ss -q 1 -r -t ok/a -m '{payload}'");
        assert!(spawn_shell(gateway, "publisher", &command).wait().await.success());
    };
    // All messages are retained, so each subscription would repeat the last one.
    publish(&gateway, 0).await;
    let inputs = [("v3", "mqtt3.1.1", "mqtt", broker.plain), ("v5", "mqtt5.0", "mqtts", broker.secure)];
    for (name, version, scheme, port) in inputs {
        let url = format!("{scheme}://127.0.0.1:{port}");
        let login = json!({"url": url, "user": "watcher", "password": "p@ss", "clientId": name, "version": version});
        let decoder = json!({"plugin": "json", "settings": {"device": "{clientId}"}});
        create_input(&gateway, name, &json!({"topic": "ok/#", "broker": login, "decoder": decoder})).await;
        let subscribed = format!("Sending SUBACK to {name}");
        eventually(&subscribed, async || broker.program.stderr().contains(&subscribed).then_some(())).await;
    }
    publish(&gateway, 1).await;
    gateway.stop().await;
    publish(&gateway, 2).await;
    gateway.start_process().await;
    publish(&gateway, 3).await;
    for (name, ..) in inputs {
        assert_eq!(wait_for_values(&gateway, name, 3).await, [1, 2, 3], "{name}");
    }
}
