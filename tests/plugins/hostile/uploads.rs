//! Plugin uploads that are invalid, truncated, deleted concurrently, or over a limit.

use super::*;

/// A valid filter with an extra core module that is quick to parse but slow to compile: nested loops that all carry
/// every variable.
fn slow_to_compile(loops: usize, variables: usize) -> Vec<u8> {
    const I64: u8 = 0x7e;
    let mut code = [&[1], &leb128(variables)[..], &[I64]].concat();
    code.extend([0x03, 0x40].repeat(loops));
    for variable in 0..variables {
        let variable = leb128(variable);
        // local.get, i64.const 1, i64.add, local.set
        code.extend([&[0x20], &variable[..], &[0x42, 0x01, 0x7c, 0x21], &variable].concat());
    }
    // Each loop repeats while its variable is odd.
    for variable in 0..loops {
        code.extend([&[0x20], &leb128(variable % variables)[..], &[0xa7, 0x0d, 0x00, 0x0b]].concat());
    }
    code.push(0x0b);
    let module = [
        b"\0asm\x01\0\0\0".to_vec(),
        section(1, &[1, 0x60, 0, 0]),
        section(3, &[1, 0]),
        section(10, &[&[1], &length_prefixed(&code)[..]].concat()),
    ];
    [component("type-filter"), section(1, &module.concat())].concat()
}

/// Waits until a compiler process is running, and returns its id.
async fn wait_for_compiler(gateway: &Gateway) -> u32 {
    eventually("a compiler is running", async || gateway.children().first().copied()).await
}

async fn wait_until_no_compiler(gateway: &Gateway) {
    eventually("no compiler is left", async || gateway.children().is_empty().then_some(())).await;
}

#[tokio::test]
async fn hostile_components_are_refused_without_leftovers() {
    let gateway = Gateway::with_config("[plugins]\ncompile_seconds = 1\n").await;
    let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled_files();
    let valid = component("type-filter");
    let truncated = |eighths: usize| valid[..valid.len() * eighths / 8].to_vec();
    for (name, query, body, text) in [
        ("an endless start function", "a", component("faulty/loop-start"), "exceeded its time limit"),
        ("a module that is slow to compile", "a", slow_to_compile(4_000, 4_000), "the compiler was terminated"),
        ("a component for another world", "a&world=transform", valid.clone(), "is of the kind 'filter'"),
        ("a core module", "a", b"\0asm\x01\0\0\0".to_vec(), "core module"),
        ("an eighth of a component", "a", truncated(1), "The plugin cannot be used: "),
        ("half of a component", "a", truncated(4), "The plugin cannot be used: "),
        ("most of a component", "a", truncated(7), "The plugin cannot be used: "),
    ] {
        let refused = bystanders.assert_unaffected_by(name, attacker.wasm(query, body).into_future()).await;
        refused.expect_error(422, text);
    }
    let bytes = vec![0; 100_000_000];
    let with_content_length = attacker.wasm("a", bytes.clone()).send();
    // Also accept a broken connection: on a slow machine, the upload outlasts the time for which a refused client may
    // keep sending.
    let is_not_413 = |response: Result<TestResponse, _>| response.is_ok_and(|response| response.status != 413);
    assert!(!is_not_413(bystanders.assert_unaffected_by("100 MB", with_content_length).await));
    let chunks = Body::chunked(bytes.chunks(1 << 20).map(<[u8]>::to_vec).collect());
    let chunked = attacker.wasm("a", chunks).send();
    assert!(!is_not_413(bystanders.assert_unaffected_by("100 MB without a length", chunked).await));
    assert_eq!((attacker.uploaded().await, gateway.compiled_files()), (BTreeSet::new(), before));
    wait_until_no_compiler(&gateway).await;
}

#[tokio::test]
async fn invalid_plugin_names_are_refused() {
    let gateway = Gateway::start().await;
    let attacker = Tenant::attacker(&gateway).await;
    let huge = "a".repeat(4_000);
    for name in ["..", "a%2Fb", "a%00b", "%F0%9F%8C%8A", "a%0Ab", "A", "-", "%22", "a'--", &huge] {
        attacker
            .wasm(name, component("type-filter"))
            .await
            .expect_error(422, "name: must have 1 to 64 lowercase letters");
        let path = format!("{PATH}/{name}/versions/1");
        let found = attacker.authenticate(gateway.get(&path)).await;
        assert!(matches!(found.status, 404 | 414 | 422), "{name}: {}", found.text());
    }
    assert_eq!(attacker.uploaded().await, BTreeSet::new());
}

// The number of stored versions is bounded, and refused uploads leave no files.
#[tokio::test]
async fn version_limit_holds_for_1000_uploads() {
    const MAX_VERSIONS: usize = 4;
    let gateway = Gateway::with_config(&format!("[plugins]\nversions_per_tenant = {MAX_VERSIONS}\n")).await;
    let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled_files().len();
    let attack = async {
        let mut accepted = 0;
        for number in 0..1_000 {
            let response = attacker.wasm(&format!("p{}", number % 7), unique_filter(&number.to_string())).await;
            match response.status {
                201 => accepted += 1,
                _ => drop(response.expect_error(422, "plugins.versions_per_tenant")),
            }
        }
        accepted
    };
    assert_eq!(bystanders.assert_unaffected_by("1,000 uploads", attack).await, MAX_VERSIONS);
    assert_eq!(gateway.compiled_files().len(), before + MAX_VERSIONS);
    for name in attacker.uploaded().await {
        attacker.authenticate(gateway.delete(&format!("{PATH}/{name}"))).await.expect(204);
    }
    assert_eq!(gateway.compiled_files().len(), before, "deleted plugins are removed from disk");
}

#[tokio::test]
async fn concurrent_uploads_are_limited() {
    let gateway = Gateway::start().await;
    let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled_files().len();
    let uploads = join_all((0..20).map(|number| attacker.wasm("a", unique_filter(&number.to_string())).into_future()));
    let responses = bystanders.assert_unaffected_by("20 clients", uploads).await;
    let (accepted, refused): (Vec<_>, Vec<_>) = responses.into_iter().partition(|response| response.status == 201);
    let versions: BTreeSet<_> = accepted.iter().map(|response| response.json()["version"].as_u64().unwrap()).collect();
    assert_eq!(versions, (1..=accepted.len() as u64).collect(), "each upload gets its own version");
    assert!(accepted.len() >= 4 && !refused.is_empty(), "{} were accepted", accepted.len());
    for response in refused {
        response.expect_error(503, "Too many plugins are being uploaded.");
    }
    assert_eq!(gateway.compiled_files().len(), before + accepted.len());
}

#[tokio::test]
async fn truncated_upload_leaves_no_files() {
    let gateway = Gateway::start().await;
    let before = gateway.compiled_files();
    let wasm = component("type-filter");
    let head = format!(
        "POST {PATH}?name=a HTTP/1.1\r\nHost: {}\r\n{ADMIN_AUTH_HEADER}Content-Type: \
         application/wasm\r\nContent-Length: {}\r\n\r\n",
        gateway.addr,
        wasm.len()
    );
    for eighths in [0, 1, 4, 7] {
        let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
        socket.write_all(&[head.as_bytes(), &wasm[..wasm.len() * eighths / 8]].concat()).await.unwrap();
        drop(socket);
    }
    // A body that is shorter than its `Content-Length`.
    let short = [head.as_bytes(), &wasm[1..]].concat();
    let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
    socket.write_all(&short).await.unwrap();
    socket.shutdown().await.unwrap();
    assert!(
        !raw_request(gateway.addr, b"GET /health/live HTTP/1.1\r\nConnection: close\r\nHost: a\r\n\r\n")
            .await
            .is_empty()
    );
    gateway.get(&format!("{PATH}/a")).await.expect_error(404, "no plugin 'a'");
    assert_eq!(gateway.compiled_files(), before);
}

// Compiled code is only kept if it belongs to a version, even when the client has disconnected.
#[tokio::test]
async fn disconnect_during_compilation_leaves_no_orphaned_code() {
    let gateway = Gateway::start().await;
    let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled_files().len();
    let attack = async {
        for number in 0..3 {
            let upload = attacker.wasm("a", unique_filter(&number.to_string())).send();
            tokio::select! {
                response = upload => drop(response.unwrap().expect(201)),
                _ = wait_for_compiler(&gateway) => {}
            }
            wait_until_no_compiler(&gateway).await;
        }
    };
    bystanders.assert_unaffected_by("clients that disconnect", attack).await;
    let versions = async || {
        let shown = attacker.authenticate(gateway.get(&format!("{PATH}/a"))).await;
        if shown.status == 404 { 0 } else { shown.json()["versions"].as_array().unwrap().len() }
    };
    eventually("each compiled file belongs to a version", async || {
        (gateway.compiled_files().len() == before + versions().await).then_some(())
    })
    .await;
}

#[tokio::test]
async fn kill_during_compilation_leaves_nothing_behind() {
    let mut gateway = Gateway::start().await;
    let before = gateway.compiled_files();
    let upload = tokio::spawn(
        gateway.call("POST", &format!("{PATH}?name=a")).body("application/wasm", slow_to_compile(2_000, 4_000)).send(),
    );
    let compiler = wait_for_compiler(&gateway).await;
    gateway.kill9();
    assert!(upload.await.unwrap().is_err());
    let gone = || !Path::new(&format!("/proc/{compiler}/exe")).exists();
    eventually("the compiler ends with the gateway", async || gone().then_some(())).await;
    gateway.start_process().await;
    gateway.get(&format!("{PATH}/a")).await.expect_error(404, "no plugin 'a'");
    eventually("no code is left", async || (gateway.compiled_files() == before).then_some(())).await;
}

#[tokio::test]
async fn scripts_that_fail_to_load_are_refused() {
    let gateway = Gateway::start().await;
    let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
    // Upload a valid script first, which compiles the JavaScript engine.
    attacker.script("sound&world=filter", "() => true").await.expect(201);
    for (name, text, refusal) in [
        ("a script that never ends", "export default (() => { for (;;); })()", "exceeded its time limit"),
        ("a script of deep recursion", "export default (function deep() { return deep() + 1 })()", "stack overflow"),
        (
            "a script that is an array bomb",
            "const all = []; for (;;) all.push(new Array(1e5).fill(0));\nexport default all",
            "",
        ),
        ("a script of deep brackets", &format!("() => {}{}", "[".repeat(100_000), "]".repeat(100_000)), ""),
    ] {
        let refused =
            bystanders.assert_unaffected_by(name, attacker.script("a&world=filter", text).into_future()).await;
        let message = refused.expect_error(422, "The plugin cannot be used: ");
        assert!(message.contains(refusal), "{name}: {message}");
    }
    assert_eq!(attacker.uploaded().await, ["sound".to_owned()].into());
}

#[tokio::test]
async fn plugins_can_be_deleted_while_messages_flow() {
    let gateway = Gateway::start().await;
    let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
    let device = attacker.device("Sound", json!({})).await;
    let mut subscription = measurement_subscription("Going", &device);
    subscription["tidegate"] = json!({"filters": [{"plugin": "a", "settings": "x"}]});
    let attack = async {
        for round in 0..20 {
            attacker.wasm("a", component("type-filter")).await.expect(201);
            let subscribe =
                attacker.authenticate(gateway.post("/notification2/subscriptions", &subscription)).into_future();
            let delete = attacker.authenticate(gateway.delete(&format!("{PATH}/a"))).into_future();
            let (created, deleted, ()) = tokio::join!(subscribe, delete, attacker.measure(&device, round));
            match (created.status, deleted.status) {
                (201, 409) => {
                    let path = format!("/notification2/subscriptions/{}", created.json()["id"].as_str().unwrap());
                    let unsubscribe = attacker.authenticate(gateway.delete(&path)).into_future();
                    let (gone, ()) = tokio::join!(unsubscribe, attacker.measure(&device, round));
                    gone.expect(204);
                    attacker.authenticate(gateway.delete(&format!("{PATH}/a"))).await.expect(204);
                }
                (422, 204) => {}
                other => panic!("{other:?}: {} {}", created.text(), deleted.text()),
            }
        }
    };
    bystanders.assert_unaffected_by("plugins that are uploaded and deleted", attack).await;
}
