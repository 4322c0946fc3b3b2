//! The Kafka broker that all tests share. It starts on first use, and is killed when the test process ends.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;

use crate::harness::{TEST_TIMEOUT, TestCa, loopback};

/// The only user who can log in with SASL PLAIN.
pub(super) const PLAIN_USER: &str = "plain";
/// The password of all Kafka users.
pub(super) const KAFKA_PASSWORD: &str = "kafka-secret-7d1e";
/// The user whom `client.pem` identifies.
pub(super) const CERTIFICATE_USER: &str = "CN=gateway";
/// Limit on the proxies that all tests together can start.
const PROXIED_LISTENERS: usize = 10;

/// Runs its arguments until standard input closes. Statics are never dropped, but the pipe closes however the test
/// process ends.
const SUPERVISOR: &str = r#"
"${@:2}" &
trap 'kill -KILL $!; wait; rm -rf "$1"' EXIT
while kill -0 $! && { read -r -t 1; (($? > 128)); }; do :; done
"#;

/// A listener that tells clients to connect to a proxy's address.
pub(super) struct ProxiedListener {
    pub(super) listener: SocketAddr,
    pub(super) advertised: SocketAddr,
}

pub(super) struct Broker {
    /// Clients of this listener and of the proxied ones have all permissions.
    pub(super) plaintext: SocketAddr,
    /// TLS with SCRAM or PLAIN.
    pub(super) sasl_tls: SocketAddr,
    /// TLS with client certificates.
    pub(super) mutual_tls: SocketAddr,
    /// Nothing listens here.
    pub(super) unused: SocketAddr,
    proxied: Mutex<Vec<ProxiedListener>>,
    directory: PathBuf,
    _supervisor: Child,
}

/// Blocks until the broker is ready.
pub(super) fn broker() -> &'static Broker {
    static BROKER: LazyLock<Broker> = LazyLock::new(Broker::start);
    // This comes first, because the test that starts the broker must not wait for tests that wait for it.
    crate::harness::wait_for_cpu();
    &BROKER
}

impl Broker {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap().keep();
        let ip = loopback().ip();
        let mut addresses = free_addresses(ip, 5 + 2 * PROXIED_LISTENERS);
        let mut next = || addresses.pop().unwrap();
        let [plaintext, controller, sasl_tls, mutual_tls, unused] = std::array::from_fn(|_| next());
        let proxied: Vec<_> =
            (0..PROXIED_LISTENERS).map(|_| ProxiedListener { listener: next(), advertised: next() }).collect();
        let mut listeners = vec![
            ("PLAINTEXT".to_owned(), "PLAINTEXT", plaintext, plaintext),
            ("CONTROLLER".to_owned(), "PLAINTEXT", controller, controller),
            ("SASL".to_owned(), "SASL_SSL", sasl_tls, sasl_tls),
            ("MUTUAL".to_owned(), "SSL", mutual_tls, mutual_tls),
        ];
        for (number, proxied) in proxied.iter().enumerate() {
            listeners.push((format!("PROXIED{number}"), "PLAINTEXT", proxied.listener, proxied.advertised));
        }
        write_certificates(&directory, ip);
        generate_envelopes(&directory);

        let log = File::create(directory.join("broker.log")).unwrap();
        let mut supervisor = Command::new("bash")
            .args(["-c", SUPERVISOR, "supervisor"])
            .args([&directory, &source("tests/compatibility/kafka/start-broker"), &directory])
            .args([plaintext, controller].map(|addr| addr.to_string()))
            .args(listener_properties(&listeners))
            .args(security_properties(&directory))
            // Some tests use a short retention or old timestamps, and still read their records.
            .arg("log.initial.task.delay.ms=86400000")
            .env("KAFKA_JARS", jars())
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        wait_until_ready(&mut supervisor, &File::open(directory.join("broker.log")).unwrap());
        let proxied = Mutex::new(proxied);
        Self { plaintext, sasl_tls, mutual_tls, unused, proxied, directory, _supervisor: supervisor }
    }

    /// The path of `ca.pem`, `client.pem`, `client-key.pem`, or the directory `generated` with the envelopes' code.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Reserves a listener, so that one test's outage does not affect another test.
    pub(super) fn take_proxied_listener(&self) -> ProxiedListener {
        self.proxied.lock().pop().expect("raise PROXIED_LISTENERS")
    }
}

/// The absolute path of a file in the repository.
pub(super) fn source(path: &str) -> PathBuf {
    Path::new(repository_root!()).join(path).canonicalize().unwrap()
}

pub(super) fn jars() -> String {
    std::env::var("KAFKA_JARS").expect("KAFKA_JARS is not set")
}

fn free_addresses(ip: IpAddr, count: usize) -> Vec<SocketAddr> {
    let sockets: Vec<_> = (0..count).map(|_| TcpListener::bind((ip, 0)).unwrap()).collect();
    sockets.iter().map(|socket| socket.local_addr().unwrap()).collect()
}

/// Each listener is a name, a protocol, an address and an advertised address.
fn listener_properties(listeners: &[(String, &str, SocketAddr, SocketAddr)]) -> [String; 4] {
    let mut protocols = Vec::new();
    let mut addresses = Vec::new();
    let mut advertised = Vec::new();
    for (name, protocol, address, advertised_address) in listeners {
        protocols.push(format!("{name}:{protocol}"));
        addresses.push(format!("{name}://{address}"));
        advertised.push(format!("{name}://{advertised_address}"));
    }
    [
        format!("listener.security.protocol.map={}", protocols.join(",")),
        format!("listeners={}", addresses.join(",")),
        format!("advertised.listeners={}", advertised.join(",")),
        "num.network.threads=1".to_owned(),
    ]
}

fn security_properties(directory: &Path) -> Vec<String> {
    let directory = directory.display();
    let properties = format!(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
         super.users=User:ANONYMOUS
         ssl.keystore.type=PEM
         ssl.keystore.location={directory}/broker.pem
         ssl.truststore.type=PEM
         ssl.truststore.location={directory}/ca.pem
         listener.name.mutual.ssl.client.auth=required
         sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"
    );
    let logins = [
        ("plain", format!("plain.PlainLoginModule required user_{PLAIN_USER}=\"{KAFKA_PASSWORD}\"")),
        ("scram-sha-256", "scram.ScramLoginModule required".to_owned()),
        ("scram-sha-512", "scram.ScramLoginModule required".to_owned()),
    ];
    let logins = logins.map(|(mechanism, module)| {
        format!("listener.name.sasl.{mechanism}.sasl.jaas.config=org.apache.kafka.common.security.{module};")
    });
    properties.lines().map(|line| line.trim().to_owned()).chain(logins).collect()
}

fn write_certificates(directory: &Path, ip: IpAddr) {
    let ca = TestCa::new();
    ca.issue_for(&ip.to_string());
    let read = |name: &str| fs::read_to_string(ca.file(name)).unwrap();
    let (certificate, key) = ca.client_identity(CERTIFICATE_USER.strip_prefix("CN=").unwrap(), 2200);
    for (name, text) in [
        ("ca.pem", read("ca.pem")),
        ("broker.pem", read("key.pem") + &read("cert.pem")),
        ("client.pem", pem("CERTIFICATE", &certificate)),
        ("client-key.pem", pem("PRIVATE KEY", key.secret_der())),
    ] {
        fs::write(directory.join(name), text).unwrap();
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<_> = der.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// Generates the clients' code from the published definitions, so that they share no code with the gateway.
fn generate_envelopes(directory: &Path) {
    let generated = directory.join("generated");
    fs::create_dir(&generated).unwrap();
    let outputs = ["python", "java"].map(|language| format!("--{language}_out={}", generated.display()));
    let status = Command::new("protoc")
        .current_dir(source("docs/compatibility/dsh"))
        .args(outputs)
        .arg("envelopes.proto")
        .status();
    assert!(status.expect("protoc is not installed").success());
}

fn wait_until_ready(supervisor: &mut Child, log: &File) {
    let (deadline, mut text) = (Instant::now() + 2 * TEST_TIMEOUT, String::new());
    loop {
        let is_running = supervisor.try_wait().unwrap().is_none();
        text += &std::io::read_to_string(log).unwrap();
        if text.contains("Kafka Server started") {
            return;
        }
        assert!(is_running && Instant::now() < deadline, "the Kafka broker did not start:\n{text}");
        std::thread::sleep(Duration::from_millis(100));
    }
}
