//! Taking access away: it ends the user's streamed responses, and works while the disk fails.

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

use crate::access::audit::summaries;
use crate::delivery::named_subscriptions::succeed;
use crate::harness::{Gateway, PASSWORD, basic_auth, eventually, measurement, with_timeout};
use crate::storage::crash::switches::FaultSwitches;

#[tokio::test]
async fn a_streamed_response_breaks_when_its_user_loses_a_right() {
    let gateway = Gateway::start().await;
    let pump = gateway.device("pump").await;
    // Far more than the sockets' buffers hold.
    let mut large = measurement(&pump, "t", 1);
    large["padding"] = "x".repeat(250_000).into();
    for _ in 0..48 {
        gateway.post_measurement(&large).await.expect(201);
    }
    succeed(&gateway, "subscription create hot");
    let replay = "GET /tidegate/v1/topics/persistent/hot/replay?from=2026-01-01";
    for (user, request, lock_out) in [
        ("ann", replay, gateway.delete("/user/edge/users/ann")),
        ("bob", replay, gateway.put("/user/edge/users/bob", &json!({"roles": ["ROLE_NOTIFICATION_2_ADMIN"]}))),
        ("eve", "POST /tidegate/v1/backup", gateway.put("/user/edge/users/eve", &json!({"password": "another-one"}))),
    ] {
        gateway.add_user("edge", user, "*").await;
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(64 << 10).unwrap();
        let mut socket = socket.connect(gateway.addr).await.unwrap();
        let (name, value) = basic_auth(user, PASSWORD);
        let head = format!("{request} HTTP/1.1\r\nHost: box\r\nConnection: close\r\n{name}: {value}\r\n\r\n");
        socket.write_all(head.as_bytes()).await.unwrap();
        socket.read_exact(&mut vec![0; 300_000]).await.unwrap();
        assert!(lock_out.await.status < 300);
        let mut rest = Vec::new();
        // The gateway may reset the connection.
        let _ = with_timeout("the response ends", socket.read_to_end(&mut rest)).await;
        assert!(rest.len() < 8_000_000 && !rest.ends_with(b"\r\n0\r\n\r\n"), "{user} got {} bytes", rest.len());
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn the_degraded_mode_locks_users_out_and_audits_a_backup() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let pump = gateway.device("pump").await;
    for user in ["ann", "bob", "eve"] {
        gateway.add_user("edge", user, "ROLE_INVENTORY_READ").await;
    }
    let degrade = async |gateway: &Gateway| {
        switches.set_disk_fault("failing-flush");
        assert_ne!(gateway.post_measurement(&measurement(&pump, "t", 1)).await.status, 201);
        gateway.wait_for_status("gateway", "degraded").await;
    };
    let check_locked_out = async |gateway: &Gateway| {
        for (user, status) in [("ann", 401), ("bob", 401), ("eve", 403)] {
            gateway.get("/inventory/managedObjects").user(user, PASSWORD).await.expect(status);
        }
    };
    degrade(&gateway).await;
    for lock_out in [
        gateway.delete("/user/edge/users/ann"),
        gateway.put("/user/edge/users/bob", &json!({"password": "another-one"})),
        gateway.put("/user/edge/users/eve", &json!({"roles": []})),
    ] {
        lock_out.await.expect_error(503, "in effect, but only in memory");
    }
    let grant = gateway.put("/user/edge/users/eve", &json!({"roles": ["ROLE_INVENTORY_READ"]})).await.expect(503);
    assert!(!grant.text().contains("in effect"));
    check_locked_out(&gateway).await;
    gateway.call("POST", "/tidegate/v1/backup/complete?withoutHistory=true").await.expect(200);
    // The entry of a publication is not kept, but counted.
    gateway.post("/tidegate/v1/mqtt/messages", &json!({"topic": "a", "payload": "1", "qos": 0})).await.expect(200);

    switches.set_disk_fault("");
    gateway.restart().await;
    check_locked_out(&gateway).await;
    let entries = summaries(&gateway, "").await;
    for expected in ["delete user", "create backup", "loss audit"] {
        assert!(entries.iter().any(|entry| entry.contains(expected)), "{expected} is not in {entries:?}");
    }

    degrade(&gateway).await;
    gateway.kill9();
    switches.set_disk_fault("");
    gateway.start_process().await;
    let has_entry = async || gateway.get("/tidegate/v1/audit").await.text().contains("could not save").then_some(());
    eventually("the log says that it lacks entries", has_entry).await;
}
