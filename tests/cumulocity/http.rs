//! HTTP behaviour that all APIs share: request quirks, media types, paging and errors.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{
    ADMIN_AUTH_HEADER, Gateway, alarm, event, measurement, measurement_subscription, operation, with_timeout,
};

const OBJECTS: &str = "/inventory/managedObjects";
const EVENTS: &str = "/event/events";
const MEASUREMENTS: &str = "/measurement/measurements";

// Variations that some clients, proxies and editors introduce into valid requests.
#[tokio::test]
async fn client_quirks_are_accepted() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;

    // An invisible byte order mark before the body.
    let with_bom = |body: &Value| [b"\xef\xbb\xbf", body.to_string().as_bytes()].concat();
    let json_type = "application/json";
    let measured = gateway.call("POST", MEASUREMENTS).body(json_type, with_bom(&measurement(&device, "t", 1)));
    let measured = measured.header("accept", json_type).await.expect(201);
    assert!(measured.body.starts_with(b"{"), "{}", measured.text());
    assert_eq!(consumer.receive().await.json()["source"]["id"], device.as_str());
    let subscription = with_bom(&json!({"context": "tenant", "subscription": "Marked"}));
    gateway.call("POST", "/notification2/subscriptions").body(json_type, subscription).await.expect(201);

    // A POST with a method override.
    let path = format!("{OBJECTS}/{device}");
    gateway.post(&path, &json!({"name": "valve"})).header("X-HTTP-METHOD", "PUT").await.expect(200);
    assert_eq!(gateway.get(&path).await.expect(200).json()["name"], "valve");
    let created = gateway.post(EVENTS, &event(&device, "t", "x")).await.expect(201).json();
    let event_path = format!("{EVENTS}/{}", created["id"].as_str().unwrap());
    gateway.call("POST", &event_path).header("X-HTTP-METHOD", "delete").await.expect(204);
    gateway.get(&event_path).await.expect_error(404, "Finding event");

    // Empty and `.` path segments.
    for path in [format!("/inventory//managedObjects/{device}/"), format!("/./inventory/managedObjects/./{device}")] {
        assert_eq!(gateway.get(&path).await.expect(200).json()["id"], device.as_str(), "{path}");
    }
    for method in ["GET", "POST", "DELETE"] {
        let absent = gateway.call(method, "/service/reports/health").await;
        assert_eq!(absent.json()["error"], "microservice/Not Found");
        absent.expect_error(404, "nothing at this path");
    }
}

#[tokio::test]
async fn responses_use_cumulocity_media_types() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let child = gateway.device("valve").await;
    let object = format!("{OBJECTS}/{device}");
    let vendor_type = |name: &str| format!("application/vnd.com.nsn.cumulocity.{name}+json;charset=UTF-8;ver=0.9");
    let range = "dateFrom=2026-01-01&dateTo=2027-01-01";
    let external = json!({"type": "t", "externalId": "x"});
    let link = json!({"managedObject": {"id": child}});
    let upsert = json!({"source": {"id": device}, "type": "t"});
    let subscription = measurement_subscription("Sub1", &device);
    for (path, body, name) in [
        (object.clone(), None, "managedobject"),
        (OBJECTS.to_owned(), None, "managedobjectcollection"),
        (format!("{object}/user"), None, "managedobjectuser"),
        (format!("{object}/childAssets"), Some(&link), "managedobjectreference"),
        (format!("{object}/childAssets"), None, "managedobjectreferencecollection"),
        (format!("{object}/childAssets/{child}"), None, "managedobjectreference"),
        (format!("/identity/globalIds/{device}/externalIds"), Some(&external), "externalid"),
        (format!("/identity/globalIds/{device}/externalIds"), None, "externalidcollection"),
        (MEASUREMENTS.to_owned(), Some(&measurement(&device, "t", 1)), "measurement"),
        (MEASUREMENTS.to_owned(), None, "measurementcollection"),
        (EVENTS.to_owned(), Some(&event(&device, "t", "x")), "event"),
        (EVENTS.to_owned(), None, "eventcollection"),
        ("/alarm/alarms".to_owned(), Some(&alarm(&device, "t", "MAJOR")), "alarm"),
        ("/alarm/alarms".to_owned(), None, "alarmcollection"),
        ("/alarm/alarms/upsert".to_owned(), Some(&upsert), "alarmupsertresponse"),
        ("/devicecontrol/operations".to_owned(), Some(&operation(&device)), "operation"),
        ("/devicecontrol/operations".to_owned(), None, "operationcollection"),
        ("/notification2/subscriptions".to_owned(), Some(&subscription), "subscription"),
        ("/notification2/subscriptions".to_owned(), None, "subscriptioncollection"),
        ("/user/currentUser".to_owned(), None, "currentuser"),
        ("/tenant/currentTenant".to_owned(), None, "currenttenant"),
        (format!("{MEASUREMENTS}/series?source={device}&{range}"), None, "application/json"),
        (format!("{object}/supportedSeries"), None, "application/json"),
        (format!("{object}/supportedMeasurements"), None, "application/json"),
        ("/alarm/alarms/count".to_owned(), None, "text/plain"),
        (format!("{OBJECTS}/count"), None, "text/plain"),
    ] {
        let call = body.map_or_else(|| gateway.call("GET", &path), |body| gateway.call("POST", &path).json(body));
        let expected = if name.contains('/') { name.to_owned() } else { vendor_type(name) };
        let response = call.header("Accept", &vendor_type("any")).await;
        assert!(response.status < 300, "{path}: {}", response.text());
        assert_eq!(response.header("content-type"), Some(&*expected), "{path}");
    }
    // Other collections have no `count` resource.
    for (path, reason) in [(EVENTS, "Finding event"), ("/devicecontrol/operations", "Finding operation")] {
        gateway.get(&format!("{path}/count")).await.expect_error(404, reason);
    }
}

#[tokio::test]
async fn all_lists_page_the_same_way() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    for number in 0..3 {
        gateway.post(EVENTS, &event(&device, "t", &number.to_string())).await.expect(201);
        gateway.measure(&device, "t", number).await;
    }
    for (path, field) in [(EVENTS, "events"), (MEASUREMENTS, "measurements")] {
        let page = async |query: &str| gateway.get(&format!("{path}?source={device}&{query}")).await.expect(200).json();
        let count = |page: &Value| page[field].as_array().unwrap().len();
        for (query, size, current, elements) in [
            ("", 5, 1, 3),
            ("pageSize=0", 1, 1, 1),
            ("pageSize=5000", 2000, 1, 3),
            ("pageSize=2&currentPage=2", 2, 2, 1),
            ("pageSize=2&currentPage=0", 2, 1, 2),
            ("pageSize=2&currentPage=-3", 2, 1, 2),
            ("pageSize=2&currentPage=9", 2, 9, 0),
        ] {
            let page = page(query).await;
            assert_eq!(page["statistics"], json!({"pageSize": size, "currentPage": current}), "{query}");
            assert_eq!(count(&page), elements, "{query}");
        }
        // Any value except "false" means true.
        for value in ["true", "1", ""] {
            let counted = page(&format!("pageSize=2&withTotalPages={value}&withTotalElements=False")).await;
            assert_eq!(counted["statistics"], json!({"totalPages": 2, "pageSize": 2, "currentPage": 1}));
        }
        let nothing = gateway.get(&format!("{path}?source=99&withTotalPages=true")).await.expect(200).json();
        assert_eq!(nothing["statistics"]["totalPages"], 0);
        for query in ["pageSize=x", "pageSize=", "currentPage=1.5", "pageSize=99999999999"] {
            let refused = gateway.get(&format!("{path}?{query}")).await;
            assert_eq!(refused.json()["error"], "REST API/Unprocessable Entity");
            refused.expect_error(422, "must be a whole number");
        }
        // The first occurrence of a repeated parameter wins, but links keep all of them.
        let repeated = page("pageSize=2&pageSize=1&currentPage=2&currentPage=x").await;
        assert_eq!(repeated["statistics"], json!({"pageSize": 2, "currentPage": 2}));
        // Links repeat the query, encoded in a form that every client accepts.
        let second = page("pageSize=1&currentPage=2&unknown=a%20b%2B*'").await;
        for (link, number) in [("self", 2), ("next", 3), ("prev", 1)] {
            let url = second[link].as_str().unwrap();
            assert!(
                url.contains("unknown=a%20b%2B%2A%27&") && url.ends_with(&format!("currentPage={number}")),
                "{url}"
            );
        }
        let next = second["next"].as_str().unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
        let third = gateway.get(next).await.expect(200);
        assert_eq!(count(&third.json()), 1);
        let text =
            gateway.get(&format!("{path}?pageSize=1&currentPage=2&withTotalPages=1&withTotalElements=1")).await.text();
        let fields = ["prev", "next", field, "statistics", "totalPages", "pageSize", "currentPage", "totalElements"];
        let positions =
            fields.map(|name| text.rfind(&format!("\"{name}\":")).unwrap_or_else(|| panic!("no {name} in {text}")));
        assert!(text.starts_with("{\"self\":") && positions.is_sorted(), "{text}");
    }
    for path in [
        OBJECTS,
        &format!("{OBJECTS}/{device}/childAssets"),
        "/inventory/binaries",
        "/alarm/alarms",
        "/devicecontrol/operations",
        "/devicecontrol/newDeviceRequests",
        "/notification2/subscriptions",
        "/user/edge/users",
    ] {
        let refused = gateway.get(&format!("{path}?pageSize=x")).await;
        assert_eq!(refused.json()["error"], "REST API/Unprocessable Entity", "{path}");
        refused.expect_error(422, "must be a whole number");
        let page = gateway.get(&format!("{path}?pageSize=0&currentPage=-1")).await.expect(200).json();
        assert_eq!((&page["statistics"]["pageSize"], &page["statistics"]["currentPage"]), (&json!(1), &json!(1)));
    }
}

#[tokio::test]
async fn malformed_bodies_and_dates_get_specific_errors() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    for path in [OBJECTS, EVENTS, MEASUREMENTS, "/alarm/alarms", "/devicecontrol/operations"] {
        for (body, reason) in [
            ("", "must be a JSON object"),
            ("x", "must be a JSON object"),
            ("[]", "must be a JSON object"),
            ("1", "must be a JSON object"),
            ("{\"a\":", "EOF while parsing"),
            ("{\"a\":1}}", "trailing characters"),
        ] {
            let refused = gateway.call("POST", path).body("application/json", body.as_bytes().to_vec()).await;
            assert_eq!(refused.json()["error"], "Failed to parse JSON string", "{path} {body}");
            refused.expect_error(400, reason);
        }
    }
    for (field, value) in [("time", json!("yesterday")), ("time", json!({})), ("type", json!(["t"]))] {
        let mut invalid = event(&device, "t", "x");
        invalid[field] = value;
        gateway.post(EVENTS, &invalid).await.expect_error(400, field);
    }
    for date in ["2026-01", "yesterday", "1730000000000", "2026-01-01T10:00:00", ""] {
        let refused = gateway.get(&format!("{EVENTS}?dateFrom={date}")).await;
        assert_eq!(refused.json()["error"], format!("{date} is not a valid date./Invalid Data"));
        refused.expect_error(422, "dateFrom: ");
    }
    // Single-digit date fields are accepted, and an unsupported parameter is ignored.
    gateway.get(&format!("{EVENTS}?dateFrom=2026-1-3T1:0:0Z")).await.expect(200);
    gateway.get(&format!("{MEASUREMENTS}?createdFrom=yesterday")).await.expect(200);
    let mut new = event(&device, "t", "x");
    new["time"] = json!("2026-05-01T10:05");
    assert_eq!(gateway.post(EVENTS, &new).await.expect(201).json()["time"], "2026-05-01T10:05:00.000Z");
    let mut new = event(&device, "t", "x");
    new["type"] = json!(5);
    assert_eq!(gateway.post(EVENTS, &new).await.expect(201).json()["type"], "5");
}

/// Opens a connection and sends the headers of a POST with a body of `bytes` bytes.
async fn start_post(gateway: &Gateway, path: &str, headers: &str, bytes: usize) -> TcpStream {
    let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
    let request_head = format!("POST {path} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {bytes}\r\n\r\n");
    socket.write_all(request_head.as_bytes()).await.unwrap();
    socket
}

// Python and Java clients send the whole body before they read. The body is larger than the socket buffers.
#[tokio::test]
async fn error_reaches_a_client_that_writes_before_reading() {
    let gateway = Gateway::start().await;
    let body = vec![b' '; 20 << 20];
    let long = format!("Note: {}\r\n", "x".repeat(200_000));
    for (path, headers, status) in [
        (MEASUREMENTS, ADMIN_AUTH_HEADER, 413),
        (MEASUREMENTS, "", 401),
        ("/nowhere", ADMIN_AUTH_HEADER, 404),
        (MEASUREMENTS, "Content-Length: x\r\n", 400),
        (MEASUREMENTS, &long, 431),
    ] {
        let mut socket = start_post(&gateway, path, headers, body.len()).await;
        with_timeout("sending the body", socket.write_all(&body)).await.unwrap();
        let mut response = String::new();
        with_timeout("the response", socket.read_to_string(&mut response)).await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
    }
}

#[tokio::test]
async fn refused_client_cannot_send_forever() {
    let gateway = Gateway::start().await;
    let mut socket = start_post(&gateway, MEASUREMENTS, "", 1 << 40).await;
    with_timeout("the end of the connection", async {
        while socket.write_all(&[b' '; 1000]).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn shutdown_does_not_wait_for_refused_clients() {
    let mut gateway = Gateway::start().await;
    let mut socket = start_post(&gateway, MEASUREMENTS, "", 1 << 20).await;
    with_timeout("the refusal", socket.read_to_end(&mut Vec::new())).await.unwrap();
    gateway.stop().await;
    let log = std::fs::read_to_string(gateway.path("serve.err")).unwrap();
    assert!(!log.contains("did not finish in time"), "{log}");
}
