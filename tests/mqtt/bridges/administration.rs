//! Bridges in the API, the command line and the site file.

use std::fs;

use serde_json::json;

use super::{BRIDGES, CONFIG, get_bridge, put_bridge, wait_for_bridge};
use crate::devices::inputs::{connect, publish, with_fields};
use crate::harness::{Gateway, MockBroker, PASSWORD, eventually};

#[tokio::test]
async fn definitions_are_checked_and_limited() {
    let gateway = Gateway::with_config(CONFIG).await;
    let broker = MockBroker::start().await;
    let uri = format!("mqtt://{}", broker.addr);
    let valid = json!({"uri": uri, "out": ["a/#"], "enabled": false});
    let login = json!({"clientId": "box", "user": "u", "password": "secret"});
    let first = put_bridge(&gateway, "first", &with_fields(valid.clone(), &login)).await.expect(201).json();
    let moved = with_fields(first, &json!({"uri": uri.replace("mqtt", "mqtts")}));
    put_bridge(&gateway, "first", &moved).await.expect_error(422, "password: cannot keep its secret");
    put_bridge(&gateway, "a%20b", &valid).await.expect_error(422, "name: must have 1 to 64");
    for (fields, error) in [
        (json!({"uri": format!("{uri}/topic")}), "uri: must have only a host and a port"),
        (json!({"in": ["+/b"]}), "would loop through the bridge 'first'"),
        (json!({"clientId": "box"}), "in use by the bridge 'first'"),
    ] {
        put_bridge(&gateway, "bad", &with_fields(valid.clone(), &fields)).await.expect_error(422, error);
    }

    let two_way = |host: &str| json!({"uri": format!("mqtt://{host}:{}", broker.addr.port()), "out": ["t"], "in": ["t"], "enabled": false});
    put_bridge(&gateway, "near", &two_way("127.0.0.1")).await.expect(201);
    put_bridge(&gateway, "bad", &two_way("LocalHost")).await.expect_error(422, "would loop through the bridge 'near'");
    gateway.delete(&format!("{BRIDGES}/near")).await.expect(204);

    let other = gateway.tenant("other").await;
    gateway.get(&format!("{BRIDGES}/first")).user(&other, PASSWORD).await.expect(404);
    let enabled = json!({"uri": uri, "out": ["a"]});
    put_bridge(&gateway, "first", &enabled).user(&other, PASSWORD).await.expect(201);
    for index in 1..32 {
        put_bridge(&gateway, &format!("b{index}"), &valid).await.expect(201);
        put_bridge(&gateway, &format!("b{index}"), &valid).user(&other, PASSWORD).await.expect(201);
    }
    put_bridge(&gateway, "more", &valid).await.expect_error(422, "at most 32 bridges");
    let third = gateway.tenant("third").await;
    put_bridge(&gateway, "more", &valid).user(&third, PASSWORD).await.expect_error(422, "at most 64 bridges");
    eventually("one connects", async || (gateway.metric("tidegate_bridge_connected").await == 1.0).then_some(())).await;
    gateway.delete("/tidegate/v1/tenants/other").await.expect(204);
    eventually("the tenant's bridge disconnects", async || (broker.disconnects() == 1).then_some(())).await;
    put_bridge(&gateway, "more", &valid).user(&third, PASSWORD).await.expect(201);
    let rows = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM mqtt_bridge UNION SELECT count(*) FROM mqtt_session");
    assert_eq!(rows.fetch_all(&mut gateway.database().await).await.unwrap(), [33]);
}

// The commands block their thread, and the mock broker needs another.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn site_file_and_commands_manage_a_bridge_without_showing_its_secret() {
    let gateway = Gateway::start().await;
    let mut broker = MockBroker::start().await;
    let run = |command: &str| {
        let (succeeded, stdout, stderr) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
        assert!(succeeded && !stdout.contains("s3cret"), "{command}: {stdout}{stderr}");
        stdout
    };
    let address = broker.addr;
    let forbidden = json!({"uri": format!("mqtt://{address}"), "out": ["a"]});
    assert_eq!(
        put_bridge(&gateway, "office", &forbidden).await.expect(422).json()["allowableDestination"],
        address.to_string()
    );
    let site = format!(
        "[destinations.'{address}']\n[bridges.office]\nuri = 'mqtt://{address}'\nuser = 'u'\npassword = 's3cret'\n\
         topics = [{{ filter = 'a/#', direction = 'out', maxQos = 1 }}]\n"
    );
    fs::write(gateway.path("site.toml"), site).unwrap();
    assert!(run("apply site.toml").contains("office"));
    assert!(!run("apply site.toml").contains("office"));
    assert!(run("export").contains("BRIDGE_OFFICE_PASSWORD_"));
    assert_eq!(
        run("bridge update office --remote-prefix site1/ --set keepAliveSeconds=40"),
        "updated the bridge office\n"
    );
    let mut device = connect(&gateway, "device").await;
    device.publish("a/b", 2, "1").await;
    let sent = broker.next().await;
    assert_eq!((&*sent.topic, sent.qos, sent.login.password.as_deref()), ("site1/a/b", 1, Some("s3cret")));
    wait_for_bridge(&gateway, "office", json!({"sent": 1, "queued": 0})).await;
    assert!(run("bridge list").contains("connected"));
    assert!(run("bridge show office").contains("password: ***\n"));

    run(&format!("destination delete {address}"));
    run("bridge update office --set enabled=false");
    publish(&mut device, "a/b", "2").await;
    fs::write(gateway.path("site.toml"), "[bridges]\n").unwrap();
    assert!(run("apply site.toml --prune --dry-run").contains("queued messages: 1"));
    run("bridge delete office");
    run(&format!("bridge create office --uri mqtt://{address} --out a/# --set enabled=false"));
    assert_eq!(get_bridge(&gateway, "office").await["status"]["queued"], 0);
    run("apply site.toml --prune");
    assert_eq!(gateway.get(BRIDGES).await.expect(200).json(), json!({"bridges": []}));
}
