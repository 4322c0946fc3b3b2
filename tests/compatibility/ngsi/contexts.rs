//! JSON-LD contexts: built in, inline in a subscription, or fetched.

mod protocol;
mod storing;

use super::*;
use crate::harness::TestCa;

const LISTED_CORE: &str = "https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context.jsonld";

#[tokio::test]
async fn every_version_of_the_core_context_is_built_in() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    for (value, version) in (0..).zip(["", "-v1.3", "-v1.4", "-v1.5", "-v1.6", "-v1.7", "-v1.8", "-v1.9"]) {
        let url = CORE_CONTEXT.replace("-v1.8", version);
        subscribe_with_context(&gateway, &endpoint.url("/"), &json!([url])).await.expect(201);
        upsert(&gateway, [1], value).await;
        assert_eq!(endpoint.next().await.header("link"), context_link(&url));
        wait_for_queued(&gateway, 0).await;
        assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (1, 0));
        gateway.delete(SUBSCRIPTION).await.expect(204);
    }
    assert_problem(
        gateway.post(ENTITIES, &room()).header("Link", &format!("<{CORE_CONTEXT}>")).await,
        400,
        "BadRequestData",
        "needs rel",
    );
}

#[tokio::test]
async fn inline_context_is_hosted_and_query_is_translated() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let inline_context =
        json!({"warm": "https://uri.etsi.org/ngsi-ld/default-context/temperature", "temperature": "https://ex.org/t"});
    subscribe_with_context(&gateway, "nothing", &inline_context).await.expect(400);
    assert_eq!(gateway.get(CONTEXTS).await.expect(200).json(), json!([LISTED_CORE]));
    subscribe_with_context(&gateway, &endpoint.url("/"), &inline_context).await.expect(201);
    let hosted = gateway.get(&format!("{CONTEXTS}?kind=ImplicitlyCreated")).await.expect(200).json();
    let url = hosted[0].as_str().unwrap();
    assert_eq!(
        gateway.get(&url[url.find(CONTEXTS).unwrap()..]).await.expect(200).json(),
        json!({"@context": inline_context})
    );

    let query = "temperature>5|temperature.unitCode==\"temperature\"";
    update_subscription(&gateway, &json!({"q": query})).await;
    assert_eq!(gateway.get(SUBSCRIPTION).await.json()["q"], query);
    assert_eq!(
        gateway.get(SUBSCRIPTION).header("Link", &context_link(url)).await.json()["q"],
        "warm>5|warm.unitCode==\"temperature\""
    );
    let foreign = json!({"q": "wet.unitCode", "@context": {"wet": "https://ex.org/wet"}});
    let refused = gateway.call("PATCH", SUBSCRIPTION).body("application/ld+json", foreign.to_string()).await;
    assert_problem(refused, 400, "BadRequestData", "has no terms");
    upsert(&gateway, [1], 5).await;
    upsert(&gateway, [1], 6).await;
    let pushed = endpoint.next().await;
    assert_eq!((pushed.header("link"), &pushed.json()["data"][0]["warm"]["value"]), (&*context_link(url), &json!(6)));
}

#[tokio::test]
async fn context_is_fetched_once_when_enabled() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let server = MockEndpoint::start().await;
    let url = server.url("/c.jsonld");
    let serve = |term: &str| server.set_default(MockReply::Json(json!({"@context": {term: "https://ex.org/Room"}})));
    let read = async |gateway: &Gateway, url: &str| {
        gateway.get(&format!("{ENTITIES}/urn:a:1")).header("Link", &context_link(url)).await
    };
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "https://ex.org/Room"})).await.expect(201);
    assert_problem(read(&gateway, &url).await, 504, "LdContextNotAvailable", "ngsi.fetch_contexts");
    assert_eq!(server.connections(), 0);
    gateway.set_env("TIDEGATE_NGSI__FETCH_CONTEXTS", "true");
    gateway.restart().await;

    let untrusted = MockEndpoint::start_tls(TestCa::new().acceptor()).await;
    assert_problem(read(&gateway, &untrusted.url("/")).await, 504, "LdContextNotAvailable", "certificate");
    for (reply, cause) in [
        (MockReply::Status(404), "answered 404"),
        (MockReply::Endless, "length limit"),
        (MockReply::Redirect(url.clone()), "more than 3 redirects"),
    ] {
        server.set_default(reply);
        assert_problem(read(&gateway, &url).await, 504, "LdContextNotAvailable", cause);
    }
    for term in ["Zimmer", "Salle"] {
        serve(term);
        assert_eq!(read(&gateway, &url).await.expect(200).json()["type"], "Zimmer");
        gateway.restart().await;
    }
    let cached = gateway.get(&format!("{CONTEXTS}?kind=Cached&details=true")).await.expect(200).json();
    gateway.delete(&format!("{CONTEXTS}/{}?reload=true", cached[0]["localId"].as_str().unwrap())).await.expect(204);
    assert_eq!(read(&gateway, &url).await.expect(200).json()["type"], "Salle");
}
