//! HTTPS and secure WebSockets alongside the plain listener, with a private CA.

pub(crate) mod local_ca;

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{
    ChildProcess, Consumer, Gateway, PASSWORD, TestCa, USER, eventually, measurement_subscription, raw_request_over,
    with_timeout,
};

async fn start_with_tls() -> (TestCa, Gateway) {
    let ca = TestCa::new();
    let gateway = Gateway::with_config(&ca.config()).await;
    (ca, gateway)
}

/// Sends a request as the administrator over TLS. Returns the response headers and the JSON body.
async fn https_request(ca: &TestCa, gateway: &Gateway, request_line: &str, body: &str) -> (String, Value) {
    let addr = gateway.listener_addr("https");
    let credentials = STANDARD.encode(format!("{USER}:{PASSWORD}"));
    let request = format!(
        "{request_line} HTTP/1.1\r\nHost: {addr}\r\nAuthorization: Basic {credentials}\r\nAccept: application/json\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    let response = raw_request_over(ca.connect(addr, &[]).await.unwrap(), request.as_bytes()).await;
    let (headers, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {response:?}"));
    (headers.to_owned(), serde_json::from_str(body).unwrap_or_else(|error| panic!("{error} in {response}")))
}

/// Runs `tidegate` against `url` with the administrator's credentials, trusting `ca` if given.
fn spawn_client(gateway: &Gateway, url: &str, ca: Option<&TestCa>, name: &str, arguments: &[&str]) -> ChildProcess {
    let mut env =
        vec![("TIDEGATE_URL", url.to_owned()), ("TIDEGATE_USER", USER.into()), ("TIDEGATE_PASSWORD", PASSWORD.into())];
    if let Some(test_ca) = ca {
        env.push(("TIDEGATE_CA", test_ca.file("ca.pem").to_str().unwrap().to_owned()));
    }
    let env: Vec<_> = env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    ChildProcess::spawn(arguments, &env, &gateway.path("."), name)
}

// Notifications 2.0, "Consumer protocol": secure and unsecured WebSockets accept the same token.
#[tokio::test]
async fn plain_and_tls_listeners_accept_the_same_token() {
    let (ca, gateway) = start_with_tls().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let token = gateway.token("Sub1", "subA").await;
    let addr = gateway.listener_addr("https");
    let connect_tls = async || {
        let stream = ca.connect(addr, &[]).await.unwrap();
        Consumer::connect_over(Box::new(stream), &format!("wss://{addr}/notification2/consumer/?token={token}")).await
    };
    let mut consumer = connect_tls().await.unwrap();
    gateway.measure(&device, "t", 1).await;
    let frame = consumer.receive().await;
    assert_eq!(frame.description, format!("/edge/measurements/{device}"));
    assert_eq!(gateway.consumer_with_token(&token).await.err(), Some(409), "both listeners serve the same consumer");
    consumer.close().await;

    let mut consumer =
        eventually("the previous connection has closed", async || gateway.consumer_with_token(&token).await.ok()).await;
    gateway.measure(&device, "t", 2).await;
    consumer.receive().await;
    consumer.close().await;
    gateway.measure(&device, "t", 3).await;
    let mut consumer = eventually("the previous connection has closed", async || connect_tls().await.ok()).await;
    assert_eq!(consumer.receive().await.json()["type"], "t");
}

#[tokio::test]
async fn links_use_https_over_tls() {
    let (ca, gateway) = start_with_tls().await;
    let addr = gateway.listener_addr("https");
    let (headers, created) =
        https_request(&ca, &gateway, "POST /inventory/managedObjects", "{\"name\":\"pump\"}").await;
    assert!(headers.starts_with("HTTP/1.1 201 "), "{headers}");
    let link = format!("https://{addr}/inventory/managedObjects/{}", created["id"].as_str().unwrap());
    assert_eq!(created["self"], link);
    assert!(headers.contains(&format!("location: {link}\r\n")), "{headers}");
    let plain = gateway.get(link.strip_prefix(&format!("https://{addr}")).unwrap()).await.expect(200).json();
    assert!(plain["self"].as_str().unwrap().starts_with(&format!("http://{}/", gateway.addr)), "{plain}");
}

#[tokio::test]
async fn only_http_1_1_is_negotiated() {
    let (ca, gateway) = start_with_tls().await;
    let addr = gateway.listener_addr("https");
    let stream = ca.connect(addr, &[b"h2", b"http/1.1"]).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    assert!(ca.connect(addr, &[b"h2"]).await.is_err());
    assert!(TestCa::new().connect(addr, &[]).await.is_err(), "another CA does not trust the certificate");
    // Plain HTTP on the TLS port and a handshake on the plain port both fail, without affecting other clients.
    let mut socket = TcpStream::connect(addr).await.unwrap();
    socket.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    let _ = with_timeout("the connection closes", socket.read_to_end(&mut response)).await;
    assert!(!response.starts_with(b"HTTP/"), "{response:?}");
    assert!(ca.connect(gateway.addr, &[]).await.is_err());
    https_request(&ca, &gateway, "GET /notification2", "").await;
    let failed = async || (gateway.metric("tidegate_tls_handshakes_failed_total").await == 3.0).then_some(());
    eventually("the failed handshakes are counted", failed).await;
}

#[tokio::test]
async fn handshake_timeout_frees_the_connection_slot() {
    let ca = TestCa::new();
    let limits = "[limits]\nconnections = 1\nrequest_seconds = 1\n";
    let gateway = Gateway::with_config(&format!("{}{limits}", ca.config())).await;
    let mut silent = TcpStream::connect(gateway.listener_addr("https")).await.unwrap();
    // The silent client holds the only connection slot until its handshake times out.
    let (headers, _) = https_request(&ca, &gateway, "GET /notification2", "").await;
    assert!(headers.starts_with("HTTP/1.1 200 "), "{headers}");
    assert_eq!(with_timeout("the connection closes", silent.read(&mut [0; 16])).await.unwrap_or(0), 0);
    gateway.get("/health/ready").await.expect(200);
}

#[tokio::test]
async fn sighup_loads_a_renewed_certificate_but_not_a_broken_one() {
    let (ca, gateway) = start_with_tls().await;
    let addr = gateway.listener_addr("https");
    let served_certificate = async || {
        let stream = ca.connect(addr, &[]).await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    };
    let first = served_certificate().await;
    ca.issue();
    gateway.signal("HUP");
    eventually("the new certificate", async || (served_certificate().await != first).then_some(())).await;
    let second = served_certificate().await;
    fs::write(ca.file("cert.pem"), "no certificate").unwrap();
    gateway.signal("HUP");
    eventually("the failed reload is logged", async || {
        gateway.stderr().contains("the certificate was not reloaded").then_some(())
    })
    .await;
    assert_eq!(served_certificate().await, second);
}

#[tokio::test]
async fn damaged_and_expiring_certificates_are_problems_until_their_files_change() {
    let ca = TestCa::new();
    let mut gateway = Gateway::with_config(&format!("influx.https_addr = '127.0.0.1:0'\n{}", ca.config())).await;
    fs::write(ca.file("cert.pem"), "").unwrap();
    gateway.restart().await;
    assert!(gateway.wait_for_status("tls", "failing").await.contains("TLS connections fail"));
    assert!(ca.connect(gateway.listener_addr("https"), &[]).await.is_err());

    let key = rcgen::KeyPair::generate().unwrap();
    let mut expiring = rcgen::CertificateParams::default();
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    expiring.not_after = rcgen::date_time_ymd(1970, 1, 11) + now;
    fs::write(ca.file("cert.pem"), expiring.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(ca.file("key.pem"), key.serialize_pem()).unwrap();
    gateway.wait_for_status("tls", "expiring").await;

    ca.issue();
    gateway.wait_for_status("tls", "ok").await;
    let stream = ca.connect(gateway.listener_addr("influxs"), &[]).await.unwrap();
    let response = raw_request_over(stream, b"GET /ping HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 204"), "{response}");
}

#[tokio::test]
async fn client_commands_verify_the_server_certificate() {
    let (test_ca, gateway) = start_with_tls().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let url = format!("https://{}", gateway.listener_addr("https"));
    let listen = ["listen", "--subscription", "Sub1", "--subscriber", "subA", "--count"];
    let connect = [&listen[..], &["0"]].concat();
    let take = [&listen[..], &["1"]].concat();
    assert!(spawn_client(&gateway, &url, Some(&test_ca), "connect", &connect).wait().await.success());
    gateway.measure(&device, "t", 42).await;
    let mut program = spawn_client(&gateway, &url, Some(&test_ca), "take", &take);
    assert!(program.wait().await.success(), "{}", program.stderr());
    assert!(program.stdout().contains("\"value\":42"), "{}", program.stdout());

    for (ca, name) in [(Some(TestCa::new()), "foreign"), (None, "system")] {
        let mut program = spawn_client(&gateway, &url, ca.as_ref(), name, &connect);
        assert!(!program.wait().await.success());
        let stderr = program.stderr();
        assert!(stderr.contains("cannot be trusted") || stderr.contains("no list of trusted certificates"), "{stderr}");
    }
    let plain = gateway.listener_addr("https").to_string();
    for (url, expected) in [
        (format!("https://{}", gateway.addr), "does not speak TLS: use an http:// URL"),
        (format!("http://{plain}"), "does not speak plain HTTP: use an https:// URL"),
    ] {
        let mut program = spawn_client(&gateway, &url, Some(&test_ca), &url[..5], &connect);
        assert!(!program.wait().await.success());
        assert!(program.stderr().contains(expected), "{}", program.stderr());
    }
    let send = ["device", "send", "pump", "200,a,b,1"];
    let mut program = spawn_client(&gateway, &format!("http://{plain}"), None, "send", &send);
    assert!(!program.wait().await.success());
    assert!(program.stderr().contains("does not speak plain HTTP"), "{}", program.stderr());
    let with_system_list = test_ca.file("ca.pem").to_str().unwrap().to_owned();
    let env: Vec<_> =
        [("SSL_CERT_FILE", with_system_list.as_str()), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
    let arguments = [&connect[..], &["--url", &url]].concat();
    let mut program = ChildProcess::spawn(&arguments, &env, &gateway.path("."), "ssl_cert_file");
    assert!(program.wait().await.success(), "{}", program.stderr());
}

#[tokio::test]
async fn invalid_tls_settings_fail_at_startup() {
    let (ca, mut gateway) = start_with_tls().await;
    gateway.stop().await;
    let other = TestCa::new();
    let startup_error = async |config: &str, http: &str, name: &str| {
        fs::write(gateway.path("config.toml"), config).unwrap();
        let data = gateway.path("elsewhere");
        let config = gateway.path("config.toml");
        let arguments =
            ["serve", "--config", config.to_str().unwrap(), "--data", data.to_str().unwrap(), "--http", http];
        let mut program = ChildProcess::spawn(&arguments, &[], &gateway.path("."), name);
        let status = program.wait().await;
        let stderr = program.stderr();
        assert!(!status.success(), "{stderr}");
        stderr
    };
    let mixed = ca.config().replace(ca.file("key.pem").to_str().unwrap(), other.file("key.pem").to_str().unwrap());
    let stderr = startup_error(&mixed, "127.0.0.1:0", "mixed").await;
    assert!(stderr.contains("is not the key of the certificate"), "{stderr}");
    let stderr = startup_error("", "0.0.0.0:0", "open").await;
    assert!(stderr.contains("http.allow_plain = true") && stderr.contains("http.https_addr"), "{stderr}");
    assert_eq!(stderr.trim_end().lines().count(), 1, "{stderr}");
}

#[tokio::test]
async fn plain_listener_off_loopback_logs_a_warning() {
    let (_authority, mut gateway) = start_with_tls().await;
    gateway.stop().await;
    fs::write(gateway.path("config.toml"), "[http]\nallow_plain = true\n").unwrap();
    // This address is reserved for documentation and cannot be bound, so the test opens nothing to the network.
    let (config, data) = (gateway.path("config.toml"), gateway.path("elsewhere"));
    let (config, data) = (config.to_str().unwrap(), data.to_str().unwrap());
    let arguments = ["serve", "--config", config, "--data", data, "--http", "192.0.2.1:8080"];
    let mut program = ChildProcess::spawn(&arguments, &[], &gateway.path("."), "open");
    assert!(!program.wait().await.success());
    let stderr = program.stderr();
    assert!(stderr.contains("exposes passwords and tokens to the network"), "{stderr}");
    assert!(
        stderr.contains("cannot listen on 192.0.2.1:8080") && stderr.contains("an address of this machine"),
        "{stderr}"
    );
}

#[tokio::test]
async fn printed_commands_use_https_if_the_plain_listener_is_off() {
    let (ca, mut gateway) = start_with_tls().await;
    gateway.stop().await;
    let text = |name: &str| gateway.path(name).to_str().unwrap().to_owned();
    let config = text("config.toml");
    let data = text("elsewhere");
    let ready = text("elsewhere.json");
    let arguments = ["serve", "--config", &config, "--data", &data, "--ready-file", &ready, "--http", "off"];
    let program = ChildProcess::spawn(&arguments, &[], &gateway.path("."), "closed");
    let ready = eventually("the ready file", async || fs::read(&ready).ok()).await;
    let ready: Value = serde_json::from_slice(&ready).unwrap();
    assert_eq!(ready.get("http"), None, "{ready}");
    let addr = ready["https"].as_str().unwrap();
    let stdout = program.stdout();
    for expected in
        [format!("serves https://{addr}"), format!("TIDEGATE_URL=https://{addr}"), "TIDEGATE_CA=".to_owned()]
    {
        assert!(stdout.contains(&expected), "{expected} is not in {stdout}");
    }
    let stream = ca.connect(addr.parse().unwrap(), &[]).await.unwrap();
    let response =
        raw_request_over(stream, b"GET /health/ready HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

// A slow peer cannot block the shutdown.
#[tokio::test]
async fn half_open_handshake_does_not_delay_shutdown() {
    let ca = TestCa::new();
    // The handshake's timeout must not be what ends the wait.
    let mut gateway =
        Gateway::builder().config(&ca.config()).env("TIDEGATE_LIMITS__REQUEST_SECONDS", "3600").start().await;
    let _silent = TcpStream::connect(gateway.listener_addr("https")).await.unwrap();
    gateway.get("/health/ready").await.expect(200);
    gateway.stop().await;
}
