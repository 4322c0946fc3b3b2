//! How links affect `lastUpdated`, and how they appear in an object's references.

use serde_json::{Value, json};

use super::{OBJECTS, create_object, get_object, ids, link};
use crate::harness::{Gateway, TestRequest, eventually};

#[tokio::test]
async fn links_update_timestamps_and_show_all_ancestors() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let part = gateway.device("valve").await;
    let group = create_object(&gateway, json!({"type": "c8y_DeviceGroup", "name": "hall"})).await;
    let site = create_object(&gateway, json!({"type": "c8y_DeviceSubGroup", "name": "site"})).await;
    let area = create_object(&gateway, json!({"type": "area"})).await;
    let updated = async |id: &str| get_object(&gateway, id).await["lastUpdated"].clone();
    let updates_timestamps = async |ids: [&str; 2], change: TestRequest| {
        let before = [updated(ids[0]).await, updated(ids[1]).await];
        // Wait for the next millisecond.
        eventually("the clock advances", async || {
            let probe = create_object(&gateway, json!({})).await;
            (updated(&probe).await.as_str() > before.iter().filter_map(Value::as_str).max()).then_some(())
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
        assert_eq!(updates_timestamps([&device, &part], change).await, expected);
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
    let deleted = create_object(&gateway, json!({})).await;
    link(&gateway, &area, "childAdditions", &deleted).await;
    assert_eq!(
        updates_timestamps([&area, &device], gateway.delete(&format!("{OBJECTS}/{deleted}"))).await,
        [false, false]
    );
    assert_eq!(get_object(&gateway, &area).await["childAdditions"]["references"], json!([]));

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
    let default_view = gateway.get(&format!("{OBJECTS}/{device}")).await.expect(200).json();
    assert!(!ids(&default_view["childDevices"]["references"]).is_empty());
    for flag in ["withChildren=no", "withLatestValues=true"] {
        assert_eq!(gateway.get(&format!("{OBJECTS}/{device}?{flag}")).await.expect(200).json(), default_view, "{flag}");
    }
    let counted = gateway.get(&format!("{OBJECTS}/{device}?withChildrenCount=true&withChildren=false")).await;
    let counted = counted.expect(200).json();
    assert_eq!((&counted["childDevices"]["count"], &counted["childDevices"]["references"]), (&json!(2), &json!([])));
    assert_eq!(counted["childAssets"].get("count"), None);
}
