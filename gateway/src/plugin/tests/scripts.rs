//! Tests of JavaScript plugins.

use std::time::Instant;

use super::*;

/// Runs a filter script on one message of type `t` with this body.
async fn verdict(plugins: &Plugins, text: &str, settings: &str, body: &str) -> Result<bool, Fault> {
    let script = script(plugins, World::Filter, text).await.unwrap();
    let filter = configure(plugins, &script, settings).await;
    judge(plugins, &filter, vec![message("t", body)]).await.remove(0)
}

#[tokio::test]
async fn scripts_are_written_as_people_write_functions() {
    let plugins = start(&PluginLimits::default());
    for text in [
        "(message, settings) => message.body.n > settings.limit",
        "(message, settings) => message.body.n > settings.limit;\n",
        "function (message, settings) {\n  return message.body.n > settings.limit;\n}",
        "// too warm?\nfunction tooWarm({ body }, { limit }) { return body.n > limit } // done",
        "export default (message, settings) => message.body.n > settings.limit;",
        "const over = (n, limit) => n > limit;\nexport default function (m, s) { return over(m.body.n, s.limit) }\n",
    ] {
        for (n, passes) in [(5, true), (3, false)] {
            let said = verdict(&plugins, text, r#"{"limit":4}"#, &format!(r#"{{"n":{n}}}"#)).await;
            assert_eq!(said, Ok(passes), "{text}");
        }
    }
    let sees = "({ api, source, type, action, time }) =>
        [api, source, type, action, time].join() === 'measurements,17,t,CREATE,2026-11-30T00:00:00Z'";
    assert_eq!(verdict(&plugins, sees, "null", "{}").await, Ok(true));
    for (truthy, passes) in [("1", true), ("'a'", true), ("{}", true), ("0", false), ("null", false), ("''", false)] {
        assert_eq!(verdict(&plugins, &format!("() => ({truthy})"), "null", "{}").await, Ok(passes), "{truthy}");
    }
    for (text, said) in [
        ("(m) => { m.type }", "the function returned nothing; a filter returns whether the message passes"),
        ("(m) => Promise.resolve(true)", "the function returned a promise: it must not be async"),
    ] {
        let refused = Fault::Refused(format!("TypeError: {said}").into());
        assert_eq!(verdict(&plugins, text, "null", "{}").await, Err(refused), "{text}");
    }
    let unread = "(m) => m.type === 't'";
    assert_eq!(verdict(&plugins, unread, "null", "no JSON").await, Ok(true), "a body that is not read is not parsed");
}

#[tokio::test]
async fn what_is_wrong_with_a_script_is_said_with_its_place() {
    let plugins = start(&PluginLimits::default());
    for (text, said) in [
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
        ("export default () => true\nexport async function configure() {}", "`configure` must be an ordinary function"),
        (
            "const limit = 3;\n(m) => m.body.n > limit",
            "SyntaxError: unexpected token in expression: 'const' (line 1, column 1); write",
        ),
        ("", "the script is empty"),
        ("3", "the script is no function"),
        ("async (m) => true", "the function must be an ordinary one"),
        ("export const a = 1", "SyntaxError"),
        ("const b = null.c;\nexport default () => b", "TypeError: cannot read property 'c' of null (line 1, column 1)"),
        (&format!("() => '{}'", "x".repeat(SCRIPT_BYTES)), "the script is longer than 262144 bytes"),
    ] {
        let reason = script(&plugins, World::Filter, text).await.unwrap_err();
        assert!(reason.starts_with(said), "{text:.60}: {reason}");
    }
}

#[tokio::test]
async fn nothing_can_be_imported() {
    let plugins = start(&PluginLimits::default());
    for text in [
        "import x from 'y';\nexport default () => x",
        "import { x } from \"y\";\n(m) => x",
        "const x = require('y');\nexport default () => x",
    ] {
        let reason = script(&plugins, World::Filter, text).await.unwrap_err();
        assert!(
            reason.ends_with("; nothing can be imported") && reason.contains("(line 1, column "),
            "{text}: {reason}"
        );
    }
}

#[tokio::test]
async fn a_script_may_refuse_settings() {
    let plugins = start(&PluginLimits::default());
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
        assert_eq!(verdict(&plugins, &text, r#"{"limit":4}"#, r#"{"n":5}"#).await, Ok(true), "{text}");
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
async fn an_exception_is_a_fault_of_its_message_alone() {
    let plugins = start(&PluginLimits::default());
    let text = "let calls = 0;\nexport default (m) => {\n  calls += 1;\n  return m.body.a.b === calls;\n}";
    let script = script(&plugins, World::Filter, text).await.unwrap();
    let filter = configure(&plugins, &script, "null").await;
    let batch = [r#"{"a":{"b":1}}"#, "{}", r#"{"a":{"b":3}}"#, "no JSON"].map(|body| message("", body)).to_vec();
    let answers = judge(&plugins, &filter, batch).await;
    let fault = |text: &str| Err(Fault::Refused(text.into()));
    // The count shows that the instance survived.
    assert_eq!(answers[..2], [Ok(true), fault("TypeError: cannot read property 'b' of undefined (line 4, column 10)")]);
    assert_eq!(answers[2], Ok(true));
    assert!(matches!(&answers[3], Err(Fault::Refused(text)) if text.starts_with("SyntaxError")), "{answers:?}");
}

// The instance and its state survive.
#[tokio::test]
async fn whatever_a_script_throws_or_returns_is_a_fault_of_one_message() {
    let plugins = start(&PluginLimits::default());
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
            "let calls = 0;\nexport default ({{ body }}, settings) => {{ calls++; if (body.bad) {{ {text} }} return calls > 1 ? body : null }}"
        );
        let script = script(&plugins, world, &text).await.unwrap();
        let used = configure(&plugins, &script, r#"{"limit":0}"#).await;
        let messages = [r#"{"bad":1}"#, "{}"].map(|body| message("t", body)).to_vec();
        let answers: Vec<Result<(), Fault>> = match world {
            World::Filter => judge(&plugins, &used, messages)
                .await
                .into_iter()
                .map(|answer| answer.map(|passes| assert!(passes)))
                .collect(),
            World::Transform | World::Metadata => {
                shape(&plugins, &used, messages).await.into_iter().map(|answer| answer.map(drop)).collect()
            }
        };
        assert!(matches!(answers[..], [Err(Fault::Refused(_)), Ok(())]), "{text}: {answers:?}");
    }
}

#[tokio::test]
async fn what_would_never_work_is_refused_and_now_is_the_time_of_the_message() {
    let plugins = start(&PluginLimits::default());
    for (text, reason) in [
        ("class Filter {}", "nor a class"),
        ("(message, settings = {}, state) => true", "a third parameter"),
        ("(message, settings, state = {}) => true", "a third parameter"),
    ] {
        let refused = script(&plugins, World::Filter, text).await.unwrap_err();
        assert!(refused.contains(reason), "{text}: {refused}");
    }
    let marked = script(&plugins, World::Filter, "\u{feff}export default () => true").await;
    assert!(marked.is_ok(), "{marked:?}");
    let text = "() => Date.now() === Date.UTC(2026, 10, 30, 8) && new Date().getUTCHours() === 8";
    let script = script(&plugins, World::Filter, text).await.unwrap();
    let filter = configure(&plugins, &script, "null").await;
    let of_time = |time: &str| Arc::new(Message { time: time.into(), ..(*message("t", "{}")).clone() });
    let times = ["20261130T080000Z", "2026-11-30T08Z", "2026-11-30t08:00:00z", "2026-11-30T09:00:00+0100"];
    let answers = judge(&plugins, &filter, times.map(of_time).to_vec()).await;
    assert_eq!(answers, [Ok(true), Ok(true), Ok(true), Ok(true)]);
}

#[tokio::test]
async fn what_a_sandbox_lacks_harms_no_script() {
    let plugins = start(&PluginLimits::default());
    for text in [
        "() => { console.log('a', {}, null, undefined, 1n, new Error('e')); console.error(); return true }",
        "() => Date.now() === Date.parse('2026-11-30T00:00:00Z') && new Date().getFullYear() === 2026",
        "() => new Date(0).getTime() === 0 && new Date() instanceof Date && typeof Date() === 'string'",
        "() => Math.random() < 1",
        "() => console.log('\\ud800') === undefined",
    ] {
        assert_eq!(verdict(&plugins, text, "null", "{}").await, Ok(true), "{text}");
    }
    let half = verdict(&plugins, "() => { throw new Error('\\ud800') }", "null", "{}").await;
    assert_eq!(half, Err(Fault::Refused("Error: \u{fffd} (line 1, column 19)".into())));
    let recursion = verdict(&plugins, "() => { const f = () => 1 + f(); return f() }", "null", "{}").await;
    assert!(matches!(recursion, Err(Fault::Trap(_))), "{recursion:?}");
    let greedy = "() => { const held = []; for (;;) held.push(new Array(1000).fill(0)) }";
    let patient = start(&PluginLimits { call_ms: 10_000, ..PluginLimits::default() });
    assert_eq!(verdict(&patient, greedy, "null", "{}").await, Err(Fault::Memory));
    assert_eq!(verdict(&plugins, "() => { for (;;); }", "null", "{}").await, Err(Fault::Deadline));
}

/// Takes a few tenths of a second to configure, but almost no time per call.
const SLOW: &str = "let n = 0;\nfor (let i = 0; i < 5_000_000; i++) n += i;\nexport default () => true;";

#[tokio::test]
async fn who_takes_long_to_be_configured_may_and_holds_up_nobody() {
    let plugins = start(&PluginLimits { configure_ms: 30_000, ..quick() });
    let slow = script(&plugins, World::Filter, SLOW).await.unwrap();
    let slow = configure(&plugins, &slow, "null").await;
    let sound = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    assert!(shape(&plugins, &sound, messages(1)).await[0].is_ok());
    let judged = async { (judge(&plugins, &slow, messages(1)).await, Instant::now()) };
    let shaped = async { (shape(&plugins, &sound, messages(1)).await, Instant::now()) };
    let ((judged, late), (shaped, soon)) = tokio::join!(judged, shaped);
    assert!(judged == [Ok(true)] && shaped[0].is_ok(), "{judged:?}");
    assert!(soon < late, "the later call finishes first");
    assert_eq!(plugins.usage(&"t1".into(), slow.plugin().id()).faults, [0; Fault::KINDS.len()]);
    let hasty = start(&PluginLimits { configure_ms: 1, ..quick() });
    let refused = script(&hasty, World::Filter, SLOW).await.unwrap_err();
    assert!(refused.contains("exceeded its time limit while the script was compiled"), "{refused}");
}

#[tokio::test]
async fn scripts_have_a_limit_of_their_own_on_memory() {
    // Allocates about 12 MB.
    let holds =
        "() => { const held = []; for (let n = 0; n < 1500; n++) held.push(new Array(1000).fill(0)); return true }";
    let tight = PluginLimits { script_memory_bytes: 8 << 20, call_ms: 2000, ..PluginLimits::default() };
    assert_eq!(verdict(&start(&tight), holds, "null", "{}").await, Err(Fault::Memory));
    let roomy = PluginLimits { memory_bytes: 1 << 20, call_ms: 2000, ..PluginLimits::default() };
    assert_eq!(verdict(&start(&roomy), holds, "null", "{}").await, Ok(true));
}

#[tokio::test]
async fn a_script_with_a_third_parameter_keeps_state_for_each_source() {
    let plugins = start(&PluginLimits::default());
    let text = "(m, settings, state) => (state.n = (state.n ?? 0) + 1) % settings.every === 1";
    let script = script(&plugins, World::Filter, text).await.unwrap();
    let of = |source: &str| {
        let Message { tenant, api, action, kind, time, body, .. } = (*message("t", "{}")).clone();
        Arc::new(Message { tenant, api, action, kind, time, body, source: source.into() })
    };
    let batch = || ["1", "2", "1", "1", "2"].map(of).to_vec();
    let first = plugins.configure(&"t1".into(), &script, r#"{"every":2}"#, 1).await.unwrap();
    assert_eq!(judge(&plugins, &first, batch()).await, [true, true, false, true, false].map(Ok));
    let second = plugins.configure(&"t1".into(), &script, r#"{"every":2}"#, 2).await.unwrap();
    assert_eq!(
        judge(&plugins, &second, batch()).await,
        [true, true, false, true, false].map(Ok),
        "another subscription"
    );
    assert_eq!(judge(&plugins, &first, vec![of("1"), of("2")]).await, [false, true].map(Ok), "the state is kept");
    // Above 10,000 sources, the least recently seen one is evicted.
    let crowd = (0..10_000).map(|n| of(&format!("crowd {n}"))).collect();
    judge(&plugins, &first, crowd).await;
    assert_eq!(judge(&plugins, &first, vec![of("1")]).await, [Ok(true)], "the state was reset");
}

// The cache holds only one of the hundred instances.
#[tokio::test]
async fn one_instance_of_a_script_serves_many_settings() {
    let plugins = start(&PluginLimits { instances: 1, ..PluginLimits::default() });
    let script = script(&plugins, World::Filter, "({ type }, { number }) => type === `t${number}`").await.unwrap();
    let mut filters = Vec::new();
    for number in 0..100 {
        filters.push(configure(&plugins, &script, &format!(r#"{{"number":{number}}}"#)).await);
    }
    for kind in 0..5 {
        let batches = filters.iter().map(|filter| (filter.clone(), of_types([&*format!("t{kind}")]))).collect();
        let said = plugins.judge(batches).await.into_iter().flat_map(|answered| answered.answers);
        let passing: Vec<_> = said.enumerate().filter(|(_, verdict)| *verdict == Ok(true)).collect();
        assert_eq!(passing, [(kind, Ok(true))]);
    }
    let Usage { instances, calls, .. } = plugins.usage(&"t1".into(), script.id());
    assert!(calls == 500 && instances <= 500 / 8, "{instances} instances for {calls} calls");
}

#[tokio::test]
async fn a_script_reshapes_bodies() {
    let plugins = start(&PluginLimits::default());
    for (text, expected) in [
        ("(m) => ({ celsius: m.body.f - 32 })", Ok(r#"{"celsius":68}"#)),
        ("(m) => { m.body.g = 'ä'; return m.body }", Ok(r#"{"f":100,"g":"ä"}"#)),
        ("(m) => { m.body.g = 1; return m }", Ok(r#"{"f":100,"g":1}"#)),
        ("(m) => m", Ok(r#"{"f": 100}"#)),
        ("(m) => 'F,' + m.body.f", Ok("F,100")),
        ("() => new Uint8Array([65, 66])", Ok("AB")),
        ("() => '\\ud800'", Ok("\u{fffd}")),
        ("(m) => [m.body.f]", Ok("[100]")),
    ] {
        let script = script(&plugins, World::Transform, text).await.unwrap();
        let transform = configure(&plugins, &script, "null").await;
        let shaped = shape(&plugins, &transform, vec![message("t", r#"{"f": 100}"#)]).await.remove(0);
        assert_eq!(shaped, expected.map(|body| Bytes::from(body.to_owned())), "{text}");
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
        let shaped = shape(&plugins, &transform, messages(1)).await.remove(0);
        let said = format!("TypeError: the function returned {what}");
        assert!(matches!(&shaped, Err(Fault::Refused(text)) if text.starts_with(&said)), "{text}: {shaped:?}");
    }
}
