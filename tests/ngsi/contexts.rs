//! JSON-LD contexts: built in, inline in a subscription, or fetched.

mod protocol;
mod storing;

use super::*;
use crate::harness::Authority;

const LISTED_CORE: &str = "https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context.jsonld";

#[tokio::test]
async fn every_version_of_the_core_context_is_built_in() {
    let gateway = Gateway::with(PUSHES).await;
    let mut endpoint = Endpoint::start().await;
    for (value, version) in (0..).zip(["", "-v1.3", "-v1.4", "-v1.5", "-v1.6", "-v1.7", "-v1.8", "-v1.9"]) {
        let url = CORE.replace("-v1.8", version);
        subscribe_in(&gateway, &endpoint.url("/"), &json!([url])).await.expect(201);
        upsert(&gateway, [1], value).await;
        assert_eq!(endpoint.next().await.header("link"), link(&url));
        queued(&gateway, 0).await;
        assert_eq!(counts(&gateway, SUBSCRIPTION).await, (1, 0));
        gateway.delete(SUBSCRIPTION).await.expect(204);
    }
    problem(
        gateway.post(ENTITIES, &room()).header("Link", &format!("<{CORE}>")).await,
        400,
        "BadRequestData",
        "needs rel",
    );
}

#[tokio::test]
async fn the_context_within_a_subscription_is_hosted_and_others_may_change_its_query() {
    let gateway = Gateway::with(PUSHES).await;
    let mut endpoint = Endpoint::start().await;
    let own =
        json!({"warm": "https://uri.etsi.org/ngsi-ld/default-context/temperature", "temperature": "https://ex.org/t"});
    subscribe_in(&gateway, "nothing", &own).await.expect(400);
    assert_eq!(gateway.get(CONTEXTS).await.expect(200).json(), json!([LISTED_CORE]));
    subscribe_in(&gateway, &endpoint.url("/"), &own).await.expect(201);
    let hosted = gateway.get(&format!("{CONTEXTS}?kind=ImplicitlyCreated")).await.expect(200).json();
    let url = hosted[0].as_str().unwrap();
    assert_eq!(gateway.get(&url[url.find(CONTEXTS).unwrap()..]).await.expect(200).json(), json!({"@context": own}));

    let query = "temperature>5|temperature.unitCode==\"temperature\"";
    amend(&gateway, &json!({"q": query})).await;
    assert_eq!(gateway.get(SUBSCRIPTION).await.json()["q"], query);
    assert_eq!(
        gateway.get(SUBSCRIPTION).header("Link", &link(url)).await.json()["q"],
        "warm>5|warm.unitCode==\"temperature\""
    );
    let foreign = json!({"q": "wet.unitCode", "@context": {"wet": "https://ex.org/wet"}});
    let refused = gateway.call("PATCH", SUBSCRIPTION).body("application/ld+json", foreign.to_string()).await;
    problem(refused, 400, "BadRequestData", "has no terms");
    upsert(&gateway, [1], 5).await;
    upsert(&gateway, [1], 6).await;
    let pushed = endpoint.next().await;
    assert_eq!((pushed.header("link"), &pushed.json()["data"][0]["warm"]["value"]), (&*link(url), &json!(6)));
}

#[tokio::test]
async fn a_context_is_fetched_once_if_that_is_switched_on() {
    let mut gateway = Gateway::with(PUSHES).await;
    let server = Endpoint::start().await;
    let url = server.url("/c.jsonld");
    let serve = |term: &str| server.otherwise(Reply::Json(json!({"@context": {term: "https://ex.org/Room"}})));
    let read = async |gateway: &Gateway, url: &str| {
        gateway.get(&format!("{ENTITIES}/urn:a:1")).header("Link", &link(url)).await
    };
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "https://ex.org/Room"})).await.expect(201);
    problem(read(&gateway, &url).await, 504, "LdContextNotAvailable", "ngsi.fetch_contexts");
    assert_eq!(server.connections(), 0);
    gateway.set_env("TIDEGATE_NGSI__FETCH_CONTEXTS", "true");
    gateway.restart().await;

    let untrusted = Endpoint::secure(Authority::new().acceptor()).await;
    problem(read(&gateway, &untrusted.url("/")).await, 504, "LdContextNotAvailable", "certificate");
    for (reply, cause) in [
        (Reply::Status(404), "answered 404"),
        (Reply::Endless, "length limit"),
        (Reply::Redirect(url.clone()), "more than 3 redirects"),
    ] {
        server.otherwise(reply);
        problem(read(&gateway, &url).await, 504, "LdContextNotAvailable", cause);
    }
    for term in ["Zimmer", "Salle"] {
        serve(term);
        assert_eq!(read(&gateway, &url).await.expect(200).json()["type"], "Zimmer");
        gateway.restart().await;
    }
    let kept = gateway.get(&format!("{CONTEXTS}?kind=Cached&details=true")).await.expect(200).json();
    gateway.delete(&format!("{CONTEXTS}/{}?reload=true", kept[0]["localId"].as_str().unwrap())).await.expect(204);
    assert_eq!(read(&gateway, &url).await.expect(200).json()["type"], "Salle");
}
