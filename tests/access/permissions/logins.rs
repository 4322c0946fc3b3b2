//! Failed logins are throttled, and changing a password ends the sessions that used it.

use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::pingreq::MqttPingReq;
use futures_util::future::join_all;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{Gateway, MqttClient, PASSWORD, USER, basic_auth, eventually, raw_request_over, with_timeout};

/// The first eleven failures are not delayed. Each of the other nine waits 50 ms longer than the previous one.
const FAILURES: usize = 20;
const TOTAL_DELAY: Duration = Duration::from_millis(2_250);

/// Runs [`FAILURES`] failing logins in parallel, and checks that they are slowed down and logged.
async fn assert_slowed(gateway: &Gateway, fail: impl AsyncFn(usize)) {
    let start = Instant::now();
    join_all((0..FAILURES).map(|number| fail(number))).await;
    assert!(start.elapsed() >= TOTAL_DELAY, "{FAILURES} failed logins took {:?}", start.elapsed());
    let log = gateway.stderr();
    for message in ["a login was refused", "repeated failed logins"] {
        assert!(log.lines().any(|line| line.contains(message) && line.contains("address=127.")), "{log}");
    }
}

#[tokio::test]
async fn wrong_http_passwords_are_slowed_and_logged() {
    let gateway = Gateway::builder().real_hashes().start().await;
    assert_slowed(&gateway, async |_| drop(gateway.get("/platform").user(USER, "wrong").await.expect(401))).await;
    gateway.get("/platform").await.expect(200);
}

#[tokio::test]
async fn wrong_mqtt_passwords_are_slowed_and_logged() {
    let gateway = Gateway::builder().real_hashes().start().await;
    let mqtt = gateway.listener_addr("mqtt");
    assert_slowed(&gateway, async |_| assert_eq!(MqttClient::connect(mqtt, "a", USER, "wrong").await.err(), Some(4)))
        .await;
    MqttClient::connect(mqtt, "a", USER, PASSWORD).await.unwrap();
}

#[tokio::test]
async fn wrong_keys_and_tokens_are_slowed_and_logged() {
    let gateway = Gateway::builder().real_hashes().start().await;
    let key = gateway.api_client("plant", &[], &[]).await;
    let request = json!({"tenant": "plant"});
    // All kinds share one count, so the total delay shows whether each of them is counted.
    assert_slowed(&gateway, async |number| {
        let call = match number % 5 {
            0 => gateway.request_rest_token("wrong", &request),
            1 => gateway.request_mqtt_token("wrong", &request),
            2 => gateway.get("/data/v0/single/tt/weather/a").bearer("wrong"),
            3 => gateway.get("/notification2/consumer?token=wrong").anonymous(),
            _ => gateway.get("/platform").bearer("wrong"),
        };
        call.await.expect(401);
    })
    .await;
    gateway.request_rest_token(&key, &request).await.expect(200);
}

#[tokio::test]
async fn requests_without_credentials_are_not_slowed() {
    let gateway = Gateway::builder().real_hashes().start().await;
    for _ in 0..2 * FAILURES {
        gateway.get("/platform").anonymous().await.expect(401);
    }
    assert!(!gateway.stderr().contains("repeated failed logins"));
}

fn request(user: &str, password: &str) -> String {
    let (name, value) = basic_auth(user, password);
    format!("GET /platform HTTP/1.1\r\nHost: gateway\r\nConnection: close\r\n{name}: {value}\r\n\r\n")
}

#[tokio::test]
async fn flood_of_wrong_passwords_locks_nobody_out() {
    let gateway = Gateway::builder().real_hashes().start().await;
    gateway.add_user("edge", "ann", "").await;
    let measurement = json!({});
    let producer = gateway.producer();
    assert_eq!(producer.post(&measurement, "PERSISTENT").await.unwrap(), 422);

    // More logins than the Argon2 queue holds, and more than could finish during the test.
    let mut waiting = Vec::new();
    for number in 0..200 {
        let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
        socket.write_all(request(USER, &format!("wrong {number}")).as_bytes()).await.unwrap();
        waiting.push(socket);
    }
    eventually("a failed login is logged", async || gateway.stderr().contains("a login was refused").then_some(()))
        .await;

    // Another user at the same address, and the same user on a connection that is already logged in.
    gateway.get("/platform").user("ann", PASSWORD).await.expect(200);
    assert_eq!(with_timeout("the producer", producer.post(&measurement, "PERSISTENT")).await.unwrap(), 422);
    // The same user at another address. Only Linux has more than one loopback address by default.
    if cfg!(target_os = "linux") {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let answer =
            raw_request_over(socket.connect(gateway.addr).await.unwrap(), request(USER, PASSWORD).as_bytes()).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    // On a new connection from the same address, a correct password is queued like a wrong one.
    let mut queued = std::pin::pin!(gateway.get("/platform").into_future());
    let mut count_unanswered = || {
        waiting.retain(|socket| socket.try_read(&mut [0]).is_err());
        waiting.len()
    };
    let before = count_unanswered();
    let refusals = eventually("three more refusals", async || (count_unanswered() + 3 <= before).then_some(()));
    tokio::select! {
        response = &mut queued => panic!("the login overtook the queue, and got {}", response.status),
        () = refusals => {}
    }
    drop(waiting);
    queued.await.expect(200);
}

#[tokio::test]
async fn mqtt_login_during_a_password_change_is_refused() {
    let gateway = Gateway::builder().real_hashes().start().await;
    gateway.add_user("edge", "ann", "").await;
    let mqtt = gateway.listener_addr("mqtt");
    let mut first = MqttClient::connect(mqtt, "pump", "ann", PASSWORD).await.unwrap();
    // The second connection is verified, then waits for the client id for as long as the first one keeps sending.
    let mut connect = MqttConnect::new("pump".to_owned(), 0, true);
    (connect.username, connect.password) = (Some("ann".to_owned()), Some(PASSWORD.into()));
    let mut second = MqttClient::open_socket(mqtt).await;
    second.send(&connect).await;
    let keep_sending = async {
        loop {
            first.send(&MqttPingReq::new()).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let change = gateway.put("/user/edge/users/ann", &json!({"password": "second-password"})).into_future();
    tokio::select! {
        () = keep_sending => {}
        changed = change => drop(changed.expect(200)),
    }
    let Some(MqttPacket::ConnAck3(answer)) = second.next().await else { panic!("no CONNACK") };
    // On a slow machine the takeover can finish before the password change. The session must then be unusable.
    if answer.return_code == 0 {
        second.try_publish("s/uat", "").await;
        assert_eq!(second.next().await, None, "the old password has opened a session");
    }
}

#[tokio::test]
async fn request_during_a_password_change_cannot_undo_it() {
    let gateway = Gateway::builder().real_hashes().start().await;
    gateway.add_user("edge", "ann", "ROLE_USER_MANAGEMENT_ADMIN").await;
    let body = json!({"password": "third-password"}).to_string();
    let (name, value) = basic_auth("ann", PASSWORD);
    let head = format!(
        "PUT /user/edge/users/ann HTTP/1.1\r\nHost: gateway\r\nConnection: close\r\nExpect: 100-continue\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n{name}: {value}\r\n\r\n",
        body.len()
    );
    let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
    socket.write_all(head.as_bytes()).await.unwrap();
    let mut proceed = *b"HTTP/1.1 100 Continue\r\n\r\n";
    with_timeout("the login", socket.read_exact(&mut proceed)).await.unwrap();

    gateway.put("/user/edge/users/ann", &json!({"password": "second-password"})).await.expect(200);
    let answer = raw_request_over(socket, body.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    gateway.get("/platform").user("ann", "second-password").await.expect(200);
}
