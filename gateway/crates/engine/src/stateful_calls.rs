//! Calls a decoder or processor together with its canary. Both versions share each source's state.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tidegate_base::message::SourceId;
use tidegate_plugin::{
    BatchResults, MAX_DECODING_TIME, PluginFault, PluginInstance, Plugins, StatefulInput, StatefulOutcome,
};

use super::canary::{ActiveCanary, TimedResult};
use super::consumer::slot_of;

/// Returns a result for each input, in order. [`PluginFault::Stopped`] means that the input was not evaluated.
///
/// `validate` applies the caller's own checks to the results that are compared, so that an unusable result counts
/// against its version.
pub async fn call_stateful(
    plugins: &Plugins,
    current: &PluginInstance,
    canary: Option<&ActiveCanary>,
    inputs: Vec<StatefulInput>,
    validate: impl Fn(&StatefulOutcome) -> Result<(), PluginFault>,
) -> Vec<Result<Arc<StatefulOutcome>, PluginFault>> {
    let Some(canary) = canary else {
        return call(plugins, current, inputs).await.map(|(result, _)| result).collect();
    };
    let is_covered = |input: &&StatefulInput| canary.covers(slot_of(&input.source));
    let validated = |(result, time): TimedResult<Arc<StatefulOutcome>>| {
        (result.and_then(|outcome| validate(&outcome).map(|()| outcome)), time)
    };
    let is_stopped = |(result, _): &TimedResult<Arc<StatefulOutcome>>| matches!(result, Err(PluginFault::Stopped));
    let started = Instant::now();
    let mut states: HashMap<SourceId, Bytes> = HashMap::new();
    let mut results = Vec::with_capacity(inputs.len());
    while results.len() < inputs.len() {
        if current.plugin().world().decodes() && !results.is_empty() && started.elapsed() >= MAX_DECODING_TIME {
            results.resize(inputs.len(), Err(PluginFault::Stopped));
            break;
        }
        // A covered source occurs once per round, because its next state depends on which result is chosen.
        let mut seen = HashSet::new();
        let round = inputs[results.len()..].iter().take_while(|input| !is_covered(input) || seen.insert(&input.source));
        let with_state = |input: &StatefulInput| StatefulInput {
            state: states.get(&input.source).unwrap_or(&input.state).clone(),
            ..input.clone()
        };
        let round: Vec<StatefulInput> = round.map(with_state).collect();
        let mut canary_results = call(
            plugins,
            &canary.instance.clone().called_like(current),
            round.iter().filter(is_covered).cloned().collect(),
        )
        .await;
        for (input, result) in round.iter().zip(call(plugins, current, round.clone()).await) {
            let result = match is_covered(&input).then(|| canary_results.next()).flatten() {
                // If only one version was evaluated, its result must not stand in for the other's.
                Some(canary_result) if is_stopped(&result) || is_stopped(&canary_result) => Err(PluginFault::Stopped),
                Some(canary_result) => canary.decide(validated(result), validated(canary_result)),
                None => result.0,
            };
            match &result {
                Ok(outcome) => drop(states.insert(input.source.clone(), outcome.state.clone())),
                Err(PluginFault::Stopped) => {
                    results.resize(inputs.len(), result);
                    return results;
                }
                Err(_) => {}
            }
            results.push(result);
        }
    }
    results
}

/// An outcome, and the result of parsing it.
pub type ParsedOutcome<T> = (Arc<StatefulOutcome>, Result<T, PluginFault>);

/// Like [`call_stateful`], but also parses each outcome. `parse` gets the input's `now_ms`. Without a canary, it runs
/// on the plugin's threads.
pub async fn call_and_parse<T: Send + 'static>(
    plugins: &Plugins,
    current: &PluginInstance,
    canary: Option<&ActiveCanary>,
    inputs: Vec<StatefulInput>,
    parse: impl Fn(&StatefulOutcome, i64) -> Result<T, PluginFault> + Copy + Send + 'static,
) -> Vec<Result<ParsedOutcome<T>, PluginFault>> {
    if canary.is_none() {
        let results = plugins.call_stateful(current, inputs, move |input, outcome| parse(outcome, input.now_ms)).await;
        return results.per_message;
    }
    let times: Vec<i64> = inputs.iter().map(|input| input.now_ms).collect();
    let results = call_stateful(plugins, current, canary, inputs, move |outcome| parse(outcome, 0).map(drop)).await;
    let with_parsed = |outcome: Arc<StatefulOutcome>, now_ms| {
        let parsed = parse(&outcome, now_ms);
        (outcome, parsed)
    };
    results.into_iter().zip(times).map(|(result, now_ms)| Ok(with_parsed(result?, now_ms))).collect()
}

async fn call(
    plugins: &Plugins,
    instance: &PluginInstance,
    inputs: Vec<StatefulInput>,
) -> impl Iterator<Item = TimedResult<Arc<StatefulOutcome>>> + use<> {
    let BatchResults { per_message, cpu_time } = plugins.call_stateful(instance, inputs, |_, _| ()).await;
    let time = cpu_time / u32::try_from(per_message.len().max(1)).unwrap_or(u32::MAX);
    per_message.into_iter().map(move |result| (result.map(|(outcome, ())| outcome), time))
}
