//! How links affect `lastUpdated`, and how they appear in an object's references.

use serde_json::{Value, json};

use super::{OBJECTS, ids, link, made, object};
use crate::harness::{Call, Gateway, eventually};

#[tokio::test]
async fn links_move_the_time_of_both_ends_and_show_all_that_is_above() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let part = gateway.device("valve").await;
    let group = made(&gateway, json!({"type": "c8y_DeviceGroup", "name": "hall"})).await;
    let site = made(&gateway, json!({"type": "c8y_DeviceSubGroup", "name": "site"})).await;
    let area = made(&gateway, json!({"type": "area"})).await;
    let updated = async |id: &str| object(&gateway, id).await["lastUpdated"].clone();
    let moved = async |ids: [&str; 2], change: Call| {
        let before = [updated(ids[0]).await, updated(ids[1]).await];
        // Wait for the next millisecond.
        eventually("the clock advances", async || {
            let made = made(&gateway, json!({})).await;
            (updated(&made).await.as_str() > before.iter().filter_map(Value::as_str).max()).then_some(())
        })
        .await;
        let status = change.await.status;
        assert!(matches!(status, 200 | 201 | 204), "{status}");
        [updated(ids[0]).await != before[0], updated(ids[1]).await != before[1]]
    };
    let collection = format!("{OBJECTS}/{device}/childDevices");
    // A `self` URL may be used instead of the id.
    let link_to = |id: &str| json!({"managedObject": {"self": format!("https://gate/edge1{OBJECTS}/{id}")}});
    for (change, expected) in [
        (gateway.post(&collection, &link_to(&part)), [true, true]),
        (gateway.post(&collection, &link_to(&part)), [false, false]),
        (gateway.put(&format!("{OBJECTS}/{part}"), &json!({"name": "valve 2"})), [false, true]),
        (gateway.delete(&format!("{collection}/{part}")), [true, true]),
        (gateway.post(&collection, &json!({"references": [link_to(&part)]})), [true, true]),
        (gateway.post(&collection, &json!({"name": "new"})), [true, false]),
    ] {
        assert_eq!(moved([&device, &part], change).await, expected);
    }

    link(&gateway, &group, "childAssets", &device).await;
    link(&gateway, &area, "childAssets", &device).await;
    link(&gateway, &site, "childAssets", &group).await;
    for (id, query, devices, assets) in [
        (&part, "withParents=true", vec![&device], vec![&group, &area, &site]),
        (&device, "withParents=true", vec![], vec![&group, &area, &site]),
        (&device, "withGroups=true", vec![], vec![&group]),
        (&group, "withGroups=true", vec![], vec![&site]),
        (&part, "withGroups=true", vec![], vec![]),
        (&part, "withParents=maybe", vec![], vec![]),
    ] {
        let one = gateway.get(&format!("{OBJECTS}/{id}?{query}")).await.expect(200).json();
        let list = gateway.get(&format!("{OBJECTS}?ids={id}&{query}")).await.expect(200).json();
        assert_eq!(list["managedObjects"][0], one, "{query}");
        let shown = ["deviceParents", "assetParents"].map(|name| ids(&one[name]["references"]));
        assert_eq!(shown.each_ref().map(|ids| ids.iter().collect::<Vec<_>>()), [devices, assets], "{id} {query}");
    }
    // Deleting a child does not update its parent's timestamp.
    let gone = made(&gateway, json!({})).await;
    link(&gateway, &area, "childAdditions", &gone).await;
    assert_eq!(moved([&area, &device], gateway.delete(&format!("{OBJECTS}/{gone}"))).await, [false, false]);
    assert_eq!(object(&gateway, &area).await["childAdditions"]["references"], json!([]));

    link(&gateway, &site, "childAdditions", &part).await;
    for (filter, expected) in [
        (format!("childDeviceId={part}"), vec![&device]),
        (format!("childAssetId={device}"), vec![&group, &area]),
        (format!("childAdditionId={part}"), vec![&site]),
        (format!("childDeviceId={part}&childAdditionId={part}"), vec![]),
    ] {
        let list = gateway.get(&format!("{OBJECTS}?{filter}")).await.expect(200).json();
        let found = list["managedObjects"].as_array().unwrap().iter().map(|one| one["id"].as_str().unwrap());
        assert!(found.eq(expected), "{filter}: {list}");
    }
    // Only `false` turns off a flag that defaults to true, and `withLatestValues` has no effect.
    let whole = gateway.get(&format!("{OBJECTS}/{device}")).await.expect(200).json();
    assert!(!ids(&whole["childDevices"]["references"]).is_empty());
    for flag in ["withChildren=no", "withLatestValues=true"] {
        assert_eq!(gateway.get(&format!("{OBJECTS}/{device}?{flag}")).await.expect(200).json(), whole, "{flag}");
    }
    let counted = gateway.get(&format!("{OBJECTS}/{device}?withChildrenCount=true&withChildren=false")).await;
    let counted = counted.expect(200).json();
    assert_eq!((&counted["childDevices"]["count"], &counted["childDevices"]["references"]), (&json!(2), &json!([])));
    assert_eq!(counted["childAssets"].get("count"), None);
}
