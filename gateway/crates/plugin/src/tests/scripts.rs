//! Tests of JavaScript plugins.

use std::time::Instant;

use super::*;

/// Runs a filter script on one message of type `t` with this body.
async fn filter_once(plugins: &Plugins, text: &str, settings: &str, body: &str) -> Result<bool, PluginFault> {
    let script = script(plugins, World::Filter, text).await.unwrap();
    let filter = configure(plugins, &script, settings).await;
    run_filter(plugins, &filter, vec![message("t", body)]).await.remove(0)
}

#[tokio::test]
async fn accepts_common_function_forms() {
    let plugins = start(&default_limits());
    for text in [
        "(message, settings) => message.body.n > settings.limit",
        "(message, settings) => message.body.n > settings.limit;\n",
        "function (message, settings) {\n  return message.body.n > settings.limit;\n}",
        "// too warm?\nfunction tooWarm({ body }, { limit }) { return body.n > limit } // done",
        "export default (message, settings) => message.body.n > settings.limit;",
        "var f=(m,s)=>m.body.n>s.limit;export{f as default};",
        "export const limit = 4;\nexport default function(m){return m.body.n>limit}const after = 1",
        "import * as gateway from 'tidegate'\nexport default (m, s) => gateway && m.body.n > s.limit",
        "export default function () { return (m, s) => m.body.n > s.limit }()",
        "const over = (n, limit) => n > limit;\nexport default function (m, s) { return over(m.body.n, s.limit) }\n",
    ] {
        for (n, passes) in [(5, true), (3, false)] {
            let result = filter_once(&plugins, text, r#"{"limit":4}"#, &format!(r#"{{"n":{n}}}"#)).await;
            assert_eq!(result, Ok(passes), "{text}");
        }
    }
    let reads_metadata = "({ api, source, type, action, time }) =>
        [api, source, type, action, time].join() === 'measurements,17,t,CREATE,2026-11-30T00:00:00Z'";
    assert_eq!(filter_once(&plugins, reads_metadata, "null", "{}").await, Ok(true));
    for (truthy, passes) in [("1", true), ("'a'", true), ("{}", true), ("0", false), ("null", false), ("''", false)] {
        assert_eq!(filter_once(&plugins, &format!("() => ({truthy})"), "null", "{}").await, Ok(passes), "{truthy}");
    }
    for (text, expected_error) in [
        ("(m) => { m.type }", "the function returned nothing; a filter returns whether the message passes"),
        ("(m) => Promise.resolve(true)", "the function returned a promise: it must not be async"),
    ] {
        let error = PluginFault::Refused(format!("TypeError: {expected_error}").into());
        assert_eq!(filter_once(&plugins, text, "null", "{}").await, Err(error), "{text}");
    }
    let ignores_body = "(m) => m.type === 't'";
    assert_eq!(
        filter_once(&plugins, ignores_body, "null", "no JSON").await,
        Ok(true),
        "a body that is not read is not parsed"
    );
}

#[tokio::test]
async fn script_errors_report_their_position() {
    let plugins = start(&default_limits());
    for (text, expected_error) in [
        ("(m) => m.a ==== 3", "SyntaxError: unexpected token in expression: '=' (line 1, column 15)"),
        ("(m) =>\n  m.a ==== 3", "SyntaxError: unexpected token in expression: '=' (line 2, column 10)"),
        (
            "\nexport default (m) =>\n  m.a ==== 3",
            "SyntaxError: unexpected token in expression: '=' (line 3, column 10)",
        ),
        ("(m) => {\n  if (m.a) {", "SyntaxError: the script ends too early (line 2, column 13); write"),
        ("export default (m) => {\n  return true;\n\n", "SyntaxError: the script ends too early (line 2, column 15)"),
        (
            "message.body.x > 1",
            "the script is no function: ReferenceError: message is not defined (line 1, column 1); write",
        ),
        ("module.exports = (m) => true", "write `export default` in place of `module.exports =`"),
        ("exports.main = (m) => true", "write `export default`"),
        ("export default () => true\nexport function* configure() {}", "`configure` must be an ordinary function"),
        (
            "const limit = 3;\n(m) => m.body.n > limit",
            "SyntaxError: unexpected token in expression: 'const' (line 1, column 1); write",
        ),
        ("", "the script is empty"),
        ("3", "the script is no function"),
        ("async (m) => true", "the function must be an ordinary one"),
        ("export const a = 1", "the script has no default export"),
        (
            "const a = null;\nconst b = a.c;\nexport default () => b",
            "TypeError: cannot read property 'c' of null (line 2, column 11)",
        ),
        (&format!("() => '{}'", "x".repeat(MAX_SCRIPT_BYTES)), "the script is longer than 1048576 bytes"),
    ] {
        let reason = script(&plugins, World::Filter, text).await.unwrap_err();
        assert!(reason.starts_with(expected_error), "{text:.60}: {reason}");
    }
}

#[tokio::test]
async fn only_the_gateways_module_can_be_imported() {
    let plugins = start(&default_limits());
    for text in [
        "import x from 'y';\nexport default () => x",
        "import { x } from \"y\";\n(m) => x",
        "const x = require('y');\nexport default () => x",
    ] {
        let reason = script(&plugins, World::Filter, text).await.unwrap_err();
        assert!(
            reason.contains("; only \"tidegate\" can be imported") && reason.contains("(line 1, column "),
            "{text}: {reason}"
        );
    }
}

#[tokio::test]
async fn script_can_reject_settings() {
    let plugins = start(&default_limits());
    for configure in [
        "export function configure(settings) { if (!settings.limit) throw new Error('limit: is missing') }",
        "export const configure = ({ limit }) => { if (!limit) throw 'limit: is missing' };",
    ] {
        let text = format!("{configure}\nexport default (m, {{ limit }}) => m.body.n > limit;\n");
        let script = script(&plugins, World::Filter, &text).await.unwrap();
        match plugins.configure(&"t1".into(), &script, r#"{"limits":4}"#, 1).await {
            Err(PluginError::Settings(text)) => assert_eq!(&*text, "limit: is missing"),
            outcome => panic!("{outcome:?}"),
        }
        assert_eq!(filter_once(&plugins, &text, r#"{"limit":4}"#, r#"{"n":5}"#).await, Ok(true), "{text}");
    }
    let broken = "export default () => true;\nexport function configure(settings) {\n  settings.a.b;\n}";
    let script = script(&plugins, World::Filter, broken).await.unwrap();
    match plugins.configure(&"t1".into(), &script, "{}", 1).await {
        Err(PluginError::Settings(text)) => {
            assert!(text.starts_with("TypeError: ") && text.contains("(line 3, "), "{text}");
        }
        outcome => panic!("{outcome:?}"),
    }
}

#[tokio::test]
async fn exception_fails_only_its_message() {
    let plugins = start(&default_limits());
    let text = "let calls = 0;\nexport default (m) => {\n  calls += 1;\n  return m.body.a.b === calls;\n}";
    let script = script(&plugins, World::Filter, text).await.unwrap();
    let filter = configure(&plugins, &script, "null").await;
    let batch = [r#"{"a":{"b":1}}"#, "{}", r#"{"a":{"b":3}}"#, "no JSON"].map(|body| message("", body)).to_vec();
    let results = run_filter(&plugins, &filter, batch).await;
    let fault = |text: &str| Err(PluginFault::Refused(text.into()));
    // The count shows that the instance survived.
    assert_eq!(results[..2], [Ok(true), fault("TypeError: cannot read property 'b' of undefined (line 4, column 10)")]);
    assert_eq!(results[2], Ok(true));
    assert!(matches!(&results[3], Err(PluginFault::Refused(text)) if text.starts_with("SyntaxError")), "{results:?}");
}

// The instance and its state survive.
#[tokio::test]
async fn any_thrown_or_returned_value_fails_only_its_message() {
    let plugins = start(&default_limits());
    for (world, text) in [
        (World::Filter, "throw { toString() { throw 1 }, toJSON() { throw 1 } }"),
        (World::Filter, "throw Object.assign(Object.create(null), { get a() { throw 1 } })"),
        (World::Filter, "const e = new Error('e'); e.name = Symbol('s'); throw e"),
        (World::Filter, "const e = new Error('e'); Object.defineProperty(e, 'stack', { get() { throw 1 } }); throw e"),
        (World::Filter, "throw Symbol('s')"),
        (World::Filter, "settings.limit = 1; return true"),
        (World::Transform, "const array = new Uint8Array(4); array.buffer.transfer(); return array"),
        (World::Transform, "return { toJSON() { throw 1 } }"),
    ] {
        let text = format!(
            "let calls = 0;\nexport default ({{ body }}, settings) => {{ calls++; if (body.bad) {{ {text} }} return \
             calls > 1 ? body : null }}"
        );
        let script = script(&plugins, world, &text).await.unwrap();
        let configured = configure(&plugins, &script, r#"{"limit":0}"#).await;
        let messages = [r#"{"bad":1}"#, "{}"].map(|body| message("t", body)).to_vec();
        let results: Vec<Result<(), PluginFault>> = match world {
            World::Filter => run_filter(&plugins, &configured, messages)
                .await
                .into_iter()
                .map(|result| result.map(|passes| assert!(passes)))
                .collect(),
            _ => run_transform(&plugins, &configured, messages)
                .await
                .into_iter()
                .map(|result| result.map(drop))
                .collect(),
        };
        assert!(matches!(results[..], [Err(PluginFault::Refused(_)), Ok(())]), "{text}: {results:?}");
    }
}

#[tokio::test]
async fn rejects_unusable_scripts_and_uses_message_time_as_now() {
    let plugins = start(&default_limits());
    for (text, reason) in [
        ("class Filter {}", "nor a class"),
        ("(message, settings = {}, state) => true", "a third parameter"),
        ("(message, settings, state = {}) => true", "a third parameter"),
    ] {
        let error = script(&plugins, World::Filter, text).await.unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
    let bare_parameter = script(&plugins, World::Transform, "m => ({...m, a: 1, b: 2})").await;
    assert!(bare_parameter.is_ok(), "{bare_parameter:?}");
    let with_bom = script(&plugins, World::Filter, "\u{feff}export default () => true").await;
    assert!(with_bom.is_ok(), "{with_bom:?}");
    let text = "() => Date.now() === Date.UTC(2026, 10, 30, 8) && new Date().getUTCHours() === 8";
    let script = script(&plugins, World::Filter, text).await.unwrap();
    let filter = configure(&plugins, &script, "null").await;
    let with_time = |time: &str| Arc::new(Message { time: time.into(), ..(*message("t", "{}")).clone() });
    let times = ["20261130T080000Z", "2026-11-30T08Z", "2026-11-30t08:00:00z", "2026-11-30T09:00:00+0100"];
    let results = run_filter(&plugins, &filter, times.map(with_time).to_vec()).await;
    assert_eq!(results, [Ok(true), Ok(true), Ok(true), Ok(true)]);
}

#[tokio::test]
async fn sandbox_provides_common_globals_and_enforces_limits() {
    let plugins = start(&default_limits());
    for text in [
        "() => { console.log('a', {}, null, undefined, 1n, new Error('e')); console.error(); return true }",
        "() => Date.now() === Date.parse('2026-11-30T00:00:00Z') && new Date().getFullYear() === 2026",
        "() => new Date(0).getTime() === 0 && new Date() instanceof Date && typeof Date() === 'string'",
        "() => Math.random() < 1",
        "() => crypto.randomUUID() !== crypto.randomUUID() && /^[\\da-f-]{14}4[\\da-f-]{21}$/.test(crypto.randomUUID())",
        "() => new TextDecoder().decode(Buffer.from('ä')) === 'ä' && Buffer.allocUnsafe(3).write('aää') === 3",
        "() => JSON.stringify(new TextEncoder().encodeInto('aä€', new Uint8Array(5))) === '{\"read\":2,\"written\":3}'",
        "() => console.log('\\ud800') === undefined",
    ] {
        assert_eq!(filter_once(&plugins, text, "null", "{}").await, Ok(true), "{text}");
    }
    let lone_surrogate = filter_once(&plugins, "() => { throw new Error('\\ud800') }", "null", "{}").await;
    assert_eq!(lone_surrogate, Err(PluginFault::Refused("Error: \u{fffd} (line 1, column 19)".into())));
    let recursion = filter_once(&plugins, "() => { const f = () => 1 + f(); return f() }", "null", "{}").await;
    assert!(matches!(recursion, Err(PluginFault::Trap(_))), "{recursion:?}");
    let greedy = "() => { const held = []; for (;;) held.push(new Array(1000).fill(0)) }";
    assert_eq!(filter_once(&plugins, greedy, "null", "{}").await, Err(PluginFault::Memory));
    let short_timeout = start(&PluginLimits { call_ms: 50, ..default_limits() });
    assert_eq!(filter_once(&short_timeout, "() => { for (;;); }", "null", "{}").await, Err(PluginFault::Deadline));
}

/// Takes a few tenths of a second to configure, but almost no time per call.
const SLOW_SCRIPT: &str = "let n = 0;\nfor (let i = 0; i < 5_000_000; i++) n += i;\nexport default () => true;";

#[tokio::test]
async fn slow_configuration_is_allowed_and_isolated() {
    let plugins = start(&PluginLimits { call_ms: 50, configure_ms: 30_000, ..small_limits() });
    let slow = script(&plugins, World::Filter, SLOW_SCRIPT).await.unwrap();
    let slow = configure(&plugins, &slow, "null").await;
    let healthy = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    assert!(run_transform(&plugins, &healthy, messages(1)).await[0].is_ok());
    let filtered = async { (run_filter(&plugins, &slow, messages(1)).await, Instant::now()) };
    let transformed = async { (run_transform(&plugins, &healthy, messages(1)).await, Instant::now()) };
    let ((filtered, slow_done), (transformed, fast_done)) = tokio::join!(filtered, transformed);
    assert!(filtered == [Ok(true)] && transformed[0].is_ok(), "{filtered:?}");
    assert!(fast_done < slow_done, "the later call finishes first");
    assert_eq!(plugins.usage(&"t1".into(), slow.plugin().id()).faults, [0; PluginFault::KINDS.len()]);
    let short_timeout = start(&PluginLimits { configure_ms: 1, call_ms: 1, ..small_limits() });
    let error = script(&short_timeout, World::Filter, SLOW_SCRIPT).await.unwrap_err();
    assert!(error.contains("exceeded its time limit while the script was compiled"), "{error}");
}

#[tokio::test]
async fn scripts_have_their_own_memory_limit() {
    // Allocates about 12 MB.
    let allocating =
        "() => { const held = []; for (let n = 0; n < 1500; n++) held.push(new Array(1000).fill(0)); return true }";
    let tight = PluginLimits { script_memory_bytes: 8 << 20, ..default_limits() };
    assert_eq!(filter_once(&start(&tight), allocating, "null", "{}").await, Err(PluginFault::Memory));
    let generous = PluginLimits { memory_bytes: 1 << 20, ..default_limits() };
    assert_eq!(filter_once(&start(&generous), allocating, "null", "{}").await, Ok(true));
}

#[tokio::test]
async fn third_parameter_keeps_state_per_source() {
    let plugins = start(&default_limits());
    let text = "(m, settings, state) => (state.n = (state.n ?? 0) + 1) % settings.every === 1";
    let script = script(&plugins, World::Filter, text).await.unwrap();
    let from = |source: &str| {
        let Message { tenant, api, action, kind, time, body, .. } = (*message("t", "{}")).clone();
        Arc::new(Message { tenant, api, action, kind, time, body, source: source.into(), record: None })
    };
    let batch = || ["1", "2", "1", "1", "2"].map(from).to_vec();
    let first = configure(&plugins, &script, r#"{"every":2}"#).await;
    assert_eq!(run_filter(&plugins, &first, batch()).await, [true, true, false, true, false].map(Ok));
    let second = with_memory(plugins.configure(&"t1".into(), &script, r#"{"every":2}"#, 2).await.unwrap());
    assert_eq!(
        run_filter(&plugins, &second, batch()).await,
        [true, true, false, true, false].map(Ok),
        "another subscription"
    );
    assert_eq!(
        run_filter(&plugins, &first, vec![from("1"), from("2")]).await,
        [false, true].map(Ok),
        "the state is kept"
    );
}

// The cache holds only one of the hundred instances.
#[tokio::test]
async fn script_instance_is_reused_for_other_settings() {
    let plugins = start(&PluginLimits { instances: 1, ..default_limits() });
    let script = script(&plugins, World::Filter, "({ type }, { number }) => type === `t${number}`").await.unwrap();
    let mut filters = Vec::new();
    for number in 0..100 {
        filters.push(configure(&plugins, &script, &format!(r#"{{"number":{number}}}"#)).await);
    }
    for kind in 0..5 {
        let batches =
            filters.iter().map(|filter| (filter.clone(), messages_of_types([&*format!("t{kind}")]))).collect();
        let results =
            plugins.filter_uncached(batches).await.into_iter().flat_map(|batch_results| batch_results.per_message);
        let passing: Vec<_> = results.enumerate().filter(|(_, verdict)| *verdict == Ok(true)).collect();
        assert_eq!(passing, [(kind, Ok(true))]);
    }
    let PluginUsage { instances, calls, .. } = plugins.usage(&"t1".into(), script.id());
    assert!(calls == 500 && instances <= 500 / 8, "{instances} instances for {calls} calls");
}

#[tokio::test]
async fn script_transforms_bodies() {
    let plugins = start(&default_limits());
    for (text, expected) in [
        ("(m) => ({ celsius: m.body.f - 32 })", Ok(r#"{"celsius":68}"#)),
        ("(m) => { m.body.g = 'ä'; return m.body }", Ok(r#"{"f":100,"g":"ä"}"#)),
        ("(m) => { m.body.g = 1; return m }", Ok(r#"{"f":100,"g":1}"#)),
        ("(m) => m", Ok(r#"{"f": 100}"#)),
        ("(m) => 'F,' + m.body.f", Ok("F,100")),
        ("() => new Uint8Array([65, 66])", Ok("AB")),
        ("() => '\\ud800'", Ok("\u{fffd}")),
        ("(m) => [m.body.f]", Ok("[100]")),
        ("(m) => { m.body = { g: m.body.f }; return m }", Ok(r#"{"g":100}"#)),
        ("() => new Uint8Array([10, 9, 49]).buffer", Ok("\n\t1")),
        (
            "(m) => ({ ...m, time: 1 })",
            Ok(r#"{"api":"measurements","source":"17","type":"t","action":"CREATE","time":1,"body":{"f":100}}"#),
        ),
    ] {
        let script = script(&plugins, World::Transform, text).await.unwrap();
        let transform = configure(&plugins, &script, "null").await;
        let transformed = run_transform(&plugins, &transform, vec![message("t", r#"{"f": 100}"#)]).await.remove(0);
        assert_eq!(transformed, expected.map(|body| Bytes::from(body.to_owned())), "{text}");
    }
    for (text, what) in [
        ("(m) => { m.body.f }", "nothing"),
        ("(m) => 1", "a number"),
        ("(m) => true", "a boolean"),
        ("(m) => null", "null"),
        ("(m) => () => m", "a function"),
        ("(m) => 1n", "a bigint"),
        ("(m) => Promise.resolve(m)", "a promise: it must not be async"),
    ] {
        let script = script(&plugins, World::Transform, text).await.unwrap();
        let transform = configure(&plugins, &script, "null").await;
        let transformed = run_transform(&plugins, &transform, messages(1)).await.remove(0);
        let expected_error = format!("TypeError: the function returned {what}");
        assert!(
            matches!(&transformed, Err(PluginFault::Refused(text)) if text.starts_with(&expected_error)),
            "{text}: {transformed:?}"
        );
    }
}

/// The gateway finds the values of an unread measurement. Assigning the body makes the script find them itself.
#[tokio::test]
async fn the_gateway_and_the_script_find_the_same_values() {
    let plugins = start(&small_limits());
    let text = "let earlier; export default (message) => {
        const describe = (m) => JSON.stringify([Object.entries(m.values), m.units, Object.isFrozen(m.values)]);
        if (message.type === 'keep') return (earlier = message);
        const read = [describe(earlier), describe(message)];
        earlier.body = earlier.body;
        message.body = message.body;
        if (String(read) !== String([describe(earlier), describe(message)])) throw String(read);
        return true;
    }";
    let filter = configure(&plugins, &script(&plugins, World::Filter, text).await.unwrap(), "null").await;
    let message = |kind: &str, body: &'static str| {
        Arc::new(Message { kind: Some(kind.into()), ..Message::example(body.as_bytes().into()) })
    };
    let mut batch = vec![message("keep", r#"{"old":{"old":{"value":1}}}"#)];
    batch.extend(
        [
            r#"{"t":{"t":{"value":21.50,"unit":"°C"},"b":{"value":-1e3}},"source":{"x":{"value":1}},"a":[{"value":1}]}"#,
            r#"{"t":{"s":"text","n":null,"l":[1],"q":{"value":"1"},"o":{"value":{}}},"n":null}"#,
            r#"{"a.b":{"a.b":{"value":1}},"c":{"c":{"value":3}},"a":{"b":{"value":2}},"\u0071\"":{"x":{"value":4}}}"#,
            r#"{"z":{"z":{"value":1}},"2":{"x":{"value":2}},"1":{"1":{"value":3}}}"#,
            r#"{"t":{"t":{"value":1,"value":2}},"t":{"u":{"value":3}}}"#,
            r#"{"__proto__":{"__proto__":{"value":1}}}"#,
            "{}",
            r#"[{"a":{"value":1}}]"#,
        ]
        .map(|body| message("compare", body)),
    );
    assert_eq!(run_filter(&plugins, &filter, batch.clone()).await, vec![Ok(true); batch.len()]);
}
