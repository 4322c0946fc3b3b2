//! What exceeds a limit is named, and costs nothing else. The model checks the gateway's own limits.

use super::*;

fn count(values: &Value) -> usize {
    values.as_object().unwrap().len()
}

#[test]
fn birth_is_limited_in_metrics_and_bytes() {
    for (width, expected) in [(8, 5000), (64, 4096)] {
        let mut input = ModelInput::default();
        let metric =
            |index| named(&format!("f/{index:0digits$}", digits = width - 2), u64::MAX - index, INT32, &[int(1)]);
        let metrics: Vec<_> = (0..5001).map(metric).collect();
        let birth = input.receive("NBIRTH/n", &payload(0, &metrics));
        assert_eq!(count(&values(&birth)), expected);
        assert_eq!(unusable(&birth), ["(further metrics)"]);
        let metrics: Vec<_> = (0..5001).map(|index| aliased(u64::MAX - index, &[int(2)])).collect();
        let data = input.receive("NDATA/n", &payload(1, &metrics));
        assert_eq!(count(&values(&data)), expected);
        assert_notice(&data, "first 5000 metrics");
        assert!(!asks_for_rebirth(&data));
        assert!(input.state.len() < 64);
    }
}

#[test]
fn list_of_unusable_metrics_is_limited() {
    let metrics: Vec<_> = (0..600).map(|alias| named(&alias.to_string(), alias, 16, &[])).collect();
    assert_eq!(unusable(&ModelInput::default().receive("NBIRTH/n", &payload(0, &metrics))).len(), 512);
}

#[test]
fn too_many_times_cost_history_but_no_current_value() {
    let mut input = ModelInput::default();
    let metric = |alias: u64| named(&alias.to_string(), alias, INT32, &[int(1), ago(alias.cast_signed())]);
    let metrics: Vec<_> = (0..3000).map(metric).collect();
    input.elapsed_ms = -5000;
    input.receive("NBIRTH/n", &payload(255, &metrics));
    input.elapsed_ms = 0;
    let live = input.receive("NDATA/n", &payload(0, &metrics));
    assert_eq!(count(&values(&live)), 3000);
    assert_notice(&live, "oldest are merged");
    let mut metrics: Vec<_> = (0..1000).map(|age| aliased(0, &[HISTORICAL, ago(age), int(2)])).collect();
    metrics.push(aliased(0, &[int(3)]));
    let data = input.receive("NDATA/n", &payload(1, &metrics));
    assert_eq!(values(&data), json!({"0": 3}));
    assert_eq!(data.objects.len(), 1000);
    assert_notice(&data, "smaller messages");
}

#[test]
fn devices_and_their_ids_are_limited() {
    let mut input = ModelInput::default();
    input.receive("NBIRTH/n", &payload(0, &[]));
    assert_notice(&input.receive(&format!("DBIRTH/n/{:0237}", 0), &payload(1, &[])), "more than 240 bytes");
    for seq in 2..1002 {
        assert!(input.receive(&format!("DBIRTH/n/{seq:0236}"), &payload(seq, &[])).notices.is_empty());
    }
    for (seq, topic) in [(1002, "DBIRTH/n/more"), (1003, "DDATA/n/more")] {
        let outcome = input.receive(topic, &payload(seq, &[]));
        assert_notice(&outcome, "at most 1000");
        assert!(outcome.announcement.is_none() && !asks_for_rebirth(&outcome));
    }
    let rebirth = input.receive("NBIRTH/n", &payload(0, &[]));
    let data = input.receive("NDATA/n", &payload(1, &[]));
    assert_eq!(count(&online(&rebirth)) + count(&online(&data)), 1001);
}
