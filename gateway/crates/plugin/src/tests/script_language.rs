//! What the expressions of rules can do, and local time in scripts.

use std::collections::BTreeMap;

use super::*;

#[derive(Deserialize)]
struct ExpressionVectors {
    values: BTreeMap<String, DeviceValue>,
    cases: Vec<ExpressionCase>,
}

#[derive(Deserialize)]
struct ExpressionCase {
    expression: String,
    refused: Option<String>,
    fails: Option<String>,
    result: Option<DeviceValue>,
}

/// All cases share one instance, and those that try to change it come before those with results.
#[tokio::test]
async fn expressions_are_refused_fail_or_give_their_result() {
    let plugins = start(&default_limits());
    let ExpressionVectors { values, cases } = serde_json::from_slice(&vectors("expressions")).unwrap();
    let names: Vec<_> = values.keys().collect();
    for ExpressionCase { expression: source, refused, fails, result } in cases {
        let expression = Expression::new(&source, &names);
        let mut batch = ExpressionBatch::in_background("device".into());
        batch.push(&expression, values.values());
        let checked = plugins.check_expressions(&"t1".into(), &[expression]).await.remove(0);
        assert_eq!(checked.is_err(), refused.is_some(), "{source}: {checked:?}");
        let evaluated = plugins.evaluate_expressions(&"t1".into(), RuleMode::Live, batch).await.remove(0);
        match (evaluated, refused.or(fails)) {
            (Err(fault), Some(part)) => assert!(fault.to_string().contains(&part), "{source}: {fault}"),
            (evaluated, _) => assert_eq!(Some(evaluated), result.map(Ok), "{source}"),
        }
    }
}

#[tokio::test]
async fn long_expressions_are_evicted_from_the_cache_and_longer_ones_refused() {
    let plugins = start(&PluginLimits { script_memory_bytes: 4 << 20, ..default_limits() });
    let padded = |number, length| Expression::new(&format!("'{}' && {number}", "x".repeat(length)), &[""; 0]);
    let expressions: Vec<_> = (0..1000).chain([0]).map(|number| padded(number, 1900)).collect();
    assert!(plugins.check_expressions(&"t1".into(), &expressions).await.iter().all(Result::is_ok));
    let refused = plugins.check_expressions(&"t1".into(), &[padded(0, 2000)]).await.remove(0);
    assert!(refused.unwrap_err().contains("more than 2000 characters"));
}

#[tokio::test]
async fn local_time_is_in_the_named_zone() {
    let plugins = start(&default_limits());
    let text = "const timeZone = 'Europe/Berlin', july = new Date('2026-07-01T05:00Z');
        export default (message) => { throw `<${eval(message.body)}>` }";
    let filter = configure(&plugins, &script(&plugins, World::Filter, text).await.unwrap(), "null").await;
    for (code, expected) in [
        ("Object.values(localTime('America/St_Johns'))", "<2026,11,29,20,30,0,7,2026-11-29,20:30,-210>"),
        ("['00:59', '01:00'].map(at => localTime(timeZone, `2026-03-29T${at}Z`).time)", "<01:59,03:00>"),
        ("['00:59', '01:00'].map(at => localTime(timeZone, `2026-10-25T${at}Z`).time)", "<02:59,02:00>"),
        ("july.toLocaleString('en-GB', { timeZone })", "<01/07/2026, 07:00:00>"),
        ("july.toLocaleString('sv-SE', { timeZone })", "<2026-07-01 07:00:00>"),
        ("july.toLocaleDateString('de-DE', { timeZone: 'America/Denver' })", "<30.6.2026>"),
        ("july.toLocaleTimeString([], { timeZone: 'America/Chicago' })", "<12:00:00 AM>"),
        ("new Date(july.toLocaleString('en-US', { timeZone })).getHours()", "<7>"),
        ("july.toLocaleString('en-GB')", "<07/01/2026, 05:00:00 AM>"),
        ("july.toLocaleString('fr-FR', { timeZone })", "<07/01/2026, 07:00:00 AM>"),
        ("july.toLocaleString('en-GB', { timeZone, hour: 'numeric' })", "<07/01/2026, 07:00:00 AM>"),
        ("localTime('Europe/Berln')", "Europe/Berlin"),
        ("localTime(timeZone, NaN)", "not a valid date"),
    ] {
        let body = serde_json::to_string(code).unwrap();
        let fault = run_filter(&plugins, &filter, vec![message("t", &body)]).await.remove(0).unwrap_err();
        assert!(fault.to_string().contains(expected), "{code}: {fault}");
    }
}
