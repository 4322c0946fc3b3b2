//! Managed objects (Cumulocity OpenAPI, "Managed objects").

mod input_parsing;

use serde_json::json;

use crate::harness::{Gateway, PASSWORD, raw_request};

const VENDOR_TYPE: &str = "application/vnd.com.nsn.cumulocity.managedobject+json";
const NOT_FOUND: &str = "Finding device data from database failed";

#[tokio::test]
async fn object_can_be_created_read_updated_and_deleted() {
    let gateway = Gateway::shared().await;
    let body = json!({"name": "pump", "type": "c8y_Pump", "c8y_IsDevice": {}, "c8y_Hardware": {"model": "P1"}});
    let created = gateway.post("/inventory/managedObjects", &body).await.expect(201);
    let object = created.json();
    let id = object["id"].as_str().unwrap();
    let url = format!("http://{}/inventory/managedObjects/{id}", gateway.addr);
    assert!(id.bytes().all(|digit| digit.is_ascii_digit()), "{id}");
    assert_eq!(created.header("location"), Some(url.as_str()));
    assert_eq!(object["self"], url);
    assert_eq!(object["owner"], "admin");
    for (name, value) in body.as_object().unwrap() {
        assert_eq!(&object[name], value);
    }
    for name in ["creationTime", "lastUpdated"] {
        assert!(object[name].as_str().unwrap().ends_with('Z'), "{object}");
    }
    for name in ["childDevices", "childAssets", "childAdditions", "deviceParents", "assetParents", "additionParents"] {
        assert_eq!(object[name]["references"], json!([]), "{name}");
        assert!(object[name]["self"].as_str().unwrap().starts_with(&url), "{name}");
    }

    let path = format!("/inventory/managedObjects/{id}");
    assert_eq!(gateway.get(&path).await.expect(200).json(), object);

    gateway.put(&path, &json!({"c8y_Firmware": {"name": "f", "version": "1"}})).await.expect(200);
    let patch = json!({"name": "pump 1", "c8y_Hardware": null, "c8y_Firmware": {"version": "2"}});
    let changed = gateway.put(&path, &patch).await.expect(200).json();
    assert_eq!((&changed["id"], &changed["name"]), (&object["id"], &json!("pump 1")));
    assert_eq!(changed["type"], "c8y_Pump", "fields that the patch omits are unchanged");
    assert_eq!(changed.get("c8y_Hardware"), None, "null removes a field");
    assert_eq!(changed["c8y_Firmware"], json!({"version": "2"}), "a fragment is replaced as a whole");
    assert_eq!(changed["creationTime"], object["creationTime"]);
    assert_eq!(gateway.get(&path).await.expect(200).json(), changed);

    // Clients cannot change server-managed fields.
    let forged = gateway.put(&path, &json!({"id": "1", "self": "x", "creationTime": "2000-01-01T00:00:00Z"})).await;
    assert!(forged.status == 200 || forged.status == 422, "{}", forged.text());
    let unchanged = gateway.get(&path).await.expect(200).json();
    assert_eq!(
        (&unchanged["id"], &unchanged["self"], &unchanged["creationTime"]),
        (&object["id"], &object["self"], &object["creationTime"])
    );

    let deleted = gateway.delete(&path).await.expect(204);
    assert!(deleted.body.is_empty());
    for call in [gateway.get(&path), gateway.put(&path, &json!({"name": "x"})), gateway.delete(&path)] {
        let refused = call.await;
        assert_eq!(refused.json()["error"], "inventory/Not Found");
        refused.expect_error(404, NOT_FOUND);
    }
}

// The response to POST and PUT has a body only if the request has an `Accept` header. The gateway never returns 406 or
// 415.
#[tokio::test]
async fn accept_header_controls_the_response_body() {
    let gateway = Gateway::start().await;
    let credentials = "Authorization: Basic ZWRnZS9hZG1pbjpjb3JyZWN0IGhvcnNlIGJhdHRlcnkgc3RhcGxl\r\n";
    let common_headers = format!("HTTP/1.1\r\nHost: gateway.example\r\nConnection: close\r\n{credentials}");
    let post = format!("POST /inventory/managedObjects {common_headers}Content-Length: 12\r\n\r\n{{\"name\":\"a\"}}");
    let response = raw_request(gateway.addr, post.as_bytes()).await;
    let (headers, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(headers.starts_with("HTTP/1.1 201 ") && body.is_empty(), "{response}");
    let location = headers.lines().find_map(|line| line.split_once("ocation: ")).unwrap().1;
    let path = location.strip_prefix("http://gateway.example").unwrap();
    let put = format!("PUT {path} {common_headers}Content-Length: 12\r\n\r\n{{\"name\":\"b\"}}");
    let response = raw_request(gateway.addr, put.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n\r\n"), "{response}");
    assert_eq!(gateway.get(path).await.expect(200).json()["name"], "b");

    for (accept, expected) in [
        ("application/json", "application/json"),
        (VENDOR_TYPE, VENDOR_TYPE),
        ("application/vnd.com.nsn.cumulocity.managedobject+json;charset=UTF-8;ver=0.9", VENDOR_TYPE),
        (
            "application/vnd.com.nsn.cumulocity.error+json, application/vnd.com.nsn.cumulocity.managedobject+json",
            VENDOR_TYPE,
        ),
        ("*/*", "application/json"),
        ("text/html", "application/json"),
    ] {
        let call = gateway.call("POST", "/inventory/managedObjects").header("Accept", accept);
        let response = call.body(VENDOR_TYPE, r#"{"name":"c"}"#).await.expect(201);
        assert!(response.header("content-type").unwrap().starts_with(expected), "{accept}: {:?}", response.headers);
        assert_eq!(response.json()["name"], "c");
        gateway.get(path).header("Accept", accept).await.expect(200);
    }
    for content_type in
        ["application/json;charset=UTF-8", VENDOR_TYPE, "text/plain", "application/x-www-form-urlencoded", "x"]
    {
        gateway.call("POST", "/inventory/managedObjects").body(content_type, "{}").await.expect(201);
    }
}

#[tokio::test]
async fn put_with_only_the_id_is_a_heartbeat() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let path = format!("/inventory/managedObjects/{device}");
    let before = gateway.get(&path).await.expect(200).json();
    for patch in [json!({}), json!({"id": device, "name": null, "type": null, "owner": null, "childDevices": {}})] {
        let mut response = gateway.put(&path, &patch).await.expect(200).json();
        assert_eq!(response["childDevices"]["references"], json!([]));
        response.as_object_mut().unwrap().retain(|_, value| !value.is_object());
        assert_eq!(response, json!({"id": device, "self": before["self"]}));
        assert_eq!(gateway.get(&path).await.expect(200).json(), before);
    }
    // The body of a GET is accepted by PUT.
    let mut object = gateway.put(&path, &before).await.expect(200).json();
    object["lastUpdated"] = before["lastUpdated"].clone();
    assert_eq!(object, before);
}

#[tokio::test]
async fn invalid_object_errors_name_the_field() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let object = format!("/inventory/managedObjects/{device}");
    let before = gateway.get(&object).await.expect(200).json();
    let long = format!(r#"{{"type":"{}"}}"#, "x".repeat(1001));
    gateway.post("/inventory/managedObjects", &json!({"name": "x".repeat(1000)})).await.expect(201);
    for (body, status, text) in [
        (r#"{"name":{}}"#, 400, "name: must be a string"),
        (long.as_str(), 422, "type: is longer than 1000 characters"),
    ] {
        for (method, path) in [("POST", "/inventory/managedObjects"), ("PUT", object.as_str())] {
            let refused = gateway.call(method, path).body("application/json", body.to_owned()).await;
            let error = if status == 400 { "Failed to parse JSON string" } else { "undefined/validationError" };
            assert_eq!(refused.json()["error"], error, "{method} {body}");
            refused.expect_error(status, text);
        }
    }
    let bytes = b"{\"a\":\"\xff\"}".to_vec();
    gateway.call("POST", "/inventory/managedObjects").body("application/json", bytes).await.expect_error(400, "UTF-8");
    gateway
        .post("/inventory/managedObjects", &json!({"creationTime": "yesterday"}))
        .await
        .expect_error(400, "creationTime");
    assert_eq!(gateway.get(&object).await.expect(200).json(), before);
}

#[tokio::test]
async fn object_is_created_with_external_ids_owner_and_time() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "").await;
    gateway.add_user("edge", "maker", "ROLE_INVENTORY_CREATE").await;
    let id = |value: &str| json!({"type": "c8y_Serial", "externalId": value});
    let body = json!({
        "name": 5, "type": true, "owner": "ann", "creationTime": "2021-09-03T14:29:01.664+02:00", "gone": null,
        "externalIds": [id("1"), id("2"), id("1")],
    });
    let object = gateway.post("/inventory/managedObjects", &body).await.expect(201).json();
    assert_eq!((&object["name"], &object["type"], &object["owner"]), (&json!("5"), &json!("true"), &json!("ann")));
    assert_eq!((&object["creationTime"], object.get("externalIds")), (&json!("2021-09-03T12:29:01.664Z"), None));
    assert_eq!(object.get("gone"), None);
    for value in ["1", "2"] {
        let found = gateway.get(&format!("/identity/externalIds/c8y_Serial/{value}")).await.expect(200).json();
        assert_eq!(found["managedObject"]["id"], object["id"]);
    }
    // The `user` resource describes the owner.
    let path = format!("/inventory/managedObjects/{}", object["id"].as_str().unwrap());
    let link = format!("http://{}{path}/user", gateway.addr);
    let user = json!({"userName": "ann", "enabled": true, "self": link, "customProperties": {}});
    assert_eq!(gateway.get(&format!("{path}/user")).await.expect(200).json(), user);
    for (name, status) in [("ann", 200), ("maker", 403)] {
        gateway.get(&format!("{path}/supportedSeries")).user(&format!("edge/{name}"), PASSWORD).await.expect(status);
    }
    gateway.put(&path, &json!({"owner": "nobody"})).await.expect(200);
    let unknown = gateway.get(&format!("{path}/user")).await;
    assert_eq!(unknown.json()["error"], "users/Not Found");
    unknown.expect_error(404, "not a user");
    gateway.get("/inventory/managedObjects/1/user").await.expect_error(404, NOT_FOUND);

    let count = async || gateway.get("/inventory/managedObjects/count").await.expect(200).text();
    let before = count().await;
    for (external_ids, status, text) in [
        (json!([id("3"), id("2")]), 409, "'2' of type 'c8y_Serial' is already bound"),
        (json!([id("3"), {"type": "c8y_Serial"}]), 422, "externalIds[1]"),
        (json!({}), 400, "externalIds: must be a JSON array"),
    ] {
        for path in ["/inventory/managedObjects", &format!("{path}/childAssets")] {
            gateway.post(path, &json!({"externalIds": external_ids})).await.expect_error(status, text);
        }
    }
    // Binding external ids needs a role, except on the caller's own objects.
    let body = json!({"owner": "admin", "externalIds": [id("3")]});
    gateway
        .post("/inventory/managedObjects", &body)
        .user("edge/maker", PASSWORD)
        .await
        .expect_error(403, "ROLE_IDENTITY_ADMIN");
    assert_eq!(count().await, before, "a refused request creates nothing");
    gateway.get("/identity/externalIds/c8y_Serial/3").await.expect_error(404, "External ID not found");
    let child = gateway.post(&format!("{path}/childAssets"), &body).await.expect(201).json();
    let found = gateway.get("/identity/externalIds/c8y_Serial/3").await.expect(200).json();
    assert_eq!(found["managedObject"]["id"], child["id"]);
}

#[tokio::test]
async fn bulk_create_and_update_are_atomic() {
    const COLLECTION: &str = "application/vnd.com.nsn.cumulocity.managedobjectcollection+json;charset=UTF-8;ver=0.9";
    let mut gateway = Gateway::start().await;
    let objects = "/inventory/managedObjects";
    let id = |value: &str| json!([{"type": "s", "externalId": value}]);
    let bulk = |method: &str, body: &serde_json::Value| {
        let call = gateway.call(method, objects).header("Accept", "application/json");
        call.body(COLLECTION, json!({"managedObjects": body}).to_string())
    };
    let new = json!([{"name": "b", "externalIds": id("1")}, {"name": "a", "owner": "ann"}]);
    let created = bulk("POST", &new).await.expect(200).json();
    assert_eq!(created["statistics"], json!({"totalPages": 1, "pageSize": 2, "currentPage": 1}));
    assert!(created["self"].as_str().unwrap().contains(objects));
    let ids: Vec<_> = created["managedObjects"].as_array().unwrap().iter().map(|one| one["id"].clone()).collect();
    assert_eq!(
        (&created["managedObjects"][0]["name"], &created["managedObjects"][1]["name"]),
        (&json!("b"), &json!("a"))
    );
    // A collection is also recognised by its structure when it is sent as plain JSON.
    let copies = gateway.post(objects, &created).await.expect(200).json();
    assert_eq!(copies["managedObjects"][1]["owner"], "ann");
    assert_ne!(copies["managedObjects"][1]["id"], ids[1]);
    // Next to other object fields, `managedObjects` is an ordinary fragment.
    let one = gateway.post(objects, &json!({"name": "c", "managedObjects": []})).await.expect(201).json();
    assert_eq!(one["managedObjects"], json!([]));

    let count = async || gateway.get(&format!("{objects}/count")).await.expect(200).text();
    assert_eq!(count().await, "5");
    let fifty_one = json!(vec![json!({}); 51]);
    for (method, body, status, text, failed) in [
        ("POST", json!([]), 422, "managedObjects: must have at least one element", None),
        ("POST", fifty_one, 422, "managedObjects: has more than 50 elements", None),
        ("POST", json!([{}, {"name": {}}]), 400, "managedObjects[1].name", Some(1)),
        ("POST", json!([{}, {}, {"externalIds": id("1")}]), 409, "already bound", Some(2)),
        ("POST", json!([{"externalIds": id("2")}, {"externalIds": id("2")}]), 409, "already bound", Some(1)),
        ("PUT", json!([]), 422, "at least one", None),
        ("PUT", json!([{"id": ids[0], "name": "x"}, {"name": "y"}]), 422, "managedObjects[1].id: is missing", Some(1)),
        ("PUT", json!([{"id": ids[0], "name": "x"}, {"id": ids[0]}]), 422, "occurs twice", Some(1)),
        ("PUT", json!([{"id": ids[0], "name": "x"}, {"id": "1"}]), 404, NOT_FOUND, Some(1)),
        ("PUT", json!([{"id": ids[0], "name": "x"}, {"id": ids[1], "": 1}]), 422, "managedObjects[1]", Some(1)),
    ] {
        let refused = bulk(method, &body).await;
        let expected = failed.map(|index| json!({"failedIndex": index}));
        assert_eq!(refused.json().get("bulkRequest"), expected.as_ref(), "{method} {body}");
        refused.expect_error(status, text);
    }
    assert_eq!(count().await, "5");
    gateway
        .post(objects, &json!({"managedObjects": {}}))
        .await
        .expect_error(422, "managedObjects: must be a JSON array");

    let changed = bulk("PUT", &json!([{"id": ids[1], "name": "a 2"}, {"id": ids[0]}])).await.expect(200).json();
    let names: Vec<_> = changed["managedObjects"].as_array().unwrap().iter().map(|one| &one["name"]).collect();
    assert_eq!(names, ["a 2", "b"]);
    gateway.restart().await;
    for (id, name) in [(&ids[0], "b"), (&ids[1], "a 2")] {
        let object = gateway.get(&format!("{objects}/{}", id.as_str().unwrap())).await.expect(200).json();
        assert_eq!(object["name"], name);
    }
    gateway.get("/identity/externalIds/s/1").await.expect(200);
}

#[tokio::test]
async fn unknown_and_malformed_ids_get_404() {
    let gateway = Gateway::shared().await;
    for id in ["1", "0", "-1", "abc", "99999999999999999999999", "%00", "1001%2F", "1e3"] {
        let refused = gateway.get(&format!("/inventory/managedObjects/{id}")).await;
        assert_eq!(refused.json()["error"], "inventory/Not Found", "{id}");
        refused.expect_error(404, NOT_FOUND);
    }
}

#[tokio::test]
async fn list_filters_select_objects() {
    let gateway = Gateway::start().await;
    let mut ids = Vec::new();
    for body in [
        json!({"name": "pump 1", "type": "c8y_Pump", "c8y_IsDevice": {}, "c8y_Hardware": {"serialNumber": "S-1"}}),
        json!({"name": "pump 2", "type": "c8y_Pump", "c8y_IsDevice": {}, "owner": "device_2"}),
        json!({"name": "hall", "type": "c8y_Hall"}),
    ] {
        let created = gateway.post("/inventory/managedObjects", &body).await.expect(201).json();
        ids.push(created["id"].as_str().unwrap().to_owned());
    }
    let reference = json!({"managedObject": {"id": ids[0]}});
    gateway.post(&format!("/inventory/managedObjects/{}/childAssets", ids[2]), &reference).await.expect(201);
    gateway.add_user("other", "boss", "*").await;
    gateway
        .post("/inventory/managedObjects", &json!({"name": "pump 1"}))
        .user("other/boss", PASSWORD)
        .await
        .expect(201);

    let both = format!("ids={},{}", ids[0], ids[2]);
    let child = format!("childAssetId={}", ids[0]);
    let id = format!("query=id+eq+'{}'", ids[1]);
    for (query, expected) in [
        ("", &[0, 1, 2][..]),
        ("type=c8y_Pump", &[0, 1]),
        ("fragmentType=c8y_Hardware", &[0]),
        (&both, &[0, 2]),
        ("text=c8y_Hardware", &[]),
        ("text=pump", &[0, 1]),
        ("onlyRoots=true", &[1, 2]),
        ("owner=device_2", &[1]),
        (&child, &[2]),
        ("childDeviceId=1", &[]),
        ("query=name+eq+'pump*'", &[0, 1]),
        ("query=$filter=(has(c8y_IsDevice)+and+name+eq+'*2')+$orderby=id", &[1]),
        ("query=%24filter%3Dnot%28type%20eq%20%27c8y_Pump%27%29", &[2]),
        ("q=$filter=(owner+eq+'admin')", &[0]),
        (&id, &[1]),
        ("unknown=parameter", &[0, 1, 2]),
        ("query=has(c8y_IsDevice)&type=c8y_Hall&q=$filter=name+eq+hall", &[0, 1]),
        ("query=has(c8y_IsDevice)&onlyRoots=true", &[1]),
        ("query=has(c8y_IsDevice)&text=1", &[0]),
    ] {
        let page =
            gateway.get(&format!("/inventory/managedObjects?{query}&withTotalElements=true")).await.expect(200).json();
        let found: Vec<_> =
            page["managedObjects"].as_array().unwrap().iter().map(|object| object["id"].clone()).collect();
        let expected: Vec<_> = expected.iter().map(|index| json!(ids[*index])).collect();
        assert_eq!((&found, &page["statistics"]["totalElements"]), (&expected, &json!(expected.len())), "{query}");
        let count = gateway.get(&format!("/inventory/managedObjects/count?{query}")).await.expect(200);
        assert_eq!(
            (count.text(), count.header("content-type")),
            (expected.len().to_string(), Some("text/plain")),
            "{query}"
        );
    }

    let page = gateway.get("/inventory/managedObjects?pageSize=2&withTotalPages=true").await.expect(200);
    assert!(page.header("content-type").unwrap().starts_with("application/json"));
    let page = page.json();
    assert_eq!(page["statistics"], json!({"currentPage": 1, "pageSize": 2, "totalPages": 2}));
    let next = page["next"].as_str().unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
    let last = gateway.get(next).await.expect(200).json();
    assert_eq!((&last["managedObjects"][0]["id"], last.get("next")), (&json!(ids[2]), None));
    assert_eq!(last["managedObjects"][0]["childAssets"]["references"][0]["managedObject"]["name"], "pump 1");
    assert_eq!(last["managedObjects"][0], gateway.get(&format!("/inventory/managedObjects/{}", ids[2])).await.json());
    let with_parents =
        gateway.get("/inventory/managedObjects?withParents=true&withChildren=false").await.expect(200).json();
    assert_eq!(with_parents["managedObjects"][0]["assetParents"]["references"][0]["managedObject"]["id"], ids[2]);
    assert_eq!(with_parents["managedObjects"][2]["childAssets"]["references"], json!([]));
    let past = gateway.get("/inventory/managedObjects?currentPage=99").await.expect(200).json();
    assert_eq!(past["managedObjects"], json!([]));
}

#[tokio::test]
async fn invalid_query_errors_give_the_position() {
    let gateway = Gateway::start().await;
    for (query, text) in [("ids=1,x", "ids: must be ids"), ("query=name+like+'x'", "'le' is expected at character 6")] {
        let refused = gateway.get(&format!("/inventory/managedObjects?{query}")).await;
        assert_eq!(refused.json()["error"], "inventory/Invalid Data", "{query}");
        refused.expect_error(422, text);
        gateway.get(&format!("/inventory/managedObjects/count?{query}")).await.expect_error(422, text);
    }
    gateway.add_user("edge", "maker", "ROLE_INVENTORY_CREATE").await;
    for path in ["/inventory/managedObjects", "/inventory/managedObjects/count"] {
        gateway.get(path).user("edge/maker", PASSWORD).await.expect_error(403, "ROLE_INVENTORY_READ");
    }
}

/// The names of the objects that a list request returns.
async fn find_names(gateway: &Gateway, path: &str, query: &str) -> Vec<String> {
    let page = gateway.get(&format!("/inventory/managedObjects{path}?pageSize=100&{query}")).await.expect(200).json();
    let objects = page.get("managedObjects").or(page.get("references")).unwrap().as_array().unwrap();
    let name =
        |object: &serde_json::Value| object.get("managedObject").unwrap_or(object)["name"].as_str().unwrap().to_owned();
    objects.iter().map(name).collect()
}

#[tokio::test]
async fn queries_of_common_clients_work() {
    let gateway = Gateway::shared().await;
    for name in ["b 1", "a 1", "Kim's pump 2"] {
        gateway.device(name).await;
    }
    for (query, expected) in [
        // `c8y devices list`
        ("q=$filter=+$orderby=name", &["Kim's pump 2", "a 1", "b 1"][..]),
        ("query=$filter=(name%20eq%20'a%201')%20$orderby=name%20asc", &["a 1"]),
        // c8y_api percent-encodes a `+` separator, and quotes text that contains a space.
        ("query=%24filter%3D%28%29%2B%24orderby%3Dname%20desc", &["b 1", "a 1", "Kim's pump 2"]),
        ("q=$filter=(has(c8y_IsDevice)%20and%20name%20eq%20'Kim''s%20pump%202')", &["Kim's pump 2"]),
        ("text='Kim''s%20pump%202'", &["Kim's pump 2"]),
        // @c8y/client
        (
            "query=$filter=((name%20eq%20'*1')%20and%20(not(name%20eq%20'a*')))%20$orderby=creationTime%20desc,name%20asc",
            &["b 1"],
        ),
    ] {
        assert_eq!(find_names(&gateway, "", query).await, expected, "{query}");
    }
    let refused = gateway.get("/inventory/managedObjects?query=name%20eq%20'Kim's%20pump%202'").await;
    assert_eq!(refused.json()["error"], "inventory/Invalid Data");
    refused.expect_error(422, "is expected at character 14");
}

#[tokio::test]
async fn queries_compare_and_sort_any_property() {
    let gateway = Gateway::shared().await;
    let mut ids = Vec::new();
    for body in [
        json!({"name": "a", "size": 10, "on": true, "at": {"time": "2026-01-01T12:00:00+01:00"}, "tags": [3, 8]}),
        json!({"name": "B", "size": 9, "on": false, "at": {"model": "P 1"}, "tags": [1, 9]}),
        json!({"name": "c", "size": "10", "owners": [{"id": "o1"}, {"id": "o2"}], "at": {"gone": [null]}}),
    ] {
        let created = gateway.post("/inventory/managedObjects", &body).await.expect(201).json();
        ids.push(created["id"].as_str().unwrap().to_owned());
    }
    // Link the children in a different order than they were created.
    for child in [&ids[2], &ids[1]] {
        let path = format!("/inventory/managedObjects/{}/childAssets", ids[0]);
        gateway.post(&path, &json!({"managedObject": {"id": child}})).await.expect(201);
    }
    let group = format!("bygroupid({})", ids[0]);
    let hierarchy = format!("isinhierarchyof({})", ids[0]);
    let by_id = format!("id+eq+'{}'", ids[1]);
    for (query, expected) in [
        ("size+eq+10", "a"),
        ("size+eq+'10'", "c"),
        ("size+gt+9.5d", "a"),
        ("size+le+10f", "a B"),
        ("on+gt+false", "a"),
        ("name+ge+'a'", "a c"),
        ("'name'+eq+'b*'", "B"),
        ("name+eq+'b'", ""),
        ("at.model+eq+'P*1'", "B"),
        ("at.gone+eq+null", "c"),
        ("at.none+eq+null", ""),
        ("owners.id+eq+'o2'", "c"),
        ("tags+eq+8+or+tags+eq+1", "a B"),
        ("at.time.date+eq+'2026-01-01T11:00:00Z'", "a"),
        ("at.time.date+eq+'2026-01-01'", ""),
        ("at.time.date+lt+'tomorrow'", ""),
        ("creationTime.date+gt+'2020-01-01T00:00'", "a B c"),
        ("creationTime+gt+'2020-01-01T00:00:00Z'", ""),
        ("on+eq+true", "a"),
        ("not(has(on))", "c"),
        ("not(on+eq+true)", "B c"),
        ("not+not+hasany(owners,at.time)", "a c"),
        ("name+eq+a+or+name+eq+B+and+size+eq+1", "a"),
        (&group, "B c"),
        (&hierarchy, "a B c"),
        ("bygroupid(1)+or+isinhierarchyof(x)", ""),
        (&by_id, "B"),
        ("$orderby=name", "B a c"),
        ("$orderby=size", "B a c"),
        ("$orderby=size+desc", "c a B"),
        ("$orderby=on", "c B a"),
        ("$orderby=tags+$filter=has(tags)", "B a"),
        ("$filter=has(tags)+$orderby=tags+desc,name", "B a"),
        ("$orderby=nothing,name+desc", "c a B"),
    ] {
        let found = find_names(&gateway, "", &format!("query={query}")).await.join(" ");
        assert_eq!(found, expected, "{query}");
    }
    let children = format!("/{}/childAssets", ids[0]);
    for (query, expected) in [("", "B c"), ("query=$orderby=name+desc", "c B"), ("query=has(owners)", "c")] {
        assert_eq!(find_names(&gateway, &children, query).await.join(" "), expected, "{query}");
    }
}

#[tokio::test]
async fn text_search_matches_words() {
    let gateway = Gateway::shared().await;
    let mut ids = Vec::new();
    for body in [
        json!({"name": "Purge valve", "type": "acme_Valve", "note": "hidden"}),
        json!({"name": "Café hall 2", "owner": "ann"}),
        json!({"name": "hall of valves"}),
    ] {
        let created = gateway.post("/inventory/managedObjects", &body).await.expect(201).json();
        ids.push(created["id"].as_str().unwrap().to_owned());
    }
    let external = json!({"type": "c8y_Serial", "externalId": "SN-4711/b"});
    gateway.post(&format!("/identity/globalIds/{}/externalIds", ids[2]), &external).await.expect(201);
    let search = async |text: &str| find_names(&gateway, "", &format!("text={text}")).await.join(", ");
    for (text, expected) in [
        ("purging", "Purge valve"),
        ("CAFE", "Café hall 2"),
        ("pur", ""),
        ("hidden", ""),
        ("acme_valve", "Purge valve"),
        ("acme", ""),
        ("ann+purge", "Purge valve, Café hall 2"),
        ("the+of", ""),
        ("4711", "hall of valves"),
        ("c8y_serial", "hall of valves"),
        ("%22hall+2%22", "Café hall 2"),
        ("%222+hall%22", ""),
        ("%22hall%22+%22ann%22", ""),
        ("hall+-cafe", "hall of valves"),
        ("hall+-%22hall+2%22", "hall of valves"),
        ("-cafe", ""),
        (&ids[0], "Purge valve"),
    ] {
        assert_eq!(search(text).await, expected, "{text}");
    }
    gateway.put(&format!("/inventory/managedObjects/{}", ids[0]), &json!({"name": "Pump"})).await.expect(200);
    gateway.delete("/identity/externalIds/c8y_Serial/SN-4711/b").await.expect(204);
    gateway.delete(&format!("/inventory/managedObjects/{}", ids[1])).await.expect(204);
    for (text, expected) in [("purge", ""), ("pump", "Pump"), ("4711", ""), ("cafe", ""), ("valve", "hall of valves")] {
        assert_eq!(search(text).await, expected, "{text}");
    }
}

// c8y_api 3.7.3 creates alarms at `/alarm/alarms/` and changes them at `/alarm/alarms//1`.
#[tokio::test]
async fn empty_path_segments_are_ignored_except_in_external_ids() {
    let gateway = Gateway::shared().await;
    let created = gateway.post("//inventory/managedObjects/", &json!({"name": "pump"})).await.expect(201);
    let id = created.json()["id"].as_str().unwrap().to_owned();
    let link = format!("http://{}/inventory/managedObjects/{id}", gateway.addr);
    assert_eq!((created.header("location"), &created.json()["self"]), (Some(&*link), &json!(link)));
    gateway.put(&format!("/inventory/managedObjects//{id}//"), &json!({"name": "pump 2"})).await.expect(200);
    let list = gateway.get("/inventory//managedObjects/?pageSize=1").await.expect(200).json();
    assert_eq!(list["managedObjects"][0]["name"], "pump 2");
    gateway.call("PATCH", "/inventory/managedObjects/").await.expect_error(405, "GET, POST");
    gateway.get("/inventory/").await.expect(200);
    gateway.get("/nothing//here/").await.expect_error(404, "nothing at this path");

    for value in ["http://a//b", "a/"] {
        let external = json!({"type": "url", "externalId": value});
        gateway.post(&format!("/identity/globalIds/{id}/externalIds"), &external).await.expect(201);
        let found = gateway.get(&format!("/identity/externalIds/url/{value}")).await.expect(200).json();
        assert_eq!((&found["externalId"], &found["managedObject"]["id"]), (&json!(value), &json!(id)));
    }
    gateway.get("/identity/externalIds/url/http://a/b").await.expect_error(404, "External ID not found");
}

#[tokio::test]
async fn a_page_is_bounded_in_bytes() {
    let gateway = Gateway::start().await;
    let large = json!({"text": "x".repeat(1_000_000)});
    for _ in 0..18 {
        gateway.call("POST", "/inventory/managedObjects").json(&large).await.expect(201);
    }
    gateway.get("/inventory/managedObjects?pageSize=16").await.expect(200);
    gateway.get("/inventory/managedObjects?pageSize=18").await.expect_error(422, "pageSize: the page is larger than");
}

#[tokio::test]
async fn a_subscription_shows_the_name_of_its_source() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let nameless = gateway.post("/inventory/managedObjects", &json!({})).await.expect(201).json();
    let subscribe = async |id: &str| {
        gateway.subscribe(&json!({"context": "mo", "source": {"id": id}, "subscription": "Sub1"})).await
    };
    let subscription = subscribe(&device).await;
    let link = format!("http://{}/inventory/managedObjects/{device}", gateway.addr);
    assert_eq!(subscription["source"], json!({"id": device, "name": "pump", "self": link}));
    assert_eq!(subscribe(nameless["id"].as_str().unwrap()).await["source"].get("name"), None);
    let renamed = json!({"name": "pump \u{2028}2"});
    gateway.put(&format!("/inventory/managedObjects/{device}"), &renamed).await.expect(200);
    let path = format!("/notification2/subscriptions/{}", subscription["id"].as_str().unwrap());
    for restarted in [false, true] {
        if restarted {
            gateway.restart().await;
        }
        assert_eq!(gateway.get(&path).await.expect(200).json()["source"]["name"], renamed["name"]);
        let listed = gateway.get(&format!("/notification2/subscriptions?source={device}")).await.expect(200).json();
        assert_eq!(listed["subscriptions"][0]["source"]["name"], renamed["name"]);
    }
    // Null does not remove an object's name.
    gateway.put(&format!("/inventory/managedObjects/{device}"), &json!({"name": null, "a": 1})).await.expect(200);
    assert_eq!(gateway.get(&path).await.expect(200).json()["source"]["name"], renamed["name"]);
}

// If a client disconnects before the response, the in-memory state must still match the disk.
#[tokio::test]
async fn requests_complete_after_the_client_disconnects() {
    use tokio::io::AsyncWriteExt as _;
    let gateway = Gateway::start().await;
    let body = r#"{"name":"orphan"}"#;
    let post = format!(
        "POST /inventory/managedObjects HTTP/1.1\r\nHost: g\r\nContent-Length: {}\r\n\
         Authorization: Basic ZWRnZS9hZG1pbjpjb3JyZWN0IGhvcnNlIGJhdHRlcnkgc3RhcGxl\r\n\r\n{body}",
        body.len()
    );
    gateway.device("the first request, which waits for its password to be verified").await;
    for _ in 0..100 {
        let mut socket = tokio::net::TcpStream::connect(gateway.addr).await.unwrap();
        socket.write_all(post.as_bytes()).await.unwrap();
    }
    for _ in 0..20 {
        // The requests in flight are committed before these.
        gateway.device("later").await;
    }
    let page = gateway.get("/inventory/managedObjects?query=name+eq+orphan&pageSize=2000").await.expect(200).json();
    let found = page["managedObjects"].as_array().unwrap();
    assert!(!found.is_empty(), "no request arrived");
    for object in found {
        gateway.measure(object["id"].as_str().unwrap(), "t", 1).await;
    }
}
