//! Tests of upload validation, and of the cleanup of unused versions.

use std::collections::HashSet;

use tidegate_base::digest::sha256_hex;

use super::*;

/// A component that only imports an interface with a function `f`, in the binary format.
fn component_importing(interface: &str) -> Vec<u8> {
    let mut wasm = b"\0asm\x0d\0\x01\0".to_vec();
    // Type section: an instance type that declares `func()` and exports one as `f`.
    wasm.extend(b"\x07\x0e\x01\x42\x02\x01\x40\0\x01\0\x04\0\x01f\x01\0");
    // Import section: an instance of it.
    let length = u8::try_from(interface.len()).unwrap();
    wasm.extend([0x0a, length + 5, 1, 0, length]);
    wasm.extend(interface.as_bytes());
    wasm.extend([5, 0]);
    wasm
}

#[tokio::test]
async fn world_is_detected_from_the_component() {
    let plugins = start(&small_limits());
    let filter = load(&plugins, &component("type-filter")).await.unwrap();
    let transform = load(&plugins, &component("fragments-to-copy")).await.unwrap();
    assert_eq!((filter.world(), transform.world()), (World::Filter, World::Transform));
    assert_ne!(&filter, plugins.built_in(FILTER));
    let filter = plugins.configure(&"t1".into(), &filter, "'a'", 1).await.unwrap();
    assert_eq!(run_filter(&plugins, &filter, messages_of_types(["a", "b"])).await, [Ok(true), Ok(false)]);
    let transform = plugins.configure(&"t1".into(), &transform, r#"["f"]"#, 1).await.unwrap();
    assert!(run_transform(&plugins, &transform, messages(1)).await[0].is_ok());
}

/// Replaces a name in the component with another of the same length.
fn replace_name(wasm: &[u8], from: &str, to: &str) -> Vec<u8> {
    assert_eq!(from.len(), to.len());
    let mut wasm = wasm.to_vec();
    let offsets: Vec<_> = (0..wasm.len()).filter(|offset| wasm[*offset..].starts_with(from.as_bytes())).collect();
    assert!(!offsets.is_empty());
    for offset in offsets {
        wasm[offset..][..to.len()].copy_from_slice(to.as_bytes());
    }
    wasm
}

#[tokio::test]
async fn errors_say_what_to_change() {
    let plugins = start(&PluginLimits { component_bytes: 1 << 20, ..small_limits() });
    let filter = component("type-filter");
    let longer = vec![0; (1 << 20) + 1];
    let wrong_version = replace_name(&filter, "tidegate:plugin/filtering@1.6.0", "tidegate:plugin/filtering@2.0.0");
    let foreign = replace_name(&filter, "tidegate:plugin/filtering@1.6.0", "somebody:plugin/filtering@1.6.0");
    // An import section with one function of one type.
    let for_browsers = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x02\x1d\x01\x18__wbindgen_placeholder__\x01f\0\0";
    let cases: [(&[u8], &str); 9] = [
        (b"not wasm", "it is not a WebAssembly component"),
        (b"", "the file is empty"),
        (b"\0asm\x01\0\0\0", "it is a core module; convert it to a component with 'wasm-tools component new'"),
        (for_browsers, "give that crate 'default-features = false' in Cargo.toml"),
        (&filter[..filter.len() / 2], "compilation failed: failed to parse"),
        (&longer, "it is longer than 1048576 bytes (plugins.max_bytes)"),
        (
            &component_importing("wasi:cli/environment@0.2.0"),
            "exports neither tidegate:plugin/filtering nor tidegate:plugin/transforming",
        ),
        (&wrong_version, "it exports tidegate:plugin/filtering@2.0.0, and this gateway has version 1.6.0"),
        (&foreign, "exports neither tidegate:plugin/filtering"),
    ];
    for (wasm, expected) in cases {
        let reason = load(&plugins, wasm).await.unwrap_err();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test]
async fn unsupported_import_is_named() {
    let plugins = start(&small_limits());
    let filter = component("type-filter");
    for (import, expected) in [
        ("wasi:filesystem/types@0.3.0", "plugins get only the core interfaces of WASI 0.2"),
        ("tidegate:plugin/types@2.0.0", "it imports tidegate:plugin/types@2.0.0, and this gateway has version 1.6.0"),
        ("tidegate:plugin/tides@1.6.0", "a filter may only import tidegate:plugin/{types, body-access, source-access,"),
    ] {
        let reason = load(&plugins, &replace_name(&filter, "tidegate:plugin/types@1.6.0", import)).await.unwrap_err();
        assert!(reason.contains(import) && reason.contains(expected), "{reason}");
    }
}

#[test]
fn replacements_are_checked() {
    let reason = |wasm: &[u8]| {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("type-filter.wasm"), wasm).unwrap();
        let limits = PluginLimits { component_bytes: 1 << 20, ..small_limits() };
        match Plugins::start(&limits, &Compiler::InProcess, &shared_cache(), Some(dir.path())) {
            Err(PluginError::Component { plugin, reason }) if plugin == PluginId::built_in("type-filter") => reason,
            other => panic!("{:?}", other.err()),
        }
    };
    assert!(!reason(b"not wasm").is_empty());
    assert_eq!(reason(&vec![0; (1 << 20) + 1]), "its replacement is longer than 1048576 bytes");
    let other_world = reason(&component("fragments-to-copy"));
    assert_eq!(other_world, "its replacement is of the kind 'transform', not 'filter'");
}

#[tokio::test]
async fn trials_report_each_outcome() {
    let plugins = start(&small_limits());
    let tenant = Tenant::from("t1");
    let run = |plugin, settings, messages| plugins.run_trials(&tenant, plugins.built_in(plugin), settings, messages);
    let trials = run(FILTER, "'a'", messages_of_types(["a", "b"])).await.unwrap();
    let outcomes: Vec<_> = trials.iter().map(|trial| trial.outcome.clone()).collect();
    assert_eq!(outcomes, [Ok(Verdict::Pass), Ok(Verdict::Drop)]);
    assert!(trials.iter().all(|trial| trial.memory_bytes >= 1 << 16 && trial.cpu_time > Duration::ZERO));
    let trials = run(TRANSFORM, r#"["f"]"#, vec![message("", r#"{"id":"1","f":7,"g":8}"#)]).await.unwrap();
    assert!(matches!(&trials[0].outcome, Ok(Verdict::Body(body)) if body.bytes.starts_with(b"{")), "{trials:?}");
    assert_eq!(plugins.live_instances(), 0);

    let third = start_with_replacement(&small_limits(), FILTER, "trap-third");
    let trials = third.run_trials(&"t1".into(), third.built_in(FILTER), "", messages(7)).await.unwrap();
    let faulted: Vec<_> = trials.iter().map(|trial| trial.outcome.is_err()).collect();
    assert_eq!(faulted, [false, false, true, false, false, true, false], "a new instance after each fault");
}

#[tokio::test]
async fn invalid_pointer_is_rejected() {
    let plugins = start(&small_limits());
    let plugin = load(&plugins, &component("faulty/pointers")).await.unwrap();
    for (pointer, reason) in [("a/b", "a slash"), ("/a~b", "`~0`"), ("/a/b~1c", "")] {
        match plugins.configure(&"t1".into(), &plugin, &format!("\"{pointer}\""), 1).await {
            Err(PluginError::Settings(text)) => {
                assert!(
                    text.starts_with(&format!("`{pointer}` is not a JSON pointer: ")) && text.contains(reason),
                    "{text}"
                );
            }
            outcome => assert!(outcome.is_ok() && reason.is_empty(), "{pointer}: {outcome:?}"),
        }
    }
}

#[tokio::test]
async fn unused_compiled_code_is_deleted() {
    let dir = TempDir::new().unwrap();
    let plugins = Plugins::start(&small_limits(), &Compiler::InProcess, dir.path(), None).unwrap();
    let count = || fs::read_dir(dir.path()).unwrap().count();
    let [one, two] = ["garbage", "trap-third"].map(|name| component(&format!("faulty/{name}")));
    load(&plugins, &one).await.unwrap();
    let loaded = load(&plugins, &two).await.unwrap();
    fs::write(dir.path().join("left.tmp"), "").unwrap();
    assert_eq!(count(), 5);
    plugins.prune_compiled(HashSet::from([sha256_hex(&one), sha256_hex(&two)])).await;
    assert_eq!(count(), 4);
    plugins.prune_compiled(HashSet::from([sha256_hex(&two)])).await;
    assert_eq!(count(), 3);
    plugins.remove_compiled(&sha256_hex(&two)).await;
    assert_eq!(count(), 2);
    // A plugin that is already loaded keeps working.
    let filter = plugins.configure(&"t1".into(), &loaded, "", 1).await.unwrap();
    assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(true)]);
    let foreign = replace_name(&one, "tidegate:plugin/transforming@1.6.0", "somebody:plugin/transforming@1.6.0");
    load(&plugins, &foreign).await.unwrap_err();
    assert_eq!(count(), 2, "a rejected component leaves no file behind");
}
