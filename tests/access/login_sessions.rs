//! `/tidegate/v1/sessions`. Unit tests in `api/login_sessions/limits.rs` cover the lifetimes, with a manual clock.

use std::fs;

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::delivery::live_stream::LiveStream;
use crate::harness::{Gateway, PASSWORD, TestRequest, USER, eventually};
use crate::storage::backup::{backup, restore};
use crate::storage::crash::switches::FaultSwitches;

const LOGIN: &str = "/tidegate/v1/login";
const SESSIONS: &str = "/tidegate/v1/sessions";
const MAX_PER_USER: usize = 16;
const DAY_MS: i64 = 86_400_000;

struct Session {
    id: String,
    secret: String,
}

impl Session {
    async fn start(gateway: &Gateway, user: &str) -> Self {
        let response = gateway.post(SESSIONS, &json!({"name": "phone"})).user(user, PASSWORD).await.expect(201);
        assert_eq!(response.header("cache-control"), Some("no-store"));
        let text = |field: &str| response.json()[field].as_str().unwrap().to_owned();
        Self { id: text("id"), secret: text("secret") }
    }

    fn path(&self) -> String {
        format!("{SESSIONS}/{}", self.id)
    }

    fn log_in(&self, gateway: &Gateway) -> TestRequest {
        gateway.call("POST", LOGIN).bearer(&self.secret)
    }

    async fn token(&self, gateway: &Gateway) -> String {
        self.log_in(gateway).await.expect(200).json()["token"].as_str().unwrap().to_owned()
    }

    async fn assert_ended(&self, gateway: &Gateway) {
        self.log_in(gateway).await.expect_error(401, "The session has expired or was ended");
    }

    /// The stored times of creation and of the last use, if the row exists.
    async fn times(&self, gateway: &Gateway) -> Option<(i64, i64)> {
        let query = sqlx::query_as("SELECT created, used FROM login_session WHERE id = ?").bind(&self.id);
        query.fetch_optional(&mut gateway.database().await).await.unwrap()
    }
}

async fn listed(gateway: &Gateway, user: &str) -> Vec<Value> {
    let list = gateway.get(SESSIONS).user(user, PASSWORD).await.expect(200).json();
    list["sessions"].as_array().unwrap().iter().map(|session| session["id"].clone()).collect()
}

#[tokio::test]
async fn secret_only_starts_logins_and_survives_a_crash_but_not_a_restore() {
    let mut gateway = Gateway::start().await;
    let session = Session::start(&gateway, USER).await;
    gateway.kill9();
    for file in ["tidegate.db", "tidegate.db-wal"] {
        let content = fs::read(gateway.data_dir().join(file)).unwrap();
        assert!(!String::from_utf8_lossy(&content).contains(&session.secret), "{file} has the secret");
    }
    gateway.start_process().await;
    let token = session.token(&gateway).await;
    gateway.get("/user/currentUser").bearer(&token).await.expect(200);

    let create = || gateway.post(SESSIONS, &json!({"name": "another"}));
    create().bearer(&token).await.expect_error(403, "log in with user name and password");
    create().header("Origin", "http://other.example").await.expect_error(403, "other sites");
    for request in [create(), gateway.get("/user/currentUser"), gateway.call("PUT", LOGIN)] {
        request.bearer(&session.secret).await.expect_error(401, "not valid");
    }
    gateway.call("POST", LOGIN).bearer(&session.id).await.expect_error(401, "not valid");
    gateway.call("POST", LOGIN).bearer(&format!("tgs_{}", session.id)).await.expect_error(401, "was ended");
    for (body, reason) in [
        (json!({}), "name: is required"),
        (json!({"name": "x".repeat(101)}), "1 to 100 characters"),
        (json!({"name": "x", "days": 9}), "days: is not a known field"),
    ] {
        gateway.post(SESSIONS, &body).await.expect_error(422, reason);
    }

    let file = gateway.path("backup.db");
    backup(&gateway, &file).await;
    let key_file = gateway.data_dir().join("keys/login.key");
    let key = fs::read(&key_file).unwrap();
    restore(&mut gateway, &file).await;
    fs::write(&key_file, key).unwrap();
    gateway.restart().await;
    session.assert_ended(&gateway).await;
    let session = Session::start(&gateway, USER).await;
    gateway.restart().await;
    session.token(&gateway).await;
}

#[tokio::test]
async fn users_end_their_own_sessions_and_administrators_those_of_their_tenant() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "").await;
    let stranger = gateway.tenant("plant1").await;
    let admins = Session::start(&gateway, USER).await;
    let anns = Session::start(&gateway, "ann").await;
    assert_eq!(listed(&gateway, "ann").await, [anns.id.as_str()]);
    assert_eq!(listed(&gateway, USER).await, [admins.id.as_str(), anns.id.as_str()]);
    assert!(listed(&gateway, &stranger).await.is_empty());
    for user in ["ann", &stranger] {
        gateway.delete(&admins.path()).user(user, PASSWORD).await.expect_error(404, "no such session");
    }

    let token = anns.token(&gateway).await;
    let stream = LiveStream::try_open(&gateway, &format!("Bearer {token}"), "overview=true").await.unwrap();
    let (_, table, _) = gateway.run(&["session", "list"], "");
    assert!(table.contains(&format!("{}  ann    phone", anns.id)), "{table}");
    let (succeeded, _, stderr) = gateway.run(&["session", "delete", &anns.id], "");
    assert!(succeeded, "{stderr}");
    stream.wait_for_end().await;
    anns.assert_ended(&gateway).await;
    gateway.call("PUT", LOGIN).bearer(&token).await.expect_error(401, "log in again");

    for way in ["id", "token", "secret"] {
        let session = Session::start(&gateway, "ann").await;
        let token = session.token(&gateway).await;
        let other_token = session.token(&gateway).await;
        let request = match way {
            "id" => gateway.delete(&session.path()).bearer(&token),
            "token" => gateway.delete(LOGIN).bearer(&token),
            _ => gateway.delete(LOGIN).bearer(&session.secret),
        };
        request.await.expect(204);
        session.assert_ended(&gateway).await;
        gateway.get("/user/currentUser").bearer(&other_token).await.expect_error(401, "log in again");
    }

    let oldest = Session::start(&gateway, "ann").await;
    let token = oldest.token(&gateway).await;
    for _ in 0..MAX_PER_USER {
        Session::start(&gateway, "ann").await;
    }
    assert_eq!(listed(&gateway, "ann").await.len(), MAX_PER_USER);
    oldest.assert_ended(&gateway).await;
    gateway.get("/user/currentUser").bearer(&token).await.expect_error(401, "log in again");
    admins.token(&gateway).await;
}

#[tokio::test]
async fn sessions_end_with_the_password_the_user_or_the_tenant() {
    let mut gateway = Gateway::start().await;
    let mut sessions = Vec::new();
    for name in ["ann", "bob", "cat"] {
        gateway.add_user("edge", name, "").await;
        sessions.push(Session::start(&gateway, name).await);
    }
    sessions.push(Session::start(&gateway, &gateway.tenant("plant1").await).await);
    let admins = Session::start(&gateway, USER).await;

    gateway.put("/user/edge/users/ann", &json!({"roles": ["ROLE_ALARM_READ"]})).await.expect(200);
    assert_eq!(sessions[0].log_in(&gateway).await.expect(200).json()["roles"], json!(["ROLE_ALARM_READ"]));
    gateway.put("/user/edge/users/ann", &json!({"password": "another-one"})).await.expect(200);
    gateway.put("/user/edge/users/bob", &json!({"mqttOnly": true})).await.expect(200);
    gateway.delete("/user/edge/users/cat").await.expect(204);
    gateway.add_user("edge", "cat", "").await;
    gateway.delete("/tidegate/v1/tenants/plant1").await.expect(204);
    for session in &sessions {
        session.assert_ended(&gateway).await;
        assert_eq!(session.times(&gateway).await, None);
    }
    admins.token(&gateway).await;

    gateway.stop().await;
    let data = gateway.data_dir();
    let (succeeded, _, stderr) = gateway.run(&["user", "--data", data.to_str().unwrap(), "password", "admin"], "");
    assert!(succeeded, "{stderr}");
    gateway.start_process().await;
    admins.assert_ended(&gateway).await;
}

#[tokio::test]
async fn sessions_survive_a_wrong_clock_and_a_failing_disk_and_still_expire() {
    let clock = NamedTempFile::new().unwrap();
    let set_clock = |days: i64| fs::write(clock.path(), (days * DAY_MS).to_string()).unwrap();
    set_clock(0);
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap()).start().await;
    let used = Session::start(&gateway, USER).await;
    let idle = Session::start(&gateway, USER).await;
    let at_start = used.times(&gateway).await.unwrap();
    used.token(&gateway).await;
    assert_eq!(used.times(&gateway).await, Some(at_start), "a use on the same day is not written");

    // The gateway takes up to 30 days between two runs for downtime, and more for a jump of the clock.
    let start_on_day = async |gateway: &mut Gateway, day: i64| {
        gateway.stop().await;
        set_clock(day);
        gateway.start_process().await;
    };
    start_on_day(&mut gateway, 20).await;
    switches.fail_commits();
    used.token(&gateway).await;
    switches.allow_commits();
    used.token(&gateway).await;
    start_on_day(&mut gateway, 40).await;
    idle.assert_ended(&gateway).await;
    eventually("the expired session is deleted", async || idle.times(&gateway).await.is_none().then_some(())).await;

    start_on_day(&mut gateway, 4_000).await;
    used.token(&gateway).await;
    let from_the_future = Session::start(&gateway, USER).await;
    set_clock(40);
    let is_present = |(created, used): &(i64, i64)| *created.max(used) < at_start.0 + 41 * DAY_MS;
    eventually("the clock is set back", async || {
        let session = Session::start(&gateway, USER).await;
        let times = session.times(&gateway).await;
        gateway.delete(&session.path()).await.expect(204);
        times.filter(is_present)
    })
    .await;
    gateway.restart().await;
    eventually("its times are corrected", async || from_the_future.times(&gateway).await.filter(is_present)).await;
    for session in [&used, &from_the_future] {
        session.token(&gateway).await;
    }
}
