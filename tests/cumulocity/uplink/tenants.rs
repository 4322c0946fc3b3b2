//! Tenants that differ from the gateway's own API, or that refuse some requests.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use super::*;
use crate::harness::HttpClient;

/// Gets the method and path of a request, and may change its body. Returns a status to answer instead of the tenant.
type Interceptor = Arc<dyn Fn(&str, &mut String) -> Option<u16> + Send + Sync>;

async fn relay(request: Request<Incoming>, cloud: SocketAddr, intercept: Interceptor) -> Response<Full<Bytes>> {
    let (parts, body) = request.into_parts();
    let mut body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
    if let Some(status) = intercept(&format!("{} {}", parts.method, parts.uri.path()), &mut body) {
        return Response::builder().status(status).body(Full::default()).unwrap();
    }
    let header = |name| Some((name, parts.headers.get(name)?.to_str().unwrap()));
    let headers: Vec<_> = ["authorization", "content-type", "accept"].into_iter().filter_map(header).collect();
    let url = format!("http://{cloud}{}", parts.uri);
    let response = HttpClient::unpooled().send(parts.method.clone(), &url, &headers, body.into()).await.unwrap();
    Response::builder().status(response.status).body(response.body.into()).unwrap()
}

/// Starts a site whose uplink has the id `box2`, and reaches the tenant through `intercept`.
async fn start_site(
    apis: &[&str],
    intercept: impl Fn(&str, &mut String) -> Option<u16> + Send + Sync + 'static,
) -> Site {
    let site = Site::start(&["pump", "valve"], apis, PASSWORD).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut push = target(&site.cloud, "box2", PASSWORD);
    push["uri"] = format!("http://{}", listener.local_addr().unwrap()).into();
    let cloud = site.cloud.addr;
    let intercept: Interceptor = Arc::new(intercept);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let intercept = intercept.clone();
            let service = service_fn(move |request| {
                let response = relay(request, cloud, intercept.clone());
                async move { Ok::<_, !>(response.await) }
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
        }
    });
    site.gateway.put(&site.output, &json!({"push": push})).await.expect(200);
    site
}

#[tokio::test]
async fn tenant_that_ignores_external_ids_at_creation_gets_each_object_once() {
    let (created, bindings) = (Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
    let counter = created.clone();
    let mut site = start_site(&["measurements"], move |request, body| {
        if request == "POST /inventory/managedObjects" {
            counter.fetch_add(1, Ordering::SeqCst);
            *body = body.replace("externalIds", "ignored");
        }
        // Each binding fails at first.
        let is_binding = request.starts_with("POST /identity/");
        (is_binding && bindings.fetch_add(1, Ordering::SeqCst).is_multiple_of(2)).then_some(503)
    })
    .await;
    for value in [1, 2] {
        site.gateway.measure(&site.devices[0], "t", value).await;
        site.drain().await;
        assert_eq!(site.test_output().await["delivered"], true);
        site.gateway.restart().await;
    }
    assert_eq!(created.load(Ordering::SeqCst), 2, "the agent and the pump");
    assert_eq!(site.values(&site.cloud_id("box2:device:pump").await).await, [1, 2]);
}

#[tokio::test]
async fn lookup_that_lags_behind_the_creation_makes_no_dead_letter() {
    let lookups = AtomicUsize::new(0);
    let site = start_site(&["measurements"], move |request, body| {
        if request.starts_with("POST /identity/") && body.contains("pump") {
            return Some(409);
        }
        // One lookup precedes the creation, and one follows it.
        let is_lookup = request.starts_with("GET /identity/") && request.ends_with("pump");
        (is_lookup && lookups.fetch_add(1, Ordering::SeqCst) < 2).then_some(404)
    })
    .await;
    site.gateway.measure(&site.devices[0], "t", 1).await;
    site.drain().await;
    assert_eq!(site.values(&site.cloud_id("box2:device:pump").await).await, [1]);
}

#[tokio::test]
async fn refused_login_is_not_repeated_until_the_output_is_tested() {
    let (is_refused, logins) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicUsize::new(0)));
    let (refuses, counter) = (is_refused.clone(), logins.clone());
    let site = start_site(&["measurements"], move |_, _| {
        counter.fetch_add(1, Ordering::SeqCst);
        refuses.load(Ordering::SeqCst).then_some(401)
    })
    .await;
    site.gateway.measure(&site.devices[0], "t", 1).await;
    let output = eventually("several attempts have failed", async || {
        Some(site.gateway.get(&site.output).await.expect(200).json()).filter(|output| output["attempts"] == 4)
    })
    .await;
    assert_eq!(logins.load(Ordering::SeqCst), 1);
    assert!(text(&output["lastError"]).contains("edited or tested"), "{output}");
    is_refused.store(false, Ordering::SeqCst);
    assert_eq!(site.test_output().await["delivered"], true);
    site.drain().await;
}

#[tokio::test]
async fn refusal_to_link_one_device_blocks_no_data() {
    let first_link = Mutex::new(None);
    let site = start_site(&["measurements"], move |request, body| {
        let is_link = request.ends_with("/childDevices");
        (is_link && first_link.lock().unwrap().get_or_insert_with(|| body.clone()) == body).then_some(403)
    })
    .await;
    for (value, device) in (1..).zip(&site.devices) {
        site.gateway.measure(device, "t", value).await;
    }
    site.drain().await;
    let (pump, valve) = (site.cloud_id("box2:device:pump").await, site.cloud_id("box2:device:valve").await);
    assert_eq!([site.values(&pump).await, site.values(&valve).await], [[1], [2]]);
    assert_eq!(site.children("box2").await, [valve]);
    let error = text(&site.gateway.get(&site.output).await.expect(200).json()["operationsError"]);
    assert!(error.contains("box2:device:pump") && error.contains("403"), "{error}");
}

#[tokio::test]
async fn retried_dead_letter_does_not_replace_newer_state() {
    let is_refused = Arc::new(AtomicBool::new(true));
    let refuses = is_refused.clone();
    let site = start_site(&["events", "managedobjects"], move |_, body| {
        (body.contains("outdated") && refuses.load(Ordering::SeqCst)).then_some(422)
    })
    .await;
    let (Site { gateway, cloud, .. }, pump) = (&site, &site.devices[0]);
    let door = create(gateway, EVENTS, &event(pump, "door", "current")).await;
    site.drain().await;
    // The second update restores what the tenant already has.
    for (text, name) in [("outdated", "outdated"), ("current", "pump")] {
        update(gateway, EVENTS, &door, json!({"text": text})).await;
        update(gateway, OBJECTS, pump, json!({"name": name})).await;
    }
    site.drain().await;
    is_refused.store(false, Ordering::SeqCst);
    let page = gateway.get(&format!("{}/dead-letters", site.output)).await.expect(200).json();
    let letters = page["deadLetters"].as_array().unwrap();
    assert_eq!(letters.len(), 2);
    for letter in letters {
        let retry = format!("{}/dead-letters/{}/retry", site.output, text(&letter["messageId"]));
        assert_eq!(gateway.call("POST", &retry).await.expect(200).json()["delivered"], true);
    }
    let cloud_pump = site.cloud_id("box2:device:pump").await;
    assert_eq!(read(cloud, OBJECTS, &cloud_pump).await["name"], "pump");
    assert_eq!(pick(&list(cloud, &format!("{EVENTS}?source={cloud_pump}")).await, &["text"]), json!([["current"]]));
}
