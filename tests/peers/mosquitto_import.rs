//! Imports the files of a real Mosquitto with a random ACL, and then makes the same random attempts on both brokers.
//! `IMPORT_SEED` repeats a run.

use std::fs;
use std::net::{SocketAddr, TcpListener};

use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;

use super::mosquitto::spawn_shell;
use crate::cli::import::import;
use crate::harness::{ChildProcess, Gateway, Mqtt5Client, Mqtt5Login, SeededRng, eventually, publication};

const ATTEMPTS: usize = 1_000;
/// More than one request of an import can hold.
const BULK_MESSAGES: usize = 1_001;
/// Name, password and hash algorithm. `root` may do everything, and `dan` has no section in the ACL file.
const USERS: [(&str, &str, &str); 5] = [
    ("root", "correct horse", "sha512-pbkdf2"),
    ("ann", "shelly1", "sha512-pbkdf2"),
    ("bob", "x", "sha512"),
    ("küche 1", "pä:ss", "sha512"),
    ("dan", "12", "sha512-pbkdf2"),
];
/// User names and client ids are among the levels, so that patterns match.
const LEVELS: [&str; 8] = ["a", "a", "ann", "küche 1", "id2", "id5", "{user}", ""];
/// The first of the reason codes that refuse something.
const REFUSED: u8 = 0x80;

fn random_topic(rng: &mut SeededRng, extra_levels: &[&'static str]) -> String {
    let choices = [&LEVELS[..], extra_levels].concat();
    let levels: Vec<_> = (0..=rng.below(2)).map(|_| *rng.choose(&choices)).collect();
    match levels.join("/") {
        // Two levels, because Mosquitto 2.0 wrongly omits a retained `$a` for `$a/#` unless a topic exists below it.
        topic if topic.is_empty() => "$a/b".to_owned(),
        topic => topic,
    }
}

fn random_filter(rng: &mut SeededRng, placeholders: &[&'static str]) -> String {
    let start = random_topic(rng, &[&["+"; 4][..], placeholders].concat());
    let filter = if rng.one_in(2) { format!("{start}/#") } else { start };
    if rng.one_in(12) { "#".to_owned() } else { filter }
}

fn random_acl(rng: &mut SeededRng) -> String {
    // No random line matches these topics, because a wildcard does not match a leading `$`.
    let mut acl = "pattern readwrite $marker/%c\n".to_owned();
    for header in ["# anonymous", "user ann", "user bob", "user küche 1", "user ann"] {
        acl.push_str(&format!("\n{header}\n"));
        for kind in ["topic", "topic", "pattern", "topic", "topic", "pattern", "topic"] {
            let access = rng.choose(&["read", "write", "readwrite", "readwrite", "deny"]);
            let filter = random_filter(rng, &["%u", "%c", "%u", "%c"]);
            acl.push_str(&format!("{kind} {access} {filter}\n"));
        }
    }
    acl + "user root\ntopic #\ntopic $bulk/#\n"
}

/// A client with at most one subscription besides its marker, because brokers may differ on overlapping ones.
struct ProbeClient {
    connection: Mqtt5Client,
    marker_topic: String,
    filter: Option<String>,
}

impl ProbeClient {
    /// The index after the last user is the anonymous client.
    async fn connect(addr: SocketAddr, index: usize) -> Self {
        let login = Mqtt5Login::new(&format!("id{index}"));
        let login = match USERS.get(index) {
            Some((name, password, _)) => login.user(name, password),
            None => login.anonymous(),
        };
        let mut connection = login.connect(addr).await;
        let marker_topic = format!("$marker/id{index}");
        assert_eq!(connection.subscribe(&marker_topic, 0).await, 0);
        Self { connection, marker_topic, filter: None }
    }

    /// Returns the messages since the last call. A message to the client itself marks their end.
    async fn drain(&mut self) -> Vec<String> {
        self.connection.publish(&self.marker_topic, 0, "end").await;
        let mut messages = Vec::new();
        loop {
            let MqttPublish { topic_name, payload, retain, properties, .. } = self.connection.message().await;
            if topic_name == self.marker_topic {
                messages.sort();
                return messages;
            }
            messages.push(format!("received {topic_name:?} {payload:?} {properties:?}, retained: {retain}"));
        }
    }

    /// Returns what the old subscription received, the reason code, and the retained messages of the new one.
    async fn resubscribe(&mut self, filter: String) -> Vec<String> {
        let mut effects = self.drain().await;
        if let Some(previous) = self.filter.take() {
            self.connection.unsubscribe(&previous).await;
        }
        effects.push(format!("subscribed to {filter:?}: {}", self.connection.subscribe(&filter, 0).await));
        effects.extend(self.drain().await);
        self.filter = Some(filter);
        effects
    }

    async fn publish(&mut self, topic: &str, number: usize, retain: bool) -> String {
        let properties = vec![Property::ContentType("number".to_owned())];
        let message = MqttPublish { retain, properties, ..publication(topic, 1, number.to_be_bytes()) };
        let (code, _) = self.connection.publish_packet(message).await;
        if code < REFUSED { format!("published {topic:?}") } else { format!("refused {topic:?}: {code}") }
    }
}

/// Returns the client and the effects of each attempt.
async fn make_attempts(addr: SocketAddr, mut rng: SeededRng) -> Vec<(usize, Vec<String>)> {
    let mut clients = Vec::new();
    for index in 0..=USERS.len() {
        clients.push(ProbeClient::connect(addr, index).await);
    }
    let indexes: Vec<_> = (0..clients.len()).collect();
    let mut effects = vec![(0, clients[0].resubscribe("#".to_owned()).await)];
    for number in 0..ATTEMPTS {
        let index = *rng.choose(&indexes);
        let effect = if rng.one_in(3) {
            clients[index].resubscribe(random_filter(&mut rng, &[])).await
        } else {
            let topic = random_topic(&mut rng, &[]);
            vec![clients[index].publish(&topic, number, rng.one_in(10)).await]
        };
        effects.push((index, effect));
    }
    for (index, client) in clients.iter_mut().enumerate() {
        effects.push((index, client.drain().await));
    }
    effects
}

async fn write_files(gateway: &Gateway, port: u16, acl: &str) {
    fs::write(gateway.path("passwords"), "").unwrap();
    for (name, password, algorithm) in USERS {
        let command = format!("mosquitto_passwd -H {algorithm} -b passwords '{name}' '{password}'");
        let mut passwd = spawn_shell(gateway, "passwd", &command);
        assert!(passwd.wait().await.success(), "{}", passwd.stderr());
    }
    fs::write(gateway.path("acl"), acl).unwrap();
    let main = "user root\nlog_dest stderr\nset_tcp_nodelay true\npersistence true\ninclude_dir conf.d\n";
    fs::write(gateway.path("mosquitto.conf"), main).unwrap();
    let included = format!("listener {port} 127.0.0.1\nallow_anonymous true\npassword_file passwords\nacl_file acl\n");
    fs::create_dir(gateway.path("conf.d")).unwrap();
    fs::write(gateway.path("conf.d/site.conf"), included).unwrap();
}

async fn start_mosquitto(gateway: &Gateway, log_name: &str) -> ChildProcess {
    let broker = spawn_shell(gateway, log_name, "mosquitto -c mosquitto.conf");
    eventually("Mosquitto listens", async || broker.stderr().contains(" running\n").then_some(())).await;
    broker
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn random_attempts_have_the_same_effect_after_an_import() {
    let mut rng = SeededRng::new("IMPORT_SEED");
    let seed = rng.seed();
    let acl = random_acl(&mut rng);
    let gateway = Gateway::start().await;
    let addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    write_files(&gateway, addr.port(), &acl).await;

    let mut mosquitto = start_mosquitto(&gateway, "before").await;
    let mut root = ProbeClient::connect(addr, 0).await;
    for number in 0..30 {
        root.publish(&random_topic(&mut rng, &[]), number, true).await;
    }
    for number in 0..BULK_MESSAGES {
        root.connection.retain(&format!("$bulk/{number}"), "on").await;
    }
    mosquitto.signal("TERM");
    mosquitto.wait().await;
    import(&gateway, &["--allow-anonymous"], true, &["users: 6 new"]);
    import(&gateway, &["--allow-anonymous"], true, &["users: 0 new", "retained messages: 0 new"]);

    let _mosquitto = start_mosquitto(&gateway, "after").await;
    let gateway_addr = gateway.listener_addr("mqtt");
    let (expected, actual) = tokio::join!(make_attempts(addr, rng.clone()), make_attempts(gateway_addr, rng));
    for (number, (actual, expected)) in actual.iter().zip(&expected).enumerate() {
        assert_eq!(actual, expected, "attempt {number} with IMPORT_SEED={seed} and this ACL:\n{acl}");
    }
    for kind in ["published", "refused", "retained: true", "retained: false"] {
        let mut effects = expected.iter().flat_map(|(_, effects)| effects);
        assert!(effects.any(|effect| effect.contains(kind)), "IMPORT_SEED={seed} has no effect with {kind:?}");
    }

    let mut root = ProbeClient::connect(gateway_addr, 0).await;
    root.connection.subscribe("$bulk/#", 1).await;
    for _ in 0..BULK_MESSAGES {
        assert_eq!(root.connection.receive().await.qos, 1);
    }
}
