//! NGSI-LD subscriptions in the site file.

use std::fs;

use super::*;
use crate::delivery::named_subscriptions::succeed;
use crate::devices::inputs::upload_script;
use crate::harness::PASSWORD;

const URN: &str = "urn:ngsi-ld:Subscription:S";
const SITE: &str = "/tidegate/v1/site";

#[tokio::test]
async fn an_exported_subscription_notifies_on_another_gateway() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    // The version in use is 2 here, and 1 on the other gateway.
    for limit in [0, 20] {
        let script = format!("export default ({{ values }}) => values.temperature > {limit};");
        upload_script(&gateway, "warm&world=filter", &script).await.expect(201);
    }
    let fields = json!({
        "notification": {"endpoint": {"receiverInfo": [{"key": "Authorization", "value": "Bearer hunter2"}]}},
        "tidegate": {"filters": [{"plugin": "warm"}]},
    });
    subscribe(&gateway, &endpoint.url("/"), &fields).await;

    let mut site = gateway.get(SITE).await.expect(200).json();
    assert!(!site.to_string().contains("hunter2"), "{site}");
    let exported = site.clone();
    let secret = &mut site["ngsiSubscriptions"][URN]["notification"]["endpoint"]["receiverInfo"][0]["value"];
    assert!(secret["env"].is_string(), "{secret}");
    *secret = "Bearer hunter2".into();
    assert_eq!(gateway.put(SITE, &site).await.expect(200).json()["changes"], json!([]));

    let other = Gateway::with_config(PUSH_CONFIG).await;
    other.put(SITE, &site).await.expect(200);
    assert_eq!(other.get(SITE).await.expect(200).json(), exported);
    upsert(&other, [1], 15).await;
    upsert(&other, [2], 25).await;
    let request = endpoint.next().await;
    assert_eq!(temperatures(&request.json()), [25]);
    assert_eq!(request.header("authorization"), "Bearer hunter2");
}

#[tokio::test]
async fn only_a_file_with_the_section_prunes_subscriptions() {
    let mut endpoint = MockEndpoint::start().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let table = |uri: &str| {
        format!(
            "[ngsiSubscriptions.'urn:a:1']\ntype = 'Subscription'\nentities = [{{ type = 'Room' }}]\nnotification.endpoint.uri = '{uri}'"
        )
    };
    fs::write(&file, table(&endpoint.url("/"))).unwrap();
    let builder = Gateway::builder().config(PUSH_CONFIG).env("TIDEGATE_SITE", file.path().to_str().unwrap());
    let gateway = builder.start().await;
    upsert(&gateway, [1], 15).await;
    assert_eq!(temperatures(&endpoint.next().await.json()), [15]);

    subscribe(&gateway, &endpoint.url("/"), &json!({})).await;
    let apply = |site: &str| {
        fs::write(&file, site).unwrap();
        gateway.run(&["apply", "--prune", file.path().to_str().unwrap()], "")
    };
    assert!(apply("[devices]").0);
    gateway.get(SUBSCRIPTION).await.expect(200);
    assert!(succeed(&gateway, "export").contains("[ngsiSubscriptions.\"urn:a:1\"]"));

    let (succeeded, _, errors) = apply(&table("ftp://a"));
    assert!(!succeeded && errors.contains(":4: ") && errors.contains("notification.endpoint.uri"), "{errors}");
    let (_, printed, errors) = apply(&table(&endpoint.url("/moved")));
    assert!(printed.contains(URN) && printed.contains("notification"), "{printed}{errors}");
    gateway.get(SUBSCRIPTION).await.expect(404);
}

#[tokio::test]
async fn an_export_keeps_the_subscriber_the_limits_and_the_metadata_plugin() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    for site in ["old", "new"] {
        let script = format!("export default ({{ headers }}) => ({{ ...headers, Site: '{site}' }});");
        upload_script(&gateway, "stamp&world=metadata", &script).await.expect(201);
    }
    gateway.add_user("edge", "courier", "ROLE_INVENTORY_ADMIN,ROLE_INVENTORY_READ").await;
    let fields = json!({"tidegate": {"metadata": {"plugin": "stamp"}}});
    let body = deep_merge(subscription(&endpoint.url("/")), &fields);
    gateway.post(SUBSCRIPTIONS, &body).user("courier", PASSWORD).await.expect(201);

    succeed(&gateway, &format!("queue update {URN} --ttl-seconds 7200"));
    let (_, _, refusal) = gateway.run(&["queue", "update", URN, "--on-full", "reject"], "");
    assert!(refusal.contains("Only quotaBytes and ttlSeconds"), "{refusal}");

    let mut site = gateway.get(SITE).await.expect(200).json();
    assert_eq!(site["ngsiSubscriptions"][URN]["subscriber"], "courier");
    assert_eq!(site["ngsiSubscriptions"][URN]["ttlSeconds"], 7200);
    // Only the site file allows the endpoint here.
    let other = Gateway::start().await;
    site["destinations"] = json!({endpoint.url("").trim_start_matches("http://"): {}});
    other.put(SITE, &site).await.expect(200);
    assert_eq!(other.get(SITE).await.expect(200).json(), site);
    assert_eq!(other.put(SITE, &site).await.expect(200).json()["changes"], json!([]));
    upsert(&other, [1], 15).await;
    assert_eq!(endpoint.next().await.header("site"), "new");

    let table = &mut site["ngsiSubscriptions"][URN];
    table["metadata"]["plugin"] = "stump".into();
    table["transforms"] = json!([{"plugin": "window"}]);
    let refusal = other.put(&format!("{SITE}?dryRun=true"), &site).await.expect(422).json().to_string();
    assert!(refusal.contains("stump") && refusal.contains("is a processor"), "{refusal}");
}

#[tokio::test]
async fn a_table_and_the_plugin_that_reads_it_change_together() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("site.toml");
    for (table, floor) in [("rooms", "first"), ("halls", "second")] {
        fs::write(directory.path().join("rows.csv"), format!("id,floor\nurn:ngsi-ld:Room:1,{floor}\n")).unwrap();
        let site = format!(
            "[tables.{table}]\nfile = 'rows.csv'\nkey = 'id'\n\
             [ngsiSubscriptions.'{URN}']\ntype = 'Subscription'\nentities = [{{ type = 'Room' }}]\n\
             notification.endpoint.uri = '{}'\n\
             transforms = [{{ plugin = 'lookup', settings = {{ table = '{table}', key = 'source' }} }}]",
            endpoint.url("/")
        );
        fs::write(&file, site).unwrap();
        succeed(&gateway, &format!("apply --prune {}", file.display()));
        upsert(&gateway, [1], floor.len() as u64).await;
        let notification = endpoint.next().await.json().to_string();
        assert!(notification.contains(floor), "{notification}");
    }
    wait_for_log(&gateway, &["update the plugins of", URN]).await;
}
