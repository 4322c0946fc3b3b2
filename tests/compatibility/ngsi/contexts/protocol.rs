//! Behaviour that all paths share: unsupported operations, content negotiation, `OPTIONS` and the tenant header.

use super::*;

#[tokio::test]
async fn unsupported_and_unknown_paths_get_problem_details() {
    let gateway = Gateway::start().await;
    for (method, path, cause) in [
        // The IoT Agent sends the trailing slash.
        ("POST", "csourceRegistrations/", "IoT Agent"),
        ("DELETE", "csourceRegistrations/urn:a:1", "registrations"),
        ("GET", "csourceSubscriptions", "subscriptions"),
        ("GET", "temporal/entities/urn:a:1", "temporal"),
        ("POST", "temporal/entityOperations/query", "temporal"),
        ("GET", "entityMaps/urn:a:1", "entity maps"),
        ("POST", "snapshots", "snapshots"),
    ] {
        assert_problem(gateway.call(method, &format!("/ngsi-ld/v1/{path}")).await, 422, "OperationNotSupported", cause);
    }
    for path in
        ["/ngsi-ld", "/ngsi-ld/v1/", "/ngsi-ld/v2/temporal", "/ngsi-ld/v1/temporally", "/ngsi-ld/v1/entities/a/b"]
    {
        assert_problem(gateway.get(path).await, 404, "ResourceNotFound", "nothing at this path");
    }
    assert_problem(gateway.call("PUT", SUBSCRIPTIONS).await, 405, "InvalidRequest", "GET, POST");
    assert_eq!(gateway.get("/ngsi-ldx").await.expect(404).json()["error"], "general/Not Found");
}

#[tokio::test]
async fn most_specific_accept_range_wins() {
    let gateway = Gateway::start().await;
    for (accept, expected) in [
        ("application/json;q=0, */*", Some("application/ld+json")),
        ("*/*, application/json;q=0.5", Some("application/ld+json")),
        ("application/*;q=0.2, application/json;q=0.1, */*", Some("application/ld+json")),
        ("application/ld+json, application/json", Some("application/json")),
        ("text/html, */*;q=0.1", Some("application/json")),
        ("application/*;q=0, */*", None),
    ] {
        let response = gateway.get(SUBSCRIPTIONS).header("Accept", accept).await;
        match expected {
            Some(_) => assert_eq!(response.expect(200).header("content-type"), expected, "{accept}"),
            None => drop(response.expect(406)),
        }
    }
}

#[tokio::test]
async fn errors_repeat_the_tenant_header() {
    let gateway = Gateway::with_config("[ngsi]\nauth = 'none'").await;
    for (method, path, status) in [
        ("GET", SUBSCRIPTIONS, 404),
        ("POST", ENTITIES, 400),
        ("PUT", ENTITIES, 405),
        ("GET", "/ngsi-ld/v1/snapshots", 422),
    ] {
        let response = gateway.call(method, path).header("NGSILD-Tenant", "farm").await.expect(status);
        assert_eq!(response.header("ngsild-tenant"), Some("farm"), "{method} {path}");
        assert_eq!(gateway.call(method, path).await.header("ngsild-tenant"), None);
    }
}

#[tokio::test]
async fn options_lists_the_methods_of_a_path() {
    let gateway = Gateway::start().await;
    let list = gateway.call("OPTIONS", &format!("{SUBSCRIPTIONS}/")).anonymous().await.expect(200);
    assert_eq!((list.header("allow"), list.header("accept-patch")), (Some("GET, POST, OPTIONS"), None));
    let one = gateway.call("OPTIONS", SUBSCRIPTION).await.expect(200);
    assert_eq!(one.header("allow"), Some("GET, PATCH, DELETE, OPTIONS"));
    assert!(one.header("accept-patch").unwrap().contains("application/ld+json") && one.body.is_empty());
}

#[tokio::test]
async fn source_identity_is_stable_and_per_tenant() {
    let gateway = Gateway::with_config("[ngsi]\nauth = 'none'").await;
    let alias = async |tenant: &str| {
        let identity = gateway.get("/ngsi-ld/v1/info/sourceIdentity").header("NGSILD-Tenant", tenant).await;
        let identity = identity.expect(200).json();
        assert_eq!(identity["type"], "ContextSourceIdentity");
        identity["contextSourceUptime"].as_str().unwrap().parse::<jiff::Span>().unwrap();
        identity["contextSourceAlias"].as_str().unwrap().to_owned()
    };
    assert_eq!(alias("a").await, alias("a").await);
    assert_ne!(alias("a").await, alias("b").await);
}
