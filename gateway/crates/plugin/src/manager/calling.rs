//! Calls filters, transforms, decoders, processors and metadata plugins for live messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tidegate_base::message::Message;

use super::Plugins;
use crate::calls::filter_transform::{FilterCall, TransformCall};
use crate::calls::metadata::MetadataCall;
use crate::calls::stateful::{ChainedInput, StatefulCall, StatefulInput};
use crate::{BatchResults, CachedVerdicts, NewBody, PluginFault, PluginInstance, StatefulOutcome};

impl Plugins {
    /// Calls filters, bypassing the verdict cache. Returns a verdict for each message of each batch, in order; `true`
    /// passes the message. The instances must be filters.
    pub async fn filter_uncached(&self, batches: Vec<(PluginInstance, Vec<Arc<Message>>)>) -> Vec<BatchResults<bool>> {
        self.0.pool.run::<FilterCall>(batches).await
    }

    /// The cached verdicts of all filters for this kind of message.
    #[must_use]
    pub fn cached_verdicts(&self, message: &Message) -> CachedVerdicts {
        self.0.verdict_cache.lookup(message)
    }

    /// The cached verdict of one filter. `None` if there is none, or if the filter is quarantined or unavailable.
    #[must_use]
    pub fn cached_verdict(&self, cached: &CachedVerdicts, filter: &PluginInstance) -> Option<bool> {
        cached.get(filter).filter(|_| self.0.pool.blocking_fault(filter).is_none())
    }

    /// Like [`Plugins::filter_uncached`], but skips the call for a batch whose verdicts are all cached.
    pub async fn filter(&self, batches: Vec<(PluginInstance, Vec<Arc<Message>>)>) -> Vec<BatchResults<bool>> {
        let verdict_cache = &self.0.verdict_cache;
        // The batches of many filters contain the same messages, so reuse the last lookup.
        let mut last: Option<(Arc<Message>, CachedVerdicts)> = None;
        let mut lookup = |(instance, messages): &(PluginInstance, Vec<Arc<Message>>)| {
            let mut verdict = |message: &Arc<Message>| {
                let (_, cached) = match &mut last {
                    Some(last) if Arc::ptr_eq(&last.0, message) => last,
                    last => last.insert((message.clone(), verdict_cache.lookup(message))),
                };
                self.cached_verdict(cached, instance).map(Ok)
            };
            let per_message = messages.iter().map(&mut verdict).collect::<Option<Vec<_>>>()?;
            let dropped = per_message.iter().filter(|verdict| **verdict == Ok(false)).count();
            instance.0.usage.record_messages(per_message.len(), dropped);
            for (group, uses) in instance.by_uses(messages) {
                for plugin_use in uses {
                    let mut failures = plugin_use.failures();
                    group.iter().for_each(|message| failures.record_success(&message.source));
                    // The filter may never be called again, and would then stay slow for good.
                    if plugin_use.is_slow() {
                        plugin_use.pace.record(Duration::ZERO, group.len(), Instant::now());
                    }
                }
            }
            Some(BatchResults { per_message, cpu_time: Duration::ZERO })
        };
        let cached: Vec<_> = batches.iter().map(&mut lookup).collect();
        let batches = batches.into_iter().zip(&cached).filter(|(_, cached)| cached.is_none());
        let uncached: Vec<_> = batches.map(|(batch, _)| batch).collect();
        let evaluated = if uncached.is_empty() { Vec::new() } else { self.filter_uncached(uncached.clone()).await };
        verdict_cache.insert(uncached.iter().zip(&evaluated).flat_map(|((instance, messages), batch_results)| {
            messages
                .iter()
                .zip(&batch_results.per_message)
                .map(move |(message, verdict)| (instance, &**message, verdict))
        }));
        let mut evaluated = evaluated.into_iter();
        cached.into_iter().map(|cached| cached.or_else(|| evaluated.next()).unwrap_or_default()).collect()
    }

    /// Calls transforms. Returns a new body for each message of each batch, in order. The instances must be transforms.
    ///
    /// A new body may have any format, but JSON is put on one line. It is at most `output_bytes` long and fits in a
    /// frame of `frame_bytes`. Unchanged bodies may be longer.
    pub async fn transform(&self, batches: Vec<(PluginInstance, Vec<Arc<Message>>)>) -> Vec<BatchResults<NewBody>> {
        self.0.pool.run::<TransformCall>(batches).await
    }

    /// Calls a decoder or processor for each input, in order per source. Each input gets the state that the previous
    /// successful one of its source returned. If the results grow too large, or a decoder takes long, the rest are
    /// [`PluginFault::Stopped`].
    ///
    /// Each outcome comes with what `parse` returns for it. That runs on the plugin's threads, and so in parallel too.
    pub async fn call_stateful<T: Send + 'static>(
        &self,
        instance: &PluginInstance,
        inputs: Vec<StatefulInput>,
        parse: impl Fn(&StatefulInput, &StatefulOutcome) -> T + Copy + Send + 'static,
    ) -> BatchResults<(Arc<StatefulOutcome>, T)> {
        let finish = move |chained: &ChainedInput, outcome: Arc<StatefulOutcome>| {
            let parsed = parse(&chained.input, &outcome);
            (outcome, parsed)
        };
        let results =
            self.0.pool.run_in_parallel::<StatefulCall, _>(instance, ChainedInput::chain(inputs), finish).await;
        instance.record_batch(&results);
        results
    }

    /// Calls a metadata plugin, and returns the entries to send with a notification as a JSON object of strings. The
    /// module `metadata_call` describes the form of the message.
    ///
    /// # Errors
    /// If the plugin fails.
    pub async fn call_metadata(
        &self,
        instance: &PluginInstance,
        notification: Arc<Message>,
    ) -> Result<Bytes, PluginFault> {
        let batch_results = self.0.pool.run_one::<MetadataCall>(instance, vec![notification]).await;
        let BatchResults { mut per_message, cpu_time } = batch_results;
        let result = per_message.pop().unwrap_or(Err(PluginFault::Stopped));
        instance.record_result(&result, cpu_time);
        result
    }
}
