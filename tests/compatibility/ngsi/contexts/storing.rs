//! Storing contexts under their original URLs, and listing contexts.

use std::fs;
use std::process::Command;

use super::*;

/// Never fetched: these gateways have `ngsi.fetch_contexts = false`.
const ROOMS: &str = "https://models.invalid/rooms.jsonld";
const ENTITY: &str = "/ngsi-ld/v1/entities/urn:a:1";

fn encode_url(url: &str) -> String {
    form_urlencoded::byte_serialize(url.as_bytes()).collect()
}

fn path_of(url: &str) -> String {
    format!("{CONTEXTS}/{}", encode_url(url))
}

/// A context document that maps `term` to the type of [`ENTITY`].
fn document(term: &str) -> Value {
    json!({"@context": {term: "https://ex.org/Room"}})
}

async fn start_with_entity(config: &str) -> Gateway {
    let gateway = Gateway::with_config(config).await;
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "https://ex.org/Room"})).await.expect(201);
    gateway
}

async fn store(gateway: &Gateway, urls: &[&str], document: &Value) -> TestResponse {
    let query: Vec<_> = urls.iter().map(|url| format!("url={}", encode_url(url))).collect();
    gateway.post(&format!("{CONTEXTS}?{}", query.join("&")), document).await
}

async fn read_with_context(gateway: &Gateway, url: &str) -> TestResponse {
    gateway.get(ENTITY).header("Link", &context_link(url)).await
}

async fn type_with_context(gateway: &Gateway, url: &str) -> Value {
    read_with_context(gateway, url).await.expect(200).json()["type"].clone()
}

/// The command and the API path that a 504 response suggests.
fn suggested_fixes(refusal: TestResponse) -> [String; 2] {
    let detail = refusal.expect(504).json()["detail"].as_str().unwrap().to_owned();
    let quoted: Vec<_> = detail.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    quoted.try_into().unwrap_or_else(|_| panic!("no command and path in: {detail}"))
}

#[tokio::test]
async fn suggested_fixes_in_a_504_work_when_pasted() {
    let gateway = Gateway::with_config("[ngsi]\nauth = 'none'").await;
    fs::write(gateway.path("FILE"), document("Zimmer").to_string()).unwrap();
    let urls =
        [ROOMS, "https://models.invalid/it's?a=$(false)&b=%20;#c", "http://other.invalid/ngsi-ld/v1/jsonldContexts/1"];
    for (number, url) in urls.into_iter().enumerate() {
        for tenant in ["-Bob's shell", "api"] {
            let entity = json!({"id": format!("urn:a:{number}"), "type": "Zimmer", "@context": url}).to_string();
            let create = || {
                gateway
                    .call("POST", ENTITIES)
                    .header("NGSILD-Tenant", tenant)
                    .body("application/ld+json", entity.clone())
            };
            let [command, path] = suggested_fixes(create().await);
            if tenant == "api" {
                gateway.post(&path, &document("Zimmer")).header("NGSILD-Tenant", tenant).await.expect(201);
            } else {
                let terminal = gateway.cli_command(&[], "");
                let output = Command::new("sh")
                    .args(["-c", &format!("tidegate() {{ \"$0\" \"$@\"; }}; {command}"), crate::harness::binary()])
                    .envs(terminal.get_envs().map(|(name, value)| (name, value.unwrap())))
                    .current_dir(gateway.path("."))
                    .output()
                    .unwrap();
                assert!(output.status.success(), "{command}: {output:?}");
            }
            create().await.expect(201);
        }
        // Neither copy belongs to the default tenant.
        read_with_context(&gateway, url).await.expect(504);
    }
}

#[tokio::test]
async fn stored_context_applies_immediately_and_persists() {
    let mut gateway = start_with_entity("").await;
    let http_url = ROOMS.replace("https", "http");
    let created = store(&gateway, &[ROOMS, &http_url], &document("Zimmer")).await.expect(201);
    assert_eq!(type_with_context(&gateway, ROOMS).await, "Zimmer");
    let location = created.header("location").unwrap();
    assert_eq!(gateway.get(location).await.expect(200).json(), document("Zimmer"));
    // The id can be derived from the URL, so access needs authentication.
    gateway.get(location).anonymous().await.expect(401);
    let other_tenant = gateway.tenant("plant").await;
    gateway.get(location).user(&other_tenant, crate::harness::PASSWORD).await.expect(404);

    store(&gateway, &[ROOMS], &document("Salle")).await.expect(201);
    assert_eq!(type_with_context(&gateway, ROOMS).await, "Salle");
    gateway.restart().await;
    assert_eq!(
        [type_with_context(&gateway, ROOMS).await, type_with_context(&gateway, &http_url).await],
        ["Salle", "Zimmer"]
    );
    // ngsildclient does not encode the URL.
    gateway.delete(&format!("{CONTEXTS}/{ROOMS}")).await.expect(204);
    read_with_context(&gateway, ROOMS).await.expect(504);
}

#[tokio::test]
async fn referring_documents_can_be_stored_in_any_order() {
    let gateway = start_with_entity("").await;
    for (number, reference) in
        [json!([ROOMS, CORE_CONTEXT]), json!(ROOMS), json!({"@import": ROOMS})].iter().enumerate()
    {
        let outer = format!("https://models.invalid/{number}");
        store(&gateway, &[&outer], &json!({"@context": reference})).await.expect(201);
        assert_problem(read_with_context(&gateway, &outer).await, 504, "LdContextNotAvailable", ROOMS);
        store(&gateway, &[ROOMS], &document("Zimmer")).await.expect(201);
        assert_eq!(type_with_context(&gateway, &outer).await, "Zimmer");
        gateway.delete(&path_of(ROOMS)).await.expect(204);
    }
}

#[tokio::test]
async fn invalid_url_or_document_stores_nothing() {
    let gateway = Gateway::start().await;
    let long = |bytes: usize| format!("urn:{}", "a".repeat(bytes - 4));
    let many: Vec<_> = (0..17).map(|number| format!("urn:context:{number}")).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    for (urls, cause) in [
        (&[ROOMS, "rooms.jsonld"][..], "absolute URL"),
        (&[""], "absolute URL"),
        (&[&long(2_049)], "2048 bytes"),
        (&[CORE_CONTEXT], "built in"),
        (&many, "16 URLs"),
    ] {
        assert_problem(store(&gateway, urls, &document("A")).await, 400, "BadRequestData", cause);
    }
    assert_problem(
        store(&gateway, &[ROOMS], &json!({"@context": {"a": 1}})).await,
        400,
        "BadRequestData",
        "the term 'a'",
    );
    assert_problem(store(&gateway, &[ROOMS], &json!({"a": "urn:a"})).await, 400, "InvalidRequest", "@context");
    assert_problem(
        gateway.post(&format!("{CONTEXTS}?uri=urn:a"), &document("A")).await,
        400,
        "InvalidRequest",
        "'uri'",
    );
    assert_eq!(gateway.get(CONTEXTS).await.expect(200).json(), json!([LISTED_CORE]));
    store(&gateway, &many[..16], &document("A")).await.expect(201);
    store(&gateway, &[&long(2_048)], &document("A")).await.expect(201);
}

#[tokio::test]
async fn each_url_counts_toward_the_limit_but_replacing_does_not() {
    let gateway = Gateway::start().await;
    let urls: Vec<_> = (0..1_001).map(|number| format!("urn:context:{number}")).collect();
    let urls: Vec<_> = urls.iter().map(String::as_str).collect();
    for chunk in urls[..999].chunks(16) {
        store(&gateway, chunk, &document("A")).await.expect(201);
    }
    assert_problem(store(&gateway, &urls[999..], &document("A")).await, 403, "TooManyResults", "1000 contexts");
    store(&gateway, &urls[1_000..], &document("A")).await.expect(201);
    store(&gateway, &urls[..2], &document("B")).await.expect(201);
}

#[tokio::test]
async fn preloaded_and_core_contexts_are_listed_and_served() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("index.json"), json!({ROOMS: "rooms.jsonld"}).to_string()).unwrap();
    fs::write(directory.path().join("rooms.jsonld"), document("Zimmer").to_string()).unwrap();
    let gateway = start_with_entity(&format!("[ngsi]\ncontexts = '{}'", directory.path().display())).await;
    assert_eq!(gateway.get(&format!("{CONTEXTS}?kind=Cached")).await.expect(200).json(), json!([ROOMS, LISTED_CORE]));
    for listed in gateway.get(&format!("{CONTEXTS}?details=true")).await.json().as_array().unwrap() {
        gateway.get(&format!("{CONTEXTS}/{}", listed["localId"].as_str().unwrap())).await.expect(200);
    }
    assert_eq!(gateway.get(&path_of(ROOMS)).await.expect(200).json(), document("Zimmer"));
    let core = gateway.get(&path_of(&CORE_CONTEXT.replace("1.8", "1.6"))).await.expect(200).json();
    assert_eq!(core["@context"]["value"], "https://uri.etsi.org/ngsi-ld/hasValue");
    assert_problem(gateway.delete(&path_of(ROOMS)).await, 400, "BadRequestData", "ngsi.contexts");
    assert_problem(gateway.delete(&path_of(CORE_CONTEXT)).await, 400, "BadRequestData", "built in");

    store(&gateway, &[ROOMS], &document("Salle")).await.expect(201);
    assert_eq!(type_with_context(&gateway, ROOMS).await, "Salle");
    assert_eq!(gateway.get(CONTEXTS).await.json(), json!([ROOMS, LISTED_CORE]));
    gateway.delete(&path_of(ROOMS)).await.expect(204);
    assert_eq!(type_with_context(&gateway, ROOMS).await, "Zimmer");
}

#[tokio::test]
async fn details_count_every_request_that_uses_a_context() {
    let gateway = start_with_entity(&format!("{PUSH_CONFIG}[ngsi]\nfetch_contexts = true")).await;
    let server = MockEndpoint::start().await;
    server.set_default(MockReply::Json(document("Zimmer")));
    let url = server.url("/c.jsonld");
    for hits in 1..=3 {
        type_with_context(&gateway, &url).await;
        let details = gateway.get(&format!("{}?details=true", path_of(&url))).await.expect(200).json();
        assert_eq!(details["numberOfHits"], hits, "{details}");
        assert!(details["createdAt"].is_string() && details["lastUsage"].is_string(), "{details}");
        assert_eq!(details["timestamp"], details["createdAt"]);
    }
}

#[tokio::test]
async fn invalid_fetched_context_gets_400_and_is_not_cached() {
    let gateway = start_with_entity(&format!("{PUSH_CONFIG}[ngsi]\nfetch_contexts = true")).await;
    let server = MockEndpoint::start().await;
    let url = server.url("/c.jsonld");
    for (reply, cause) in [
        (MockReply::Json(json!({})), "has no @context"),
        (MockReply::Status(200), "is not JSON"),
        (MockReply::Json(json!({"@context": {"a": 1}})), "the term 'a'"),
    ] {
        server.set_default(reply);
        assert_problem(read_with_context(&gateway, &url).await, 400, "BadRequestData", cause);
    }
    server.set_default(MockReply::Json(document("Zimmer")));
    assert_eq!(type_with_context(&gateway, &url).await, "Zimmer");
}

#[tokio::test]
async fn context_command_adds_lists_shows_and_removes() {
    let gateway = start_with_entity("").await;
    let run = |arguments: &[&str], input: &str| {
        let (succeeded, printed, errors) = gateway.run(&[&["context"], arguments].concat(), input);
        assert!(succeeded, "{arguments:?}: {errors}");
        printed
    };
    fs::write(gateway.path("rooms.jsonld"), format!("\u{feff}{}", document("Zimmer"))).unwrap();
    run(&["create", "rooms.jsonld", ROOMS, "urn:rooms:2"], "");
    let shown = run(&["show", ROOMS], "");
    assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), document("Zimmer"));
    run(&["create", "-", "urn:rooms:3"], &shown);
    for url in [ROOMS, "urn:rooms:2", "urn:rooms:3"] {
        assert_eq!(type_with_context(&gateway, url).await, "Zimmer");
    }
    run(&["delete", "urn:rooms:2", "urn:rooms:3"], "");
    let list = run(&["list"], "");
    let rows: Vec<Vec<_>> = list.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows, [[ROOMS, "Cached", "stored", "1"], [LISTED_CORE, "Cached", "built-in", "-"]]);
    assert_eq!(serde_json::from_str::<Value>(&run(&["list", "--json"], "")).unwrap()[0]["URL"], ROOMS);

    for (arguments, input, cause, detail) in [
        (&["context", "create", "missing.jsonld", ROOMS][..], "", "cannot read missing.jsonld", "No such file"),
        (&["context", "create", "-", ROOMS], "{}", "@context: is missing", "400 Bad Request"),
        (&["context", "show", "urn:rooms:2"], "", "there is no context", "404 Not Found"),
    ] {
        let (succeeded, _, errors) = gateway.run(arguments, input);
        assert!(!succeeded && errors.contains(cause) && errors.contains(detail), "{errors}");
    }
}
