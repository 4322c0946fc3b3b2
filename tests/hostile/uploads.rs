//! Plugin uploads that are invalid, truncated, deleted concurrently, or over a limit.

use super::*;

/// A valid filter with an extra core module that is quick to parse but slow to compile: nested loops that all carry
/// every variable.
fn dear(loops: usize, variables: usize) -> Vec<u8> {
    const I64: u8 = 0x7e;
    let mut code = [&[1], &leb(variables)[..], &[I64]].concat();
    code.extend([0x03, 0x40].repeat(loops));
    for variable in 0..variables {
        let variable = leb(variable);
        // local.get, i64.const 1, i64.add, local.set
        code.extend([&[0x20], &variable[..], &[0x42, 0x01, 0x7c, 0x21], &variable].concat());
    }
    // Each loop repeats while its variable is odd.
    for variable in 0..loops {
        code.extend([&[0x20], &leb(variable % variables)[..], &[0xa7, 0x0d, 0x00, 0x0b]].concat());
    }
    code.push(0x0b);
    let module = [
        b"\0asm\x01\0\0\0".to_vec(),
        section(1, &[1, 0x60, 0, 0]),
        section(3, &[1, 0]),
        section(10, &[&[1], &with_length(&code)[..]].concat()),
    ];
    [component("type-filter"), section(1, &module.concat())].concat()
}

/// Waits until a compiler process is running, and returns its id.
async fn compiling(gateway: &Gateway) -> u32 {
    eventually("a compiler is running", async || gateway.children().first().copied()).await
}

async fn no_compiler_is_left(gateway: &Gateway) {
    eventually("no compiler is left", async || gateway.children().is_empty().then_some(())).await;
}

#[tokio::test]
async fn hostile_components_are_refused_and_leave_nothing_behind() {
    let gateway = Gateway::with("[plugins]\ncompile_seconds = 1\n").await;
    let (mut others, attacker) = (Others::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled();
    let sound = component("type-filter");
    let truncated = |share: usize| sound[..sound.len() * share / 8].to_vec();
    for (name, query, body, text) in [
        ("an endless start function", "a", component("faulty/loop-start"), "exceeded its time limit"),
        ("a module that is slow to compile", "a", dear(4_000, 4_000), "the compiler gave up on it"),
        ("a component for another world", "a&world=transform", sound.clone(), "is for the world 'filter'"),
        ("a core module", "a", b"\0asm\x01\0\0\0".to_vec(), "core module"),
        ("an eighth of a component", "a", truncated(1), "The plugin cannot be used: "),
        ("half of a component", "a", truncated(4), "The plugin cannot be used: "),
        ("most of a component", "a", truncated(7), "The plugin cannot be used: "),
    ] {
        let refused = others.beside(name, attacker.wasm(query, body).into_future()).await;
        refused.error(422, text);
    }
    let bytes = vec![0; 100_000_000];
    let announced = attacker.wasm("a", bytes.clone()).send();
    // Also accept a broken connection: on a slow machine, the upload outlasts the time for which a refused client may
    // keep sending.
    let refused = |answer: Result<Answer, _>| answer.is_ok_and(|answer| answer.status != 413);
    assert!(!refused(others.beside("100 MB", announced).await));
    let pieces = Body::chunked(bytes.chunks(1 << 20).map(<[u8]>::to_vec).collect());
    let unannounced = attacker.wasm("a", pieces).send();
    assert!(!refused(others.beside("100 MB without a length", unannounced).await));
    assert_eq!((attacker.uploaded().await, gateway.compiled()), (BTreeSet::new(), before));
    no_compiler_is_left(&gateway).await;
}

#[tokio::test]
async fn names_are_what_they_may_be() {
    let gateway = Gateway::start().await;
    let attacker = Tenant::attacker(&gateway).await;
    let huge = "a".repeat(4_000);
    for name in ["..", "a%2Fb", "a%00b", "%F0%9F%8C%8A", "a%0Ab", "A", "-", "%22", "a'--", &huge] {
        attacker.wasm(name, component("type-filter")).await.error(422, "name: must have 1 to 64 lowercase letters");
        let path = format!("{PATH}/{name}/versions/1");
        let found = attacker.as_them(gateway.get(&path)).await;
        assert!(matches!(found.status, 404 | 414 | 422), "{name}: {}", found.text());
    }
    assert_eq!(attacker.uploaded().await, BTreeSet::new());
}

// The number of stored versions is bounded, and refused uploads leave no files.
#[tokio::test]
async fn a_thousand_uploads_in_a_row() {
    const KEPT: usize = 4;
    let gateway = Gateway::with(&format!("[plugins]\nversions_per_tenant = {KEPT}\n")).await;
    let (mut others, attacker) = (Others::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled().len();
    let attack = async {
        let mut kept = 0;
        for number in 0..1_000 {
            let answer = attacker.wasm(&format!("p{}", number % 7), filter_with(&number.to_string())).await;
            match answer.status {
                201 => kept += 1,
                _ => drop(answer.error(422, "plugins.versions_per_tenant")),
            }
        }
        kept
    };
    assert_eq!(others.beside("1,000 uploads", attack).await, KEPT);
    assert_eq!(gateway.compiled().len(), before + KEPT);
    for name in attacker.uploaded().await {
        attacker.as_them(gateway.delete(&format!("{PATH}/{name}"))).await.expect(204);
    }
    assert_eq!(gateway.compiled().len(), before, "deleted plugins are removed from disk");
}

#[tokio::test]
async fn uploads_by_twenty_clients_at_once() {
    let gateway = Gateway::start().await;
    let (mut others, attacker) = (Others::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled().len();
    let uploads = join_all((0..20).map(|number| attacker.wasm("a", filter_with(&number.to_string())).into_future()));
    let answers = others.beside("20 clients", uploads).await;
    let (kept, refused): (Vec<_>, Vec<_>) = answers.into_iter().partition(|answer| answer.status == 201);
    let versions: BTreeSet<_> = kept.iter().map(|answer| answer.json()["version"].as_u64().unwrap()).collect();
    assert_eq!(versions, (1..=kept.len() as u64).collect(), "each upload gets its own version");
    assert!(kept.len() >= 4 && !refused.is_empty(), "{} were accepted", kept.len());
    for answer in refused {
        answer.error(503, "Too many plugins are being uploaded.");
    }
    assert_eq!(gateway.compiled().len(), before + kept.len());
}

#[tokio::test]
async fn an_upload_that_is_cut_in_the_middle_leaves_nothing_behind() {
    let gateway = Gateway::start().await;
    let before = gateway.compiled();
    let wasm = component("type-filter");
    let head = format!(
        "POST {PATH}?name=a HTTP/1.1\r\nHost: {}\r\n{BASIC}Content-Type: application/wasm\r\nContent-Length: {}\r\n\r\n",
        gateway.addr,
        wasm.len()
    );
    for share in [0, 1, 4, 7] {
        let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
        socket.write_all(&[head.as_bytes(), &wasm[..wasm.len() * share / 8]].concat()).await.unwrap();
        drop(socket);
    }
    // A body that is shorter than its `Content-Length`.
    let short = [head.as_bytes(), &wasm[1..]].concat();
    let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
    socket.write_all(&short).await.unwrap();
    socket.shutdown().await.unwrap();
    assert!(!raw(gateway.addr, b"GET /health/live HTTP/1.1\r\nConnection: close\r\nHost: a\r\n\r\n").await.is_empty());
    gateway.get(&format!("{PATH}/a")).await.error(404, "no plugin 'a'");
    assert_eq!(gateway.compiled(), before);
}

// Compiled code is only kept if it belongs to a version, even when the client has disconnected.
#[tokio::test]
async fn who_leaves_while_it_is_compiled_leaves_no_code_without_a_version() {
    let gateway = Gateway::start().await;
    let (mut others, attacker) = (Others::new(&gateway).await, Tenant::attacker(&gateway).await);
    let before = gateway.compiled().len();
    let attack = async {
        for number in 0..3 {
            let upload = attacker.wasm("a", filter_with(&number.to_string())).send();
            tokio::select! {
                answer = upload => drop(answer.unwrap().expect(201)),
                _ = compiling(&gateway) => {}
            }
            no_compiler_is_left(&gateway).await;
        }
    };
    others.beside("clients that disconnect", attack).await;
    let versions = async || {
        let shown = attacker.as_them(gateway.get(&format!("{PATH}/a"))).await;
        if shown.status == 404 { 0 } else { shown.json()["versions"].as_array().unwrap().len() }
    };
    eventually("each compiled file belongs to a version", async || {
        (gateway.compiled().len() == before + versions().await).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_kill_during_a_compilation_leaves_no_process_no_version_and_no_code() {
    let mut gateway = Gateway::start().await;
    let before = gateway.compiled();
    let upload = tokio::spawn(
        gateway.call("POST", &format!("{PATH}?name=a")).body("application/wasm", dear(2_000, 4_000)).send(),
    );
    let compiler = compiling(&gateway).await;
    gateway.kill9();
    assert!(upload.await.unwrap().is_err());
    let gone = || !Path::new(&format!("/proc/{compiler}/exe")).exists();
    eventually("the compiler ends with the gateway", async || gone().then_some(())).await;
    gateway.restart_process().await;
    gateway.get(&format!("{PATH}/a")).await.error(404, "no plugin 'a'");
    eventually("no code is left", async || (gateway.compiled() == before).then_some(())).await;
}

#[tokio::test]
async fn scripts_that_never_come_to_be_are_refused() {
    let gateway = Gateway::start().await;
    let (mut others, attacker) = (Others::new(&gateway).await, Tenant::attacker(&gateway).await);
    // Upload a valid script first, which compiles the JavaScript engine.
    attacker.script("sound&world=filter", "() => true").await.expect(201);
    for (name, text, refusal) in [
        ("a script that never ends", "export default (() => { for (;;); })()", "exceeded its time limit"),
        (
            "a script of deep recursion",
            "export default (function deep() { return deep() + 1 })()",
            "too deep recursion",
        ),
        (
            "a script that is an array bomb",
            "const all = []; for (;;) all.push(new Array(1e5).fill(0));\nexport default all",
            "",
        ),
        ("a script of deep brackets", &format!("() => {}{}", "[".repeat(100_000), "]".repeat(100_000)), ""),
    ] {
        let refused = others.beside(name, attacker.script("a&world=filter", text).into_future()).await;
        let told = refused.error(422, "The plugin cannot be used: ");
        assert!(told.contains(refusal), "{name}: {told}");
    }
    assert_eq!(attacker.uploaded().await, ["sound".to_owned()].into());
}

#[tokio::test]
async fn plugins_come_and_go_while_messages_pass_them() {
    let gateway = Gateway::start().await;
    let (mut others, attacker) = (Others::new(&gateway).await, Tenant::attacker(&gateway).await);
    let device = attacker.device("Sound", json!({})).await;
    let mut subscription = forwarded("Going", &device);
    subscription["tidegate"] = json!({"filters": [{"plugin": "a", "settings": "x"}]});
    let attack = async {
        for round in 0..20 {
            attacker.wasm("a", component("type-filter")).await.expect(201);
            let subscribe = attacker.as_them(gateway.post("/notification2/subscriptions", &subscription)).into_future();
            let delete = attacker.as_them(gateway.delete(&format!("{PATH}/a"))).into_future();
            let (made, deleted, ()) = tokio::join!(subscribe, delete, attacker.measure(&device, round));
            match (made.status, deleted.status) {
                (201, 409) => {
                    let path = format!("/notification2/subscriptions/{}", made.json()["id"].as_str().unwrap());
                    let unsubscribe = attacker.as_them(gateway.delete(&path)).into_future();
                    let (gone, ()) = tokio::join!(unsubscribe, attacker.measure(&device, round));
                    gone.expect(204);
                    attacker.as_them(gateway.delete(&format!("{PATH}/a"))).await.expect(204);
                }
                (422, 204) => {}
                other => panic!("{other:?}: {} {}", made.text(), deleted.text()),
            }
        }
    };
    others.beside("plugins that are uploaded and deleted", attack).await;
}
