//! Inventory binaries and event attachments. They are stored atomically, and deleted with their owner.

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::harness::{ADMIN_AUTH_HEADER, Body, Gateway, TestRequest, event, eventually, object_subscription};

const FILES: &str = "/inventory/binaries";

/// Builds a multipart form from the headers and content of each part.
fn multipart_body(parts: &[(&str, &[u8])]) -> Vec<u8> {
    let mut body = Vec::new();
    for (headers, content) in parts {
        body.extend_from_slice(format!("--edge of it\r\n{headers}\r\n\r\n").as_bytes());
        body.extend_from_slice(content);
        body.extend_from_slice(b"\r\n");
    }
    body.extend_from_slice(b"--edge of it--\r\n");
    body
}

fn send_multipart(gateway: &Gateway, method: &str, path: &str, parts: &[(&str, &[u8])]) -> TestRequest {
    let call = gateway.call(method, path).header("Accept", "application/json");
    call.body("multipart/form-data; boundary=\"edge of it\"", multipart_body(parts))
}

const OBJECT_PART: &str = "Content-Disposition: form-data; name=\"object\"";
const FILE_PART: &str = "Content-Disposition: form-data; name=\"file\"; filename=\"x.bin\"\r\nContent-Type: text/csv";

async fn upload(gateway: &Gateway, object: &Value, content: &[u8]) -> Value {
    let object = object.to_string();
    // @c8y/client and pyc8y send the file first.
    let parts = [(FILE_PART, content), (OBJECT_PART, object.as_bytes())];
    send_multipart(gateway, "POST", FILES, &parts).await.expect(201).json()
}

async fn new_event(gateway: &Gateway, device: &str) -> String {
    let created = gateway.post("/event/events", &event(device, "c8y_Photo", "seen")).await.expect(201).json();
    created["id"].as_str().unwrap().to_owned()
}

/// Pseudo-random bytes.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 1_u32;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    (0..length).map(|_| next()).collect()
}

/// The number of chunks of all files in the database.
async fn chunk_count(gateway: &Gateway) -> i64 {
    let mut database = gateway.database().await;
    sqlx::query_scalar("SELECT count(*) FROM binary_piece").fetch_one(&mut database).await.unwrap()
}

async fn wait_until_no_chunks(gateway: &Gateway) {
    eventually("no chunks are left", async || (chunk_count(gateway).await == 0).then_some(())).await;
}

#[tokio::test]
async fn an_event_has_one_attachment() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&object_subscription("Sub1", &device, &["events"])).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let id = new_event(&gateway, &device).await;
    consumer.receive().await;
    let (event_path, path) = (format!("/event/events/{id}"), format!("/event/events/{id}/binaries"));
    gateway.get(&path).await.expect_error(404, "no attachment");
    gateway.delete(&path).await.expect(204);

    let send_raw = |method: &str, media: &str, content: &str| {
        gateway.call(method, &path).header("Accept", "application/json").body(media, content.to_owned())
    };
    let name = "attachment; filename=\"a.txt\"; filename*=UTF-8''%e2%82%ac%20rates.txt";
    let response = send_raw("POST", "text/plain", "one").header("Content-Disposition", name).await.expect(201);
    let link = format!("http://{}{path}", gateway.addr);
    assert_eq!(response.header("location"), Some(&*link));
    let metadata = json!({"self": link, "source": id, "type": "text/plain", "name": "€ rates.txt", "length": 3});
    assert_eq!(response.json(), metadata);
    send_raw("POST", "text/plain", "two").await.expect_error(409, "PUT replaces it");
    let stored = gateway.get(&event_path).await.expect(200).json();
    let fragment = json!({"name": "€ rates.txt", "length": 3, "type": "text/plain"});
    assert_eq!(stored["c8y_IsBinary"], fragment);
    assert_ne!(stored["lastUpdated"], stored["creationTime"]);
    let frame = consumer.receive().await;
    assert_eq!((&*frame.action, &frame.json()["c8y_IsBinary"]), ("UPDATE", &fragment));

    let response = gateway.get(&path).await.expect(200);
    assert_eq!((&*response.text(), response.header("content-type")), ("one", Some("text/plain")));
    let name = "attachment; filename=\"_ rates.txt\"; filename*=UTF-8''%E2%82%AC%20rates.txt";
    assert_eq!(response.header("content-disposition"), Some(name));

    // Python's requests sends no file name. curl does, and may add metadata.
    for (parts, name, media) in [
        (vec![("Content-Disposition: form-data; name=\"file\"\r\nContent-Type: a/b", "three")], &*id, "a/b"),
        (vec![(FILE_PART, "four")], "x.bin", "text/csv"),
        (vec![(OBJECT_PART, "{\"name\":\"y\",\"type\":\"c/d\"}"), (FILE_PART, "five")], "y", "c/d"),
        // Line breaks in the metadata must not inject headers.
        (
            vec![(OBJECT_PART, "{\"name\":\"a\\r\\nX: b\",\"type\":\"c\\r\\nX: d\"}"), (FILE_PART, "six")],
            "a\r\nX: b",
            "c\r\nX: d",
        ),
    ] {
        let parts: Vec<_> = parts.iter().map(|(headers, content)| (*headers, content.as_bytes())).collect();
        let content = parts.last().unwrap().1;
        let metadata = send_multipart(&gateway, "PUT", &path, &parts).await.expect(201).json();
        assert_eq!((&metadata["name"], &metadata["type"]), (&json!(name), &json!(media)));
        let response = gateway.get(&path).await.expect(200);
        assert_eq!((&*response.body, response.header("x")), (content, None));
        let expected = if media.contains('\r') { "application/octet-stream" } else { media };
        assert_eq!(response.header("content-type"), Some(expected));
    }
    send_multipart(&gateway, "PUT", &path, &[(OBJECT_PART, b"{}")]).await.expect_error(400, "'file' is missing");
    send_raw("PUT", "multipart/form-data; boundary=x", "--y").await.expect_error(400, "not multipart/form-data");
    assert_eq!(gateway.get(&path).await.expect(200).text(), "six");

    for _ in 0..2 {
        gateway.delete(&path).await.expect(204);
    }
    gateway.get(&path).await.expect_error(404, "no attachment");
    assert_eq!(gateway.get(&event_path).await.expect(200).json()["c8y_IsBinary"], Value::Null);
    for method in ["GET", "POST", "PUT", "DELETE"] {
        gateway.call(method, "/event/events/7/binaries").await.expect_error(404, "Finding event");
    }
    wait_until_no_chunks(&gateway).await;
}

#[tokio::test]
async fn a_file_is_a_managed_object() {
    let gateway = Gateway::start().await;
    let created =
        upload(&gateway, &json!({"name": "a b.csv", "type": "text/plain", "x": {"y": 1.50}}), b"abcdef").await;
    let id = created["id"].as_str().unwrap();
    let path = format!("{FILES}/{id}");
    assert_eq!(created["self"], format!("http://{}{path}", gateway.addr));
    assert_eq!(created["childAssets"], Value::Null);
    let fields = json!({
        "name": "a b.csv", "type": "text/plain", "x": {"y": 1.5}, "owner": "admin", "c8y_IsBinary": "",
        "contentType": "text/csv", "length": 6,
    });
    let object = format!("/inventory/managedObjects/{id}");
    let shown = gateway.get(&object).await.expect(200).json();
    for (name, value) in fields.as_object().unwrap() {
        assert_eq!((&created[name], &shown[name]), (value, value), "{name}");
    }

    let response = gateway.get(&path).await.expect(200);
    assert_eq!((&*response.text(), response.header("content-type")), ("abcdef", Some("text/plain")));
    let name = "attachment; filename=\"a b.csv\"; filename*=UTF-8''a%20b.csv";
    assert_eq!(response.header("content-disposition"), Some(name));
    let tag = response.header("etag").unwrap().to_owned();
    for (range, if_range, status, content, content_range) in [
        ("bytes=2-4", &*tag, 206, "cde", Some("bytes 2-4/6")),
        ("bytes=4-", &tag, 206, "ef", Some("bytes 4-5/6")),
        ("bytes=4-99", &tag, 206, "ef", Some("bytes 4-5/6")),
        ("bytes=-2", &tag, 206, "ef", Some("bytes 4-5/6")),
        ("bytes=0-1,3-4", &tag, 200, "abcdef", None),
        ("bytes=2-4", "\"other\"", 200, "abcdef", None),
    ] {
        let response = gateway.get(&path).header("Range", range).header("If-Range", if_range).await.expect(status);
        assert_eq!((&*response.text(), response.header("content-range")), (content, content_range), "{range}");
        assert_eq!(response.header("content-length"), Some(&*content.len().to_string()));
    }
    let response = gateway.get(&path).header("Range", "bytes=6-").await;
    assert_eq!(response.header("content-range"), Some("bytes */6"));
    response.expect_error(416, "has 6 bytes");

    // Its fields can be updated like those of any object, without changing the content.
    gateway.put(&object, &json!({"name": "b", "type": "c8y_Firmware"})).await.expect(200);
    let response = gateway.get(&path).await.expect(200);
    assert_eq!((&*response.text(), response.header("content-type")), ("abcdef", Some("application/octet-stream")));

    let replace = |content: &str| {
        gateway.call("PUT", &path).header("Accept", "application/json").body("application/xml", content.to_owned())
    };
    let replaced = replace("<a/>").await.expect(201).json();
    for (name, value) in
        [("type", json!("application/xml")), ("contentType", json!("application/xml")), ("length", json!(4))]
    {
        assert_eq!(replaced[name], value, "{name}");
    }
    let response = gateway.get(&path).await.expect(200);
    assert_eq!((&*response.text(), response.header("content-type")), ("<a/>", Some("application/xml")));
    replace("").await.expect_error(400, "must be the file");
    assert_eq!(send_multipart(&gateway, "PUT", &path, &[(FILE_PART, b"seven")]).await.expect(201).json()["length"], 5);

    let plain = gateway.device("pump").await;
    for id in [&plain, "7"] {
        gateway.get(&format!("{FILES}/{id}")).await.expect_error(404, "Finding device data");
        gateway.call("PUT", &format!("{FILES}/{id}")).body("a/b", "x").await.expect_error(404, "Finding device data");
        gateway.delete(&format!("{FILES}/{id}")).await.expect_error(404, "Finding device data");
    }
    gateway.get(&format!("/inventory/managedObjects/{plain}")).await.expect(200);
    gateway.delete(&path).await.expect(204);
    gateway.delete(&path).await.expect_error(404, "Finding device data");
    gateway.get(&object).await.expect_error(404, "Finding device data");
    wait_until_no_chunks(&gateway).await;
}

#[tokio::test]
async fn files_are_listed_and_invalid_uploads_refused() {
    let gateway = Gateway::with_config("[limits]\nbinary_bytes = 1000\nbody_bytes = 1000\n").await;
    gateway.device("pump").await;
    let mut ids = Vec::new();
    for (name, kind, owner) in [("a", "t", "ann"), ("b", "t", "bob"), ("c", "u", "ann")] {
        let created = upload(&gateway, &json!({"name": name, "type": kind, "owner": owner}), name.as_bytes()).await;
        ids.push(created["id"].as_str().unwrap().to_owned());
    }
    for (query, expected, pages) in [
        ("", "abc", 1),
        ("type=t", "ab", 1),
        ("owner=ann", "ac", 1),
        ("type=t&owner=ann", "a", 1),
        (&format!("ids={},{},7", ids[0], ids[2]), "ac", 1),
        ("type=x", "", 0),
        ("pageSize=2", "ab", 2),
        ("pageSize=2&currentPage=2", "c", 2),
        ("pageSize=2&currentPage=3", "", 2),
    ] {
        let list = gateway.get(&format!("{FILES}?{query}")).await.expect(200).json();
        let names: String =
            list["managedObjects"].as_array().unwrap().iter().map(|file| file["name"].as_str().unwrap()).collect();
        assert_eq!((&*names, &list["statistics"]["totalPages"]), (expected, &json!(pages)), "{query}");
        assert_eq!(list.get("next").is_some(), query == "pageSize=2", "{query}");
    }
    let object = (OBJECT_PART, &b"{\"name\":\"a\",\"type\":\"b\"}"[..]);
    let long = vec![b'x'; 1001];
    for (parts, status, text) in [
        (vec![(FILE_PART, &b"x"[..])], 400, "'object' is missing"),
        (vec![object], 400, "'file' is missing"),
        (vec![(OBJECT_PART, &b"{\"name\":\"a\"}"[..]), (FILE_PART, b"x")], 400, "'name' and 'type'"),
        (vec![(OBJECT_PART, &b"[]"[..]), (FILE_PART, b"x")], 400, "object: must be a JSON object"),
        (vec![object, (FILE_PART, b"x"), (FILE_PART, b"y")], 400, "'file' occurs twice"),
        (vec![object, (FILE_PART, &long)], 413, "at most 1000 bytes (limits.binary_bytes)"),
        (vec![(OBJECT_PART, &long), (FILE_PART, b"x")], 413, "object: must have at most 1000 bytes"),
    ] {
        send_multipart(&gateway, "POST", FILES, &parts).await.expect_error(status, text);
    }
    send_multipart(&gateway, "POST", FILES, &[object, (FILE_PART, &long[1..])]).await.expect(201);
    gateway.post(FILES, &json!({})).await.expect_error(400, "multipart/form-data");
    gateway.call("POST", FILES).body("text/plain", "x").await.expect_error(415, "multipart/form-data");
    let truncated = Body::chunked(vec![multipart_body(&[object, (FILE_PART, b"x")])[..200].to_vec()]);
    gateway
        .call("POST", FILES)
        .body("multipart/form-data; boundary=\"edge of it\"", truncated)
        .await
        .expect_error(400, "last boundary");
    let list = gateway.get(&format!("{FILES}?withTotalElements=true")).await.expect(200).json();
    assert_eq!(list["statistics"]["totalElements"], 4);
}

/// Starts uploading an event's attachment, and waits until part of it is on disk.
async fn start_upload(gateway: &Gateway, event: &str) -> TcpStream {
    let before = chunk_count(gateway).await;
    let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
    let head = format!(
        "PUT /event/events/{event}/binaries HTTP/1.1\r\nHost: x\r\n{ADMIN_AUTH_HEADER}Content-Length: 1000000\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(&noise(300_000)).await.unwrap();
    eventually("part of the upload is on disk", async || (chunk_count(gateway).await >= before + 4).then_some(()))
        .await;
    socket
}

#[tokio::test]
async fn uploads_are_atomic_and_streamed() {
    const BYTES: usize = 48 << 20;
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let id = new_event(&gateway, &device).await;
    let path = format!("/event/events/{id}/binaries");
    gateway.call("PUT", &path).body("a/b", "first").await.expect(201);
    drop(start_upload(&gateway, &id).await);
    eventually("the partial upload is deleted", async || (chunk_count(&gateway).await == 1).then_some(())).await;
    let _socket = start_upload(&gateway, &id).await;
    gateway.kill9();
    gateway.start_process().await;
    eventually("the partial upload is deleted", async || (chunk_count(&gateway).await == 1).then_some(())).await;
    assert_eq!(gateway.get(&path).await.expect(200).text(), "first");

    let content = noise(BYTES);
    let before = gateway.peak_rss_kib();
    let chunks = Body::chunked(content.chunks(100_000).map(<[u8]>::to_vec).collect());
    gateway.call("PUT", &path).body("a/b", chunks).await.expect(201);
    assert!(gateway.get(&path).await.expect(200).body == content);
    let growth_kib = gateway.peak_rss_kib() - before;
    assert!(growth_kib < (BYTES >> 11) as u64, "{growth_kib} KiB");
    let range = gateway.get(&path).header("Range", "bytes=65530-131080").await.expect(206);
    assert!(range.body == content[65_530..=131_080]);
}

#[tokio::test]
async fn files_are_deleted_with_their_owner_and_free_space() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 8388608\n").await;
    let device = gateway.device("pump").await;
    let id = new_event(&gateway, &device).await;
    let path = format!("/event/events/{id}/binaries");
    let put = |bytes: usize| gateway.call("PUT", &path).body("a/b", noise(bytes));
    put(4_000_000).await.expect(201);
    put(6_000_000).await.expect_error(507, "full");
    assert_eq!(gateway.get(&path).await.expect(200).body.len(), 4_000_000);
    gateway.delete(&path).await.expect(204);
    wait_until_no_chunks(&gateway).await;
    put(4_000_000).await.expect(201);
    gateway.delete(&format!("/event/events/{id}")).await.expect(204);
    wait_until_no_chunks(&gateway).await;

    let id = new_event(&gateway, &device).await;
    gateway.call("PUT", &format!("/event/events/{id}/binaries")).body("a/b", "x").await.expect(201);
    upload(&gateway, &json!({"name": "a", "type": "b"}), b"x").await;
    assert_eq!(chunk_count(&gateway).await, 2);
    gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    gateway.get(&format!("/event/events/{id}/binaries")).await.expect_error(404, "Finding event");
    eventually("only the other file is left", async || (chunk_count(&gateway).await == 1).then_some(())).await;
}

#[tokio::test]
async fn deleting_an_event_during_upload_deletes_the_attachment() {
    let gateway = Gateway::builder().env("TIDEGATE_FAULT", "slow-at:before-commit").start().await;
    let device = gateway.device("pump").await;
    for _ in 0..3 {
        let path = format!("/event/events/{}/binaries", new_event(&gateway, &device).await);
        let upload = gateway.call("POST", &path).body("text/plain", "it booted");
        let (deleted, _) = tokio::join!(gateway.delete(&format!("/event/events?source={device}")), upload);
        deleted.expect(204);
    }
    wait_until_no_chunks(&gateway).await;
}
