//! Inputs that poll a URL, or report the gateway's own machine.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::wait_for_device;
use crate::devices::inputs::{assert_notice, create_input, input_status, put_input};
use crate::harness::{Gateway, MockEndpoint, MockReply, PASSWORD, TestCa, basic_auth, eventually};

const ALLOW_LOOPBACK: &str = "[push]\nallowed_networks = \"127.0.0.0/8\"\n";

async fn wait_for_value(gateway: &Gateway, device: &str, name: &str) -> Value {
    let path = format!("/tidegate/v1/devices/{device}");
    eventually(&path, async || gateway.get(&path).await.json()["values"].get(name).cloned()).await
}

async fn wait_for_error(gateway: &Gateway, input: &str, part: &str) -> Value {
    let has_error = |status: &Value| status["connectionError"].as_str().is_some_and(|error| error.contains(part));
    eventually(part, async || Some(input_status(gateway, input).await).filter(has_error)).await
}

/// Answers every request with a status line that ends in `response`. Returns the URL.
async fn serve_raw(response: &'static str, hangs_up: bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let mut lines = BufReader::new(socket).lines();
            while matches!(lines.next_line().await, Ok(Some(line)) if !line.is_empty()) {}
            let _ = lines.get_mut().write_all(format!("HTTP/1.1 {response}").as_bytes()).await;
            if !hangs_up {
                let _ = lines.next_line().await;
            }
        }
    });
    url
}

#[tokio::test]
async fn one_line_each_gives_an_http_device_and_the_machine() {
    let gateway = Gateway::start().await;
    let device = MockEndpoint::start().await;
    device.set_default(MockReply::Json(json!({"flow": 35.5})));
    let url = device.url("/status");
    put_input(&gateway, "heatpump", &json!({"poll": {"url": url}})).await.expect_error(422, "destination create");
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    let by_input_admin = put_input(&gateway, "box", &json!({"host": {}})).user("ann", PASSWORD);
    by_input_admin.await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");

    let site = format!(
        r#"[destinations."{}"]
        [inputs.box.host]
        [inputs.heatpump]
        poll = {{ url = "{url}", seconds = 1 }}"#,
        device.addr
    );
    let file = gateway.path("site.toml");
    std::fs::write(&file, site).unwrap();
    let (is_applied, _, stderr) = gateway.run(&["apply", file.to_str().unwrap()], "");
    assert!(is_applied, "{stderr}");
    assert_eq!(wait_for_value(&gateway, "heatpump", "flow").await["value"], 35.5);
    for (name, unit, range) in [
        ("cpu", "%", 0.0..=100.0),
        ("memory", "%", 0.1..=100.0),
        ("memoryAvailable", "MB", 1.0..=1e7),
        ("disk", "%", 0.0..=100.0),
        ("diskAvailable", "MB", 1.0..=f64::MAX),
        ("uptime", "s", 1.0..=1e9),
    ] {
        let value = wait_for_value(&gateway, "box", name).await;
        assert!(value["unit"] == unit && range.contains(&value["value"].as_f64().unwrap()), "{name}: {value}");
    }

    device.set_default(MockReply::Status(500));
    wait_for_error(&gateway, "heatpump", "answered 500").await;
    let (_, status, _) = gateway.run(&["status"], "");
    assert!(status.contains("cannot read its URL"), "{status}");

    device.script([MockReply::After(Duration::from_millis(1100))]);
    device.set_default(MockReply::Json(json!({"pressure": 2})));
    wait_for_value(&gateway, "heatpump", "pressure").await;
    assert_eq!(input_status(&gateway, "heatpump").await["connectionError"], Value::Null);
    assert_notice(&gateway, "heatpump", "skipped polls", "raise 'seconds'").await;
    assert_eq!(device.max_in_flight(), 1);
}

#[tokio::test]
async fn secrets_reach_the_device_over_tls_and_are_never_shown() {
    let mut gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let ca = TestCa::new();
    let mut device = MockEndpoint::start_tls(ca.mutual_acceptor(&[])).await;
    device.set_default(MockReply::Text(401, "wrong: s3cret-password s3cret-token s3cret-header".to_owned()));
    let (certificate, key) = ca.client_pem("box");
    let poll = json!({
        "url": device.url("/{token}/status"),
        "token": "s3cret-token",
        "user": "ann",
        "password": "s3cret-password",
        "headers": {"X-Api-Key": "s3cret-header"},
        "tls": {"ca": std::fs::read_to_string(ca.file("ca.pem")).unwrap(), "certificate": certificate, "key": key},
    });
    let mut shown = create_input(&gateway, "meter", &json!({"poll": poll, "topic": "cellar/power"})).await;
    assert_eq!(shown["poll"]["headerNames"], json!(["X-Api-Key"]));
    wait_for_error(&gateway, "meter", "wrong: *** *** ***").await;
    for text in [shown.to_string(), gateway.get("/tidegate/v1/site").await.expect(200).text(), gateway.stderr()] {
        assert!(!text.contains("s3cret") && !text.contains("PRIVATE KEY"), "{text}");
    }

    // The secrets survive a change that omits them, and a restart.
    shown["poll"]["seconds"] = 1.into();
    put_input(&gateway, "meter", &shown).await.expect(200);
    gateway.restart().await;
    device.set_default(MockReply::Text(200, "230".to_owned()));
    assert_eq!(wait_for_value(&gateway, "meter", "power").await["value"], 230);
    let request = device.drain().pop().unwrap();
    assert_eq!(request.path, "/s3cret-token/status");
    assert_eq!(request.header("x-api-key"), "s3cret-header");
    assert_eq!(request.header("authorization"), basic_auth("ann", "s3cret-password").1);

    create_input(&gateway, "untrusted", &json!({"poll": {"url": device.url("/")}})).await;
    wait_for_error(&gateway, "untrusted", "poll.tls.ca").await;
}

#[tokio::test]
async fn a_failed_poll_is_a_problem_and_never_a_message() {
    let gateway = Gateway::with_config(&format!("{ALLOW_LOOPBACK}[limits]\nbody_bytes = 100000\n")).await;
    let endless = MockEndpoint::start().await;
    endless.set_default(MockReply::Endless);
    // The decoder would accept each of these bodies as a number.
    let cases = [
        (serve_raw("503 Busy\r\n\r\n21", true).await, "answered 503"),
        (serve_raw("206 Partial Content\r\n\r\n21", true).await, "answered 206"),
        (serve_raw("302 Found\r\nLocation: /login\r\n\r\n21", true).await, "redirects are not followed"),
        (serve_raw("401 Unauthorized\r\nWWW-Authenticate: Digest realm=a\r\n\r\n21", true).await, "requires Digest"),
        (serve_raw("200 OK\r\nContent-Encoding: gzip\r\n\r\n21", true).await, "is compressed"),
        (serve_raw("200 OK\r\nContent-Length: 3\r\n\r\n21", true).await, "is incomplete"),
        (serve_raw("200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n21\r\n", true).await, "is incomplete"),
        (serve_raw("200 OK\r\n\r\n21", false).await, "did not end within 1 s"),
        (serve_raw("", false).await, "no response within 1 s"),
        (serve_raw("", true).await, "connection closed"),
        (endless.url("/"), "more than 100000 bytes"),
    ];
    for (index, (url, _)) in cases.iter().enumerate() {
        let input = json!({"poll": {"url": url, "seconds": 1, "timeoutSeconds": 1}});
        create_input(&gateway, &format!("bad{index}"), &input).await;
    }
    for (index, (_, error)) in cases.iter().enumerate() {
        let name = format!("bad{index}");
        let status = wait_for_error(&gateway, &name, error).await;
        assert!(status["received"] == 0 && status["waitingMessages"] == 0, "{error}: {status}");
    }
    let sloppy = serve_raw("200 OK\r\nContent-Type : text/plain\r\nno colon\r\nA: b\r\n c\r\n\r\n21", true).await;
    create_input(&gateway, "good", &json!({"poll": {"url": sloppy}})).await;
    assert_eq!(wait_for_value(&gateway, "good", "good").await["value"], 21);
    wait_for_device(&gateway, "bad0", &json!({"online": false})).await;
}

#[tokio::test]
async fn three_failed_polls_make_a_device_offline_and_its_values_unavailable() {
    let mut gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let endpoints = [MockEndpoint::start().await, MockEndpoint::start().await];
    let names = ["refusing", "garbled"];
    let expect_all = async |gateway: &Gateway, quality: Value| {
        let values = json!({"flow": {"value": 35, "quality": quality}, "mode": {"value": "eco", "quality": quality}});
        for name in names {
            wait_for_device(gateway, name, &json!({"online": quality.is_null(), "values": values})).await;
        }
    };
    let answer = |endpoint: &MockEndpoint| endpoint.set_default(MockReply::Json(json!({"flow": 35, "mode": "eco"})));
    for (name, endpoint) in names.iter().zip(&endpoints) {
        answer(endpoint);
        create_input(&gateway, name, &json!({"poll": {"url": endpoint.url("/"), "seconds": 1}})).await;
    }
    expect_all(&gateway, Value::Null).await;

    endpoints[0].set_default(MockReply::Status(500));
    endpoints[1].set_default(MockReply::Text(200, r#"{"flow": "#.to_owned()));
    gateway.restart().await;
    expect_all(&gateway, "unavailable".into()).await;
    endpoints.iter().for_each(answer);
    expect_all(&gateway, Value::Null).await;
}
