//! What a site's key opens, and what it does not.

use futures_util::future::join_all;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::{LINK, MockSite, SITES, count, device};
use crate::devices::inputs::{connect, create_input, held_messages, holding, publish, register_device};
use crate::harness::{Gateway, MqttClient, PASSWORD, basic_auth, eventually};

#[tokio::test]
async fn key_works_only_on_the_link_and_only_until_it_is_revoked() {
    let mut centre = Gateway::start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    north.reading(&centre, "pump", "flow").await.expect(204);
    for path in [SITES, "/user/currentUser", "/influx/query?q=SHOW+DATABASES", "/ngsi-ld/v1/entities?type=T"] {
        assert_eq!(centre.get(path).user("north", &north.key).await.status, 401, "{path}");
    }
    assert!(MqttClient::connect(centre.listener_addr("mqtt"), "pump", "north", &north.key).await.is_err());
    for (name, key) in [("north", &*south.key), ("other/north", &north.key), ("admin", PASSWORD)] {
        centre.post(LINK, &json!({})).user(name, key).await.expect_error(401, "no site with this name and key");
    }

    centre.delete(&north.path("/key")).await.expect(204);
    north.heartbeat(&centre).await.expect_error(403, "revoked");
    centre.kill9();
    centre.start_process().await;
    north.heartbeat(&centre).await.expect_error(403, "revoked");
    assert_eq!(device(&centre, "north:device:pump").await["online"], false);
    centre.post(&north.path("/key"), &json!({})).await.expect(201);
    north.heartbeat(&centre).await.expect(401);

    centre.delete(&north.path("")).await.expect(204);
    MockSite::enrol(&centre, "north").await.reading(&centre, "pump", "flow").await.expect(204);
    assert_eq!(count(&centre, "north:device:pump", "measurement").await, 2);
}

#[tokio::test]
async fn site_reaches_only_its_own_devices() {
    let centre = Gateway::start().await;
    // A user has created the device in advance, as a Cumulocity uplink does.
    centre.add_user("edge", "box", "ROLE_INVENTORY_CREATE").await;
    let body = json!({"c8y_IsDevice": {}, "externalIds": [{"type": "c8y_Serial", "externalId": "north:device:pump"}]});
    let pump = centre.post("/inventory/managedObjects", &body).user("box", PASSWORD).await.expect(201).json();
    let id = pump["id"].as_str().unwrap();
    let alias = json!({"type": "c8y_Serial", "externalId": "south:device:alias"});
    centre.post(&format!("/identity/globalIds/{id}/externalIds"), &alias).await.expect(201);
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    north.reading(&centre, "pump", "flow").await.expect(204);
    centre.delete(&format!("/inventory/managedObjects/{id}")).user("box", PASSWORD).await.expect(403);

    let forged = [json!({"source": {"id": id}, "type": "t", "flow": {"flow": {"value": 9}}})];
    for address in ["pump", "north:device:pump", &format!("id:{id}")] {
        south.data(&centre, address, "measurements", &forged).await.expect(204);
        assert_eq!(device(&centre, &format!("south:device:{address}")).await["name"], format!("south: {address}"));
    }
    for (address, reason) in
        [("alias", "another site's"), ("", "empty"), ("a\0", "U+0000"), (&"x".repeat(250), "longer")]
    {
        south.reading(&centre, address, "flow").await.expect_error(422, reason);
    }
    assert_eq!(count(&centre, "north:device:pump", "measurement").await, 1);
}

#[tokio::test]
async fn only_an_enrolled_site_uses_its_prefix() {
    let mut centre = Gateway::start().await;
    let north = MockSite::enrol(&centre, "north").await;
    north.reading(&centre, "pump", "flow").await.expect(204);
    centre.kill9();
    centre.start_process().await;

    let refusal = "reserved for the site north";
    let meter = json!({"type": "mac", "externalId": "north:device:meter"});
    let object = json!({"externalIds": [meter]});
    centre.post("/inventory/managedObjects", &object).await.expect_error(422, refusal);
    let own = register_device(&centre, "Own", "own").await;
    centre.post(&format!("/identity/globalIds/{own}/externalIds"), &meter).await.expect_error(422, refusal);

    let decoder = json!({"plugin": "json", "settings": {"device": "{1}"}});
    create_input(&centre, "sensors", &holding(json!({"topic": "sensors/+", "decoder": decoder}))).await;
    let mut client = connect(&centre, "sensor").await;
    publish(&mut client, "sensors/north:device:pump", r#"{"flow":99}"#).await;
    let held = eventually("the message is held", async || held_messages(&centre, "sensors").await.pop()).await;
    assert!(held.to_string().contains(refusal), "{held}");
    assert_eq!(count(&centre, "north:device:pump", "measurement").await, 1);

    centre.delete(&north.path("")).await.expect(204);
    centre.post("/inventory/managedObjects", &object).await.expect(201);
}

#[tokio::test]
async fn hundred_sites_connect_at_once_beside_a_stuck_one() {
    let centre = Gateway::start().await;
    let stuck = MockSite::enrol(&centre, "stuck").await;
    let (_, login) = basic_auth("stuck", &stuck.key);
    let head = format!("POST {LINK} HTTP/1.1\r\nHost: a\r\nAuthorization: {login}\r\nContent-Length: 9\r\n\r\n");
    let mut sockets = Vec::new();
    eventually("the limit of requests", async || {
        let mut socket = TcpStream::connect(centre.addr).await.unwrap();
        socket.write_all(head.as_bytes()).await.unwrap();
        sockets.push(socket);
        stuck.heartbeat(&centre).await.text().contains("12 requests at once").then_some(())
    })
    .await;

    let mut sites = Vec::new();
    for number in 0..100 {
        sites.push(MockSite::enrol(&centre, &format!("site{number}")).await);
    }
    for response in join_all(sites.iter().map(|site| site.reading(&centre, "pump", "flow"))).await {
        response.expect(204);
    }
    assert_eq!(centre.metric("tidegate_site_connected").await, 101.0);
}

#[tokio::test]
async fn a_clone_without_the_equipment_does_not_take_it_offline() {
    let centre = Gateway::start().await;
    let north = MockSite::enrol(&centre, "north").await;
    north.send(&centre, &json!({"devices": [{"address": "pump", "descriptions": {}}]})).await.expect(200);
    north.reading(&centre, "pump", "flow").await.expect(204);
    for instance in [1, 2, 1, 2, 1] {
        north.poll_as(&centre, instance).await;
    }
    assert_eq!(north.status(&centre).await["isKeyShared"], true);

    north.send(&centre, &json!({"existing": []})).await.expect(204);
    let pump = device(&centre, "north:device:pump").await;
    assert_ne!(pump["online"], false);
    assert_eq!(pump["values"]["flow"].get("quality"), None);
}

#[tokio::test]
async fn two_gateways_with_one_key_are_a_problem_but_restarts_are_not() {
    let centre = Gateway::start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let has_conflict_after = async |instances: &[u64]| {
        for instance in instances {
            north.poll_as(&centre, *instance).await;
        }
        centre.get("/tidegate/v1/status").await.text().contains("The site north is claimed by several gateways")
    };
    assert!(!has_conflict_after(&[1, 1, 2, 1, 2, 2, 3, 2, 3]).await);
    assert!(has_conflict_after(&[4, 3, 4, 3]).await);
    centre.post(&north.path("/key"), &json!({})).await.expect(201);
    assert!(!has_conflict_after(&[]).await);
}
