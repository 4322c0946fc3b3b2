//! When a decoder's batch runs on several threads, and that its results are the same there.

use std::collections::HashSet;
use std::thread;

use tidegate_base::raw_message::RawMessage;

use super::*;
use crate::workers::thread::MAX_BUFFERED_BYTES;

/// Runs its payload as code, and appends its topic to the state.
const DECODER: &str = "export function onMessage(msg, context) {
  (context.state.seen ??= []).push(Number(msg.topic));
  return eval(new TextDecoder().decode(msg.payload));
}";

struct TestDecoder {
    plugins: Plugins,
    instance: PluginInstance,
}

impl TestDecoder {
    /// Decodes one message, so that the instance's memory is known.
    async fn start(limits: PluginLimits) -> Self {
        let plugins = start(&limits);
        let plugin = script(&plugins, World::Decoder, DECODER).await.unwrap();
        let instance = configure(&plugins, &plugin, "{}").await;
        let decoder = Self { plugins, instance };
        decoder.decode(1, 1, "").await;
        decoder
    }

    /// Decodes messages whose topic is their number. Returns the successful outcomes, each with its thread.
    async fn decode(&self, count: usize, sources: usize, code: &str) -> Vec<(Arc<StatefulOutcome>, thread::ThreadId)> {
        let input = |number: usize| {
            let message = RawMessage { topic: number.to_string(), payload: code.into(), ..RawMessage::default() };
            let event = StatefulEvent::Raw(Arc::new(message), "#".into());
            StatefulInput {
                source: (number % sources).to_string().as_str().into(),
                state: Bytes::new(),
                event,
                now_ms: 0,
            }
        };
        let inputs = (0..count).map(input).collect();
        let results = self.plugins.call_stateful(&self.instance, inputs, |_, _| thread::current().id()).await;
        results.per_message.into_iter().flatten().collect()
    }

    /// The most threads whose shares of a batch are interleaved. On a busy machine, a use can become slow and continue
    /// on another thread, which is not parallel work.
    async fn threads_used(&self, count: usize, sources: usize) -> usize {
        let outcomes = self.decode(count, sources, "").await;
        let threads = |range: &[(_, thread::ThreadId)]| range.iter().map(|(_, id)| *id).collect::<HashSet<_>>();
        let spanning = |at| threads(&outcomes[..=at]).intersection(&threads(&outcomes[at..])).count();
        (0..outcomes.len()).map(spanning).max().unwrap_or(0)
    }
}

#[tokio::test]
async fn a_large_batch_uses_all_cores_and_each_source_stays_in_order() {
    let decoder = TestDecoder::start(default_limits()).await;
    assert_eq!(decoder.threads_used(31, 31).await, 1);
    assert_eq!(decoder.threads_used(64, 1).await, 1);
    assert_eq!(decoder.plugins.live_instances(), 1);

    let cores = thread::available_parallelism().unwrap().get();
    assert_eq!(decoder.threads_used(64, 5).await, cores.min(4));
    let outcomes = decoder.decode(64, 5, "").await;
    assert_eq!(outcomes.len(), 64);
    for (number, (outcome, _)) in outcomes.iter().enumerate() {
        let seen: Vec<usize> = (number % 5..=number).step_by(5).collect();
        assert_eq!(outcome.state, serde_json::json!({"seen": seen}).to_string());
    }
}

#[tokio::test]
async fn copies_stay_within_the_limits_on_instances_and_memory() {
    let decoder = TestDecoder::start(PluginLimits { instances: 1, ..default_limits() }).await;
    assert_eq!(decoder.threads_used(64, 64).await, 1);

    let decoder = TestDecoder::start(PluginLimits { script_memory_bytes: 16 << 20, ..default_limits() }).await;
    assert_eq!(decoder.decode(1, 1, "void new Uint8Array(8 << 20)").await.len(), 1);
    assert_eq!(decoder.threads_used(64, 64).await, 1);
}

#[tokio::test]
async fn a_decoder_that_has_just_crashed_gets_one_thread() {
    let decoder = TestDecoder::start(default_limits()).await;
    assert!(decoder.decode(1, 1, "JSON.parse('['.repeat(100000))").await.is_empty());
    assert_eq!(decoder.instance.subscription_usage().last_fault.unwrap().kind, "trap");
    assert_eq!(decoder.threads_used(64, 64).await, 1);
}

#[tokio::test]
async fn the_parts_of_a_batch_share_the_limit_on_results() {
    const RESULT_BYTES: usize = 512 << 10;
    let decoder = TestDecoder::start(default_limits()).await;
    let source = format!("[{{ externalId: 'x'.repeat({RESULT_BYTES}) }}]");
    let code = format!("({{ cumulocityType: 'event', payload: {{}}, externalSource: {source} }})");
    let bytes = decoder.decode(32, 32, &code).await.len() * RESULT_BYTES;
    // A call that has started can exceed the limit.
    assert!((MAX_BUFFERED_BYTES..2 * MAX_BUFFERED_BYTES).contains(&bytes), "{bytes}");
}
