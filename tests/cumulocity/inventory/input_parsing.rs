//! Long numbers in queries, and common JSON mistakes of people and small devices.

use crate::harness::Gateway;

const OBJECTS: &str = "/inventory/managedObjects";

#[tokio::test]
async fn queries_compare_numbers_at_full_precision() {
    let gateway = Gateway::shared().await;
    for (name, iccid) in [
        ("c", "8949020000012345686.0"),
        ("b", "8949020000012345678.5"),
        ("a", "8.949020000012345678e18"),
        ("e", "1000000000000000000000000000000000000000002"),
        ("d", "1000000000000000000000000000000000000000001"),
    ] {
        let object = format!(r#"{{"name":"{name}","iccid":{iccid}}}"#);
        gateway.call("POST", OBJECTS).body("application/json", object).await.expect(201);
    }
    for (query, expected) in [
        ("$filter=iccid eq 8949020000012345678", "a"),
        ("$filter=iccid eq 8949020000012345686", "c"),
        ("$filter=iccid le 8949020000012345678.5", "ba"),
        ("$filter=iccid gt 1000000000000000000000000000000000000000001", "e"),
        ("$filter=has(iccid) $orderby=iccid", "abcde"),
    ] {
        let found = gateway.get(&format!("{OBJECTS}?query={}", query.replace(' ', "%20"))).await.expect(200).json();
        let names = found["managedObjects"].as_array().unwrap().iter().map(|object| object["name"].as_str().unwrap());
        assert_eq!(names.collect::<String>(), expected, "{query}");
    }
}

#[tokio::test]
async fn a_json_syntax_error_names_its_line_and_cause() {
    let gateway = Gateway::shared().await;
    let response = gateway.call("POST", OBJECTS).body("application/json", "{\"a\": 1,\n}").await;
    let error = response.expect_error(400, "a comma before a closing bracket");
    assert!(error.contains("line 2"), "{error}");
}

#[tokio::test]
async fn go_c8y_cli_can_page_by_id() {
    let gateway = Gateway::shared().await;
    let (first, second) = (gateway.device("pump 1").await, gateway.device("pump 2").await);
    let query = format!("$filter=(_id%20gt%20'{first}')%20$orderby=_id%20asc");
    let found = gateway.get(&format!("{OBJECTS}?query={query}")).await.expect(200).json();
    let ids: Vec<_> = found["managedObjects"].as_array().unwrap().iter().map(|object| &object["id"]).collect();
    assert_eq!(ids, [&second]);
}
