//! Logins, roles, tenants and the API's own listener.

use serde_json::json;

use super::{query, rows, start, write};
use crate::access::audit::{entries, summaries};
use crate::harness::{Gateway, PASSWORD, measurement};

#[tokio::test]
async fn every_login_works_and_no_password_is_logged() {
    let mut gateway = start(Gateway::builder().config("influx.addr = '127.0.0.1:0'\nlog.filter = 'trace'")).await;
    for count in 1..=3 {
        write(&gateway, "m f=1").anonymous().await.expect_error(401, "login required");
        let (is_healthy, status, _) = gateway.run(&["status"], "");
        assert!(status.contains(&format!("{count} influx_line")) && status.contains("login required"), "{status}");
        assert_eq!(is_healthy, count < 3, "{status}");
    }
    gateway.call("POST", "/write?db=db").await.expect_error(404, "below /influx");

    gateway.addr = gateway.listener_addr("influx");
    let post = |path: &str| gateway.call("POST", path).body("text/plain", "m f=1").anonymous();
    for (password, status) in [(PASSWORD, 204), ("a wrong staple", 401)] {
        post("/write?db=db").user("admin", password).await.expect(status);
        post(&format!("/write?db=db&u=admin&p={}", password.replace(' ', "+"))).await.expect(status);
        for scheme in ["Token", "Bearer"] {
            let token = format!("{scheme} edge/admin:{password}");
            post("/api/v2/write?bucket=db").header("Authorization", &token).await.expect(status);
        }
    }
    post("/api/v2/write?bucket=db").header("Authorization", "Token staple==").await.expect_error(401, "USER:PASSWORD");
    let ping = gateway.get("/ping").anonymous().await.expect(204);
    assert!(ping.header("x-influxdb-version").unwrap().starts_with("1."));
    assert_eq!(gateway.get("/health").anonymous().await.expect(200).json()["status"], "pass");
    gateway.get("/tidegate/v1/devices?p=staple").await.expect_error(404, "this API has /write");
    post("/api/v2/query").await.expect_error(400, "Flux is not supported");
    for (path, way) in [("/api/v2/buckets", "CREATE DATABASE"), ("/api/v2/delete", "tidegate device delete-readings")] {
        post(path).await.expect_error(404, way);
    }
    assert!(!gateway.stderr().contains("staple"));
}

#[tokio::test]
async fn writers_stay_within_their_roles_and_tenant() {
    let gateway = start(Gateway::builder().config("influx.series_per_tenant = 4")).await;
    write(&gateway, "m f=1i").await.expect(204);
    gateway.add_user("edge", "writer", "ROLE_MEASUREMENT_ADMIN").await;
    let response = write(&gateway, "m f=2i\nm,t=new f=4i").user("writer", PASSWORD).await;
    response.expect_error(400, "needs ROLE_TIDEGATE_POINT_WRITE or ROLE_INVENTORY_CREATE (line 2)");

    let foreign = gateway.tenant("plant1").await;
    write(&gateway, "m f=8i").user(&foreign, PASSWORD).await.expect_error(404, "database not found");
    query(&gateway, "CREATE DATABASE db").user(&foreign, PASSWORD).await.expect(200);
    let response = write(&gateway, "m f=0.5\nn f=1").user(&foreign, PASSWORD).await;
    response.expect_error(400, "influx.series_per_tenant (line 2)");
    assert_eq!(rows(&gateway, "SELECT sum(f) FROM m").await, json!([[0, 3]]));

    for first in [0, 50, 100, 150] {
        let statements = String::from_iter((first..first + 50).map(|n| format!("CREATE DATABASE db{n};")));
        let response = query(&gateway, &statements).await.expect(200).text();
        assert_eq!(response.contains("can have 200 databases"), first == 150, "{response}");
    }
}

#[tokio::test]
async fn a_collector_only_writes_points_and_its_databases_are_recorded() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "collector", "ROLE_TIDEGATE_POINT_WRITE").await;
    let create = format!("/influx/query?u=collector&p={}&q=CREATE+DATABASE+db", PASSWORD.replace(' ', "+"));
    for _ in 0..2 {
        let response = gateway.call("POST", &create).anonymous().await.expect(200).json();
        assert_eq!(response["results"], json!([{"statement_id": 0}]));
    }
    assert_eq!(summaries(&gateway, "kind=database").await, ["collector http create database db"]);
    assert_eq!(entries(&gateway, "kind=database").await[0]["request"], "POST /influx/query");

    write(&gateway, "m f=1i").user("collector", PASSWORD).await.expect(204);
    let v2_write = gateway.call("POST", "/influx/api/v2/write?bucket=db").body("text/plain", "m f=2i");
    v2_write.user("collector", PASSWORD).await.expect(204);

    let binding = gateway.get("/identity/externalIds/influx_Series/db:m").await.expect(200).json();
    let series = binding["managedObject"]["id"].as_str().unwrap();
    let sensor = gateway.device("sensor").await;
    let device_path = format!("/inventory/managedObjects/{series}");
    let measurements_path = format!("/measurement/measurements?source={series}");
    for (request, role) in [
        (query(&gateway, "SELECT * FROM m"), "ROLE_MEASUREMENT_READ"),
        (query(&gateway, "CREATE DATABASE db; SHOW SERIES"), "ROLE_MEASUREMENT_READ"),
        (gateway.get(&measurements_path), "ROLE_MEASUREMENT_READ"),
        (gateway.delete(&measurements_path), "ROLE_MEASUREMENT_ADMIN"),
        (gateway.get(&device_path), "ROLE_INVENTORY_READ"),
        (gateway.delete(&device_path), "ROLE_INVENTORY_ADMIN"),
        (gateway.post("/inventory/managedObjects", &json!({})), "ROLE_INVENTORY_"),
        (gateway.post_measurement(&measurement(&sensor, "t", 1)), "ROLE_MEASUREMENT_ADMIN"),
    ] {
        request.user("collector", PASSWORD).await.expect_error(403, role);
    }
    assert_eq!(rows(&gateway, "SELECT sum(f) FROM m").await, json!([[0, 3]]));
}
