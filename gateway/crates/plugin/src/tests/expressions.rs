//! Batches of expressions, and that a faulty one affects no other.

use super::*;
use crate::DeviceValue::{Number, OnOff, Text};

/// Makes 2^t calls.
const EXPONENTIAL: &str = "(f => f(f, t))((f, n) => n && f(f, n - 1) + f(f, n - 1))";

fn over_t(source: &str) -> Expression {
    Expression::new(source, &["t"])
}

async fn evaluate(plugins: &Plugins, rows: &[(&Expression, f64)]) -> Vec<Result<DeviceValue, PluginFault>> {
    evaluate_in(plugins, "t1", RuleMode::Live, rows).await
}

async fn evaluate_in(
    plugins: &Plugins,
    tenant: &str,
    mode: RuleMode,
    rows: &[(&Expression, f64)],
) -> Vec<Result<DeviceValue, PluginFault>> {
    let mut batch = ExpressionBatch::default();
    for (expression, t) in rows {
        batch.push(expression, [&Number(*t)]);
    }
    plugins.evaluate_expressions(&tenant.into(), mode, batch).await
}

async fn evaluate_for(
    plugins: &Plugins,
    source: &str,
    expression: &Expression,
    t: f64,
) -> Result<DeviceValue, PluginFault> {
    let mut batch = ExpressionBatch::in_background(source.into());
    batch.push(expression, [&Number(t)]);
    plugins.evaluate_expressions(&"t1".into(), RuleMode::Live, batch).await.remove(0)
}

#[tokio::test]
async fn many_expressions_share_an_instance_and_keep_the_order_of_their_rows() {
    let plugins = start(&default_limits());
    assert_eq!(evaluate(&plugins, &[]).await, []);
    assert_eq!(plugins.live_instances(), 0);
    for count in [3, 100] {
        let expressions: Vec<_> = (0..count).map(|index| over_t(&format!("t * 1000 + {index}"))).collect();
        let rows: Vec<_> = (0..2000).map(|row| (&expressions[row % count], row as f64)).collect();
        let expected: Vec<_> = (0..2000).map(|row| Ok(Number((row * 1000 + row % count) as f64))).collect();
        assert_eq!(evaluate(&plugins, &rows).await, expected);
    }
    assert_eq!(plugins.live_instances(), 1);

    let rows = [(&over_t("t > 30"), 31.0)];
    assert_eq!(evaluate_in(&plugins, "t2", RuleMode::Live, &rows).await, [Ok(OnOff(true))]);
    assert_eq!(evaluate_in(&plugins, "t1", RuleMode::Trial, &rows).await, [Ok(OnOff(true))]);
    assert_eq!(plugins.live_instances(), 3);
    plugins.stop();
    assert_eq!(evaluate(&plugins, &rows).await, [Err(PluginFault::Stopped)]);
}

#[tokio::test]
async fn all_kinds_of_values_pass_and_an_exception_affects_only_its_row() {
    let plugins = start(&default_limits());
    let choose = Expression::new("on ? a : b.toUpperCase()", &["on", "a", "b"]);
    let mut batch = ExpressionBatch::default();
    batch.push(&choose, &[OnOff(false), Number(1.0), Number(2.0)]);
    batch.push(&Expression::new("0.5", &[""; 0]), []);
    batch.push(&choose, &[OnOff(false), Text("a".into()), Text("zwölf".into())]);
    batch.push(&choose, &[OnOff(true), OnOff(false), Text("".into())]);
    let results = plugins.evaluate_expressions(&"t1".into(), RuleMode::Live, batch).await;
    assert!(matches!(&results[0], Err(PluginFault::Refused(text)) if text.contains("not a function")), "{results:?}");
    assert_eq!(results[1..], [Ok(Number(0.5)), Ok(Text("ZWÖLF".into())), Ok(OnOff(false))]);
}

#[tokio::test]
async fn an_expression_that_exceeds_a_limit_is_suspended_alone_and_for_one_source() {
    let plugins = start(&PluginLimits {
        call_ms: SHORT_CALL_MS,
        quarantine_faults: 1,
        quarantine_seconds: 3600,
        ..default_limits()
    });
    let [before, slow, greedy, after] = ["t + 1", EXPONENTIAL, "'x'.repeat(t).length", "t + 2"].map(over_t);
    let expected = [Ok(Number(2.0)), Err(PluginFault::Stopped), Err(PluginFault::Stopped), Ok(Number(3.0))];
    assert_eq!(evaluate(&plugins, &[(&before, 1.0), (&slow, 60.0), (&greedy, 1e8), (&after, 1.0)]).await, expected);
    for (expression, t, fault) in [(&slow, 60.0, PluginFault::Deadline), (&greedy, 1e8, PluginFault::Memory)] {
        assert_eq!(evaluate_for(&plugins, "bad", expression, t).await, Err(fault.clone()));
        // This value would succeed if the expression were run.
        assert_eq!(evaluate_for(&plugins, "bad", expression, 0.0).await, Err(fault));
        assert_eq!(evaluate_for(&plugins, "good", expression, 0.0).await, Ok(Number(0.0)));
    }
    assert_eq!(evaluate_for(&plugins, "bad", &over_t(EXPONENTIAL), 1.0).await, Ok(Number(0.0)), "in another rule");
}

#[tokio::test]
async fn a_suspension_ends_by_itself() {
    let plugins = start(&PluginLimits { call_ms: SHORT_CALL_MS, quarantine_seconds: 0, ..default_limits() });
    let slow = over_t(EXPONENTIAL);
    assert_eq!(evaluate_for(&plugins, "a", &slow, 60.0).await, Err(PluginFault::Deadline));
    assert_eq!(evaluate_for(&plugins, "a", &slow, 1.0).await, Ok(Number(0.0)));
}

#[tokio::test]
async fn rows_that_exceed_the_time_limit_only_together_all_succeed() {
    let plugins = start(&PluginLimits { call_ms: 50, ..default_limits() });
    let results = evaluate_in(&plugins, "t1", RuleMode::Trial, &[(&over_t(EXPONENTIAL), 10.0); 500]).await;
    assert_eq!(results, vec![Ok(Number(0.0)); 500]);
}

#[tokio::test]
async fn a_slow_expression_is_found_among_others_within_its_first_batch() {
    // With this limit, all rows would fit in one call.
    let plugins = start(&PluginLimits { call_ms: 4_000, ..default_limits() });
    let [quick, slow] = ["t + 1", EXPONENTIAL].map(over_t);
    let results = evaluate(&plugins, &[[(&slow, 18.0), (&quick, 1.0)]; 40].concat()).await;
    assert!(slow.is_slow() && !quick.is_slow());
    assert!(results.iter().skip(1).step_by(2).all(|result| *result == Ok(Number(2.0))));
    assert_eq!(results[0], Ok(Number(0.0)));
    assert_eq!(results[2], Err(PluginFault::Stopped));
    assert_eq!(evaluate(&plugins, &[(&slow, 1.0)]).await, [Err(PluginFault::Stopped)]);
    assert_eq!(evaluate_for(&plugins, "a", &slow, 1.0).await, Ok(Number(0.0)));
}

#[tokio::test]
async fn a_check_finds_mistakes_without_running_anything() {
    let plugins = start(&default_limits());
    let sources = ["'x'.repeat(1e9).length", "level > > 3", "1 + levle"];
    let expressions = sources.map(|source| Expression::new(source, &["level"]));
    let results = plugins.check_expressions(&"t1".into(), &expressions).await;
    assert_eq!(results[0], Ok(()));
    assert!(results[1].as_ref().is_err_and(|text| text.contains("column 9")), "{results:?}");
    assert!(results[2].as_ref().is_err_and(|text| text.contains("level") && text.contains("column 5")), "{results:?}");
}

#[tokio::test]
async fn each_rule_has_the_cost_and_the_faults_of_its_expressions() {
    let plugins = start(&default_limits());
    let tenant = "t1".into();
    let rules = [("bad", Expression::new("t.a.b", &["t"])), ("good", Expression::new("t > 1", &["t"]))];
    let mut batch = ExpressionBatch::default();
    for (name, expression) in rules.iter().chain(&rules) {
        plugins.register_expressions(&tenant, name, [expression].into_iter());
        batch.push(expression, [&DeviceValue::Number(2.0)]);
    }
    plugins.evaluate_expressions(&tenant, RuleMode::Live, batch).await;
    let mut uses = plugins.uses(Some(&tenant));
    uses.sort_by_key(|rule_use| rule_use.item().clone());
    let usages: Vec<_> = uses.iter().map(|rule_use| rule_use.usage()).collect();
    assert_eq!(usages.iter().map(|usage| (usage.messages, usage.own_faults())).collect::<Vec<_>>(), [(2, 2), (2, 0)]);
    assert!(usages.iter().all(|usage| !usage.cpu_time.is_zero()));
    drop(rules);
    assert!(plugins.uses(Some(&tenant)).is_empty());
}
