//! Tests of the built-in plugins: their test vectors, the verdict cache, and the cache of compiled code.

use tidegate_base::config::PluginEngine;

use super::*;
use crate::loading::compiler::CompilePriority;
use crate::loading::wasm_source::WasmSource;

#[derive(Deserialize)]
struct FilterVector {
    name: String,
    settings: String,
    error: Option<String>,
    #[serde(default)]
    messages: Vec<TypeAndVerdict>,
}

#[derive(Deserialize)]
struct TypeAndVerdict {
    r#type: String,
    passes: bool,
}

#[tokio::test]
async fn type_filter_passes_its_vectors() {
    check_filter_vectors(&start_components()).await;
}

async fn check_filter_vectors(plugins: &Plugins) {
    let vectors = vectors("type-filter");
    let vectors: Vec<FilterVector> = serde_json::from_slice(&vectors).unwrap();
    assert!(!vectors.is_empty());
    for FilterVector { name, settings, error, messages } in vectors {
        match (plugins.configure(&"t1".into(), plugins.built_in(FILTER), &settings, 1).await, error) {
            (Ok(instance), None) => {
                let batch = messages.iter().map(|m| message(&m.r#type, "{}")).collect();
                let expected: Vec<_> = messages.iter().map(|m| Ok(m.passes)).collect();
                assert_eq!(run_filter(plugins, &instance, batch).await, expected, "{name}");
            }
            (Err(PluginError::Settings(text)), Some(expected)) => {
                assert_eq!(*text, *expected, "{name}");
            }
            (outcome, _) => panic!("{name}: {outcome:?}"),
        }
    }
}

#[derive(Deserialize)]
struct TransformVector {
    name: String,
    settings: String,
    error: Option<String>,
    #[serde(default)]
    messages: Vec<ApiAndBodies>,
}

#[derive(Deserialize)]
struct ApiAndBodies {
    api: String,
    body: String,
    expected: Option<String>,
    error: Option<String>,
}

#[tokio::test]
async fn fragments_to_copy_passes_its_vectors() {
    check_transform_vectors(&start_components()).await;
}

async fn check_transform_vectors(plugins: &Plugins) {
    let vectors = vectors("fragments-to-copy");
    let vectors: Vec<TransformVector> = serde_json::from_slice(&vectors).unwrap();
    assert!(!vectors.is_empty());
    for TransformVector { name, settings, error, messages } in vectors {
        match (plugins.configure(&"t1".into(), plugins.built_in(TRANSFORM), &settings, 1).await, error) {
            (Ok(instance), None) => {
                let batch = messages.iter().map(|m| with_api(&m.api, &m.body)).collect();
                let results = run_transform(plugins, &instance, batch).await;
                assert_eq!(results.len(), messages.len());
                for (result, m) in results.into_iter().zip(messages) {
                    assert_eq!(result, expected(&m), "{name}: {}", m.body);
                }
            }
            (Err(PluginError::Settings(text)), Some(expected)) => {
                assert_eq!(*text, *expected, "{name}");
            }
            (outcome, _) => panic!("{name}: {outcome:?}"),
        }
    }
}

fn expected(vector: &ApiAndBodies) -> Result<Bytes, PluginFault> {
    match (&vector.expected, &vector.error) {
        (Some(body), _) if body.contains(char::is_control) => {
            let mut line = Vec::new();
            tidegate_base::json::write_one_line(body, &mut line);
            Ok(line.into())
        }
        (Some(body), _) => Ok(Bytes::copy_from_slice(body.as_bytes())),
        (None, error) => Err(PluginFault::Refused(error.clone().unwrap().into())),
    }
}

#[tokio::test]
async fn long_batches_keep_their_order() {
    let plugins = start(&default_limits());
    let a = instance(&plugins, FILTER, "'a'").await;
    let b = instance(&plugins, FILTER, "'b'").await;
    let large = format!(r#"{{"x":"{}"}}"#, "x".repeat(100_000));
    let batch: Vec<_> = (0..600)
        .map(|i| message(if i % 7 == 0 { "a" } else { "b" }, if i % 50 == 0 { &large } else { "{}" }))
        .collect();
    let results = plugins.filter_uncached(vec![(a, batch.clone()), (b.clone(), Vec::new()), (b, batch)]).await;
    assert_eq!(results.iter().map(|batch_results| batch_results.per_message.len()).collect::<Vec<_>>(), [600, 0, 600]);
    for (i, (a, b)) in results[0].per_message.iter().zip(&results[2].per_message).enumerate() {
        assert_eq!((a, b), (&Ok(i % 7 == 0), &Ok(i % 7 != 0)), "{i}");
    }
}

#[tokio::test]
async fn cached_verdicts_need_no_call() {
    let plugins = start(&default_limits());
    let a = instance(&plugins, FILTER, "'a'").await;
    assert_eq!(
        run_filter_cached(&plugins, &a, messages_of_types(["a", "b", ""])).await,
        [Ok(true), Ok(false), Ok(false)]
    );
    let same = instance(&plugins, FILTER, "'a'").await;
    let other = instance(&plugins, FILTER, "'b'").await;
    // After the stop, only cached verdicts are available.
    plugins.stop();
    for instance in [&a, &same] {
        let cached = run_filter_cached(&plugins, instance, messages_of_types(["", "b", "a", "a"])).await;
        assert_eq!(cached, [Ok(false), Ok(false), Ok(true), Ok(true)]);
    }
    let uncached = [Err(PluginFault::Stopped)];
    assert_eq!(run_filter_cached(&plugins, &other, messages_of_types(["a"])).await, uncached);
    assert_eq!(run_filter_cached(&plugins, &a, messages_of_types(["c"])).await, uncached);
    assert_eq!(run_filter_cached(&plugins, &a, vec![with_api("events", "{}")]).await, uncached);
}

// A tenant may have a type filter for each of its subscriptions.
#[tokio::test]
async fn each_filter_is_called_once_per_kind() {
    let plugins = start(&PluginLimits { instances: 4, ..default_limits() });
    let mut filters = Vec::new();
    for number in 0..200 {
        filters.push(instance(&plugins, FILTER, &format!("'t{number}'")).await);
    }
    let calls = || plugins.usage(&"t1".into(), plugins.built_in(FILTER).id()).calls;
    for kind in ["t1", "t2", "t1", "t2", "t1"] {
        let message = messages_of_types([kind]);
        let batches = filters.iter().map(|filter| (filter.clone(), message.clone())).collect();
        let results = plugins.filter(batches).await.into_iter().flat_map(|batch_results| batch_results.per_message);
        assert_eq!(results.filter(|verdict| *verdict == Ok(true)).count(), 1);
    }
    assert_eq!(calls(), 400);
    let cached = plugins.cached_verdicts(&message("t2", "{}"));
    let passing = |filter: &&PluginInstance| plugins.cached_verdict(&cached, filter) == Some(true);
    assert_eq!(filters.iter().filter(passing).collect::<Vec<_>>(), [&filters[2]]);
}

// With plain LRU, cycling through all instances would miss the cache every time.
#[tokio::test]
async fn cache_keeps_instances_when_over_capacity() {
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
    let plugins = start(&PluginLimits { instances: 40 * workers, ..default_limits() });
    let mut filters = Vec::new();
    for number in 0..44 * workers {
        filters.push(instance(&plugins, FILTER, &format!("'t{number}'")).await);
    }
    const ROUNDS: usize = 10;
    for _ in 0..ROUNDS {
        let batches = filters.iter().map(|filter| (filter.clone(), messages(1))).collect();
        assert!(
            plugins.filter_uncached(batches).await.iter().all(|batch_results| batch_results.per_message == [Ok(false)])
        );
    }
    let created = plugins.usage(&"t1".into(), plugins.built_in(FILTER).id()).instances;
    let total_calls = (ROUNDS * filters.len()) as u64;
    assert!(created < total_calls / 2, "{created} instances for {total_calls} calls");
    assert!(plugins.live_instances() <= 40 * workers);
}

#[tokio::test]
async fn cached_verdicts_equal_direct_verdicts() {
    let plugins = start(&default_limits());
    for settings in ["'a'", "'a' or 'b'"] {
        let filter = instance(&plugins, FILTER, settings).await;
        for round in 0..40 {
            let types = (0..5).map(|index| ["a", "b", "c", ""][(round * 7 + index * round) % 4]);
            let batch = messages_of_types(types);
            let results = run_filter(&plugins, &filter, batch.clone()).await;
            assert_eq!(run_filter_cached(&plugins, &filter, batch).await, results, "{settings}");
        }
    }
}

#[tokio::test]
async fn invalid_settings_are_rejected() {
    let plugins = start(&PluginLimits { settings_bytes: 100, ..default_limits() });
    for (settings, reason) in [
        ("'a", "typeFilter: the quote at character 1 is never closed"),
        (&*"a".repeat(101), "the settings are longer than 100 bytes"),
    ] {
        let errors = [
            plugins.configure(&"t1".into(), plugins.built_in(FILTER), settings, 1).await.err(),
            plugins.run_trials(&"t1".into(), plugins.built_in(FILTER), settings, messages(1)).await.err(),
        ];
        for error in errors {
            assert!(matches!(&error, Some(PluginError::Settings(text)) if **text == *reason), "{error:?}");
        }
    }
    assert_eq!(plugins.live_instances(), 0);
}

#[tokio::test]
async fn second_start_compiles_nothing() {
    let dir = TempDir::new().unwrap();
    let cache = dir.path().join("compiled");
    let restart = || Plugins::start(&small_limits(), &Compiler::InProcess, &cache, None).unwrap().compiled_count();
    assert_eq!((restart(), restart()), (2, 0));

    let files: Vec<PathBuf> = fs::read_dir(&cache).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(files.len(), 2);
    let mut damaged = fs::read(&files[0]).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    fs::write(&files[0], &damaged).unwrap();
    assert_eq!((restart(), restart()), (1, 0), "a flipped bit");
    fs::copy(&files[0], &files[1]).unwrap();
    assert_eq!((restart(), restart()), (1, 0), "another component's file");
    fs::write(&files[0], "").unwrap();
    assert_eq!((restart(), restart()), (1, 0), "an empty file");
    make_world_writable(&files[0]);
    assert_eq!((restart(), restart()), (1, 0), "a file that others may write");
}

#[tokio::test]
async fn cached_built_in_plugin_is_not_decompressed() {
    let dir = TempDir::new().unwrap();
    let plugins = Plugins::start(&small_limits(), &Compiler::InProcess, dir.path(), None).unwrap();
    let loader = &plugins.0.loader;
    let id = PluginId::built_in(FILTER.name());
    let unreadable = || WasmSource::Embedded { name: FILTER.name(), gzip: b"not gzip" };
    assert_eq!(loader.load_blocking(&id, &unreadable()).unwrap().world(), World::Filter);
    assert_eq!(loader.load(id, unreadable(), CompilePriority::Normal).await.unwrap().world(), World::Filter);
    loader.precompile(FILTER.name(), unreadable()).await.unwrap();
    assert_eq!(plugins.compiled_count(), 2, "only the start compiles");
}

fn make_world_writable(path: &Path) {
    use std::os::unix::fs::PermissionsExt as _;
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    fs::set_permissions(path, fs::Permissions::from_mode(0o666)).unwrap();
}

#[tokio::test]
async fn plugins_run_without_a_cache_directory() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    let plugins = Plugins::start(&small_limits(), &Compiler::InProcess, &file.join("cache"), None).unwrap();
    let filter = instance(&plugins, FILTER, "'a'").await;
    assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(true)]);
}

#[tokio::test]
async fn built_in_plugins_are_found_by_name() {
    let plugins = start(&small_limits());
    for plugin in BuiltInPlugin::ALL {
        assert_eq!(&plugins.load_built_in(plugin.name()).await.unwrap().unwrap(), plugins.built_in(plugin));
    }
    assert!(plugins.load_built_in("nobody").await.is_none());
}

fn interpreted() -> PluginLimits {
    PluginLimits { engine: PluginEngine::Pulley, ..default_limits() }
}

#[tokio::test]
async fn interpreter_gives_the_same_results() {
    let plugins = start(&interpreted());
    check_filter_vectors(&plugins).await;
    check_transform_vectors(&plugins).await;
    let looping = start_with_replacement(&PluginLimits { call_ms: 50, ..interpreted() }, FILTER, "loop");
    let filter = instance(&looping, FILTER, "").await;
    assert_eq!(run_filter(&looping, &filter, messages(2)).await, vec![Err(PluginFault::Deadline); 2]);
    let script = script(&plugins, World::Filter, "(message) => message.body.n > 1").await.unwrap();
    let filter = configure(&plugins, &script, "null").await;
    let batch = (0..20).map(|n| message("", &format!(r#"{{"n":{n}}}"#))).collect();
    let expected: Vec<_> = (0..20).map(|n| Ok(n > 1)).collect();
    assert_eq!(run_filter(&plugins, &filter, batch).await, expected, "over several calls");
}

#[test]
fn native_and_interpreted_code_are_cached_separately() {
    let dir = TempDir::new().unwrap();
    let compiled = |engine| {
        let limits = PluginLimits { engine, ..small_limits() };
        Plugins::start(&limits, &Compiler::InProcess, dir.path(), None).unwrap().compiled_count()
    };
    let [pulley, cranelift] = [PluginEngine::Pulley, PluginEngine::Cranelift];
    assert_eq!([pulley, cranelift, pulley, cranelift, PluginEngine::Auto].map(compiled), [2, 2, 0, 0, 0]);
}
