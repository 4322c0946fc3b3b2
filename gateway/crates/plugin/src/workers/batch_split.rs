//! Splits a decoder's batch into parts that run on different threads, and merges their results.
//!
//! All messages of a source are in the same part, in order. The gateway passes the source's state with each call, so
//! the source can be in another part in the next batch.

use std::collections::HashMap;
use std::sync::Arc;

use crate::host::functions::CallInput;
use crate::{BatchResults, PluginFault};

/// The part that each message of a batch is in.
pub(crate) struct BatchSplit(Vec<usize>);

impl BatchSplit {
    /// Also returns the parts. With fewer sources than parts, the last ones are empty.
    pub(crate) fn new<M: CallInput>(messages: Vec<Arc<M>>, part_count: usize) -> (Self, Vec<Vec<Arc<M>>>) {
        let mut sizes = vec![0; part_count];
        let mut part_of_source = HashMap::with_capacity(messages.len());
        let mut part_of_message = Vec::with_capacity(messages.len());
        for message in &messages {
            let smallest = || (0..part_count).min_by_key(|part| sizes[*part]).unwrap_or_default();
            let part = *part_of_source.entry(message.source()).or_insert_with(smallest);
            sizes[part] += 1;
            part_of_message.push(part);
        }
        let mut parts: Vec<_> = sizes.into_iter().map(Vec::with_capacity).collect();
        for (message, part) in messages.into_iter().zip(&part_of_message) {
            parts[*part].push(message);
        }
        (Self(part_of_message), parts)
    }

    /// Puts the results in the order of the batch. They end at the first message that was not evaluated, because the
    /// caller continues from there.
    pub(crate) fn merge<T>(&self, parts: Vec<BatchResults<T>>) -> BatchResults<T> {
        let cpu_time = parts.iter().map(|part| part.cpu_time).sum();
        let mut parts: Vec<_> = parts.into_iter().map(|part| part.per_message.into_iter()).collect();
        let in_order = self.0.iter().map_while(|part| parts[*part].next());
        let mut per_message = Vec::with_capacity(self.0.len());
        per_message.extend(in_order.take_while(|result| !matches!(result, Err(PluginFault::Stopped))));
        per_message.resize_with(self.0.len(), || Err(PluginFault::Stopped));
        BatchResults { per_message, cpu_time }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidegate_base::message::SourceId;

    use super::*;

    struct NumberedMessage(SourceId, usize);

    impl CallInput for NumberedMessage {
        fn source(&self) -> &SourceId {
            &self.0
        }

        fn bytes(&self) -> usize {
            0
        }
    }

    /// Returns the numbers of the messages in each part.
    fn split(sources: &[&str], part_count: usize) -> (BatchSplit, Vec<Vec<usize>>) {
        let messages = sources.iter().zip(0..).map(|(source, number)| NumberedMessage((*source).into(), number));
        let (split, parts) = BatchSplit::new(messages.map(Arc::new).collect(), part_count);
        (split, parts.iter().map(|part| part.iter().map(|message| message.1).collect()).collect())
    }

    #[test]
    fn a_source_stays_in_one_part_and_a_new_one_joins_the_smallest() {
        assert_eq!(split(&["a", "a", "a", "b", "c", "a", "d", "b"], 2).1, [[0, 1, 2, 5], [3, 4, 6, 7]]);
        assert_eq!(split(&["a", "a"], 2).1, [vec![0, 1], vec![]]);
    }

    #[test]
    fn merged_results_end_where_one_part_has_stopped() {
        const STOPPED: Result<usize, PluginFault> = Err(PluginFault::Stopped);
        let (split, _) = split(&["a", "b", "a", "b", "a"], 2);
        let part = |per_message| BatchResults { per_message, cpu_time: Duration::from_secs(1) };
        let merged = split.merge(vec![part(vec![Ok(0), Ok(2), Ok(4)]), part(vec![Err(PluginFault::Memory), STOPPED])]);
        assert_eq!(merged.per_message, [Ok(0), Err(PluginFault::Memory), Ok(2), STOPPED, STOPPED]);
        assert_eq!(merged.cpu_time, Duration::from_secs(2));
    }
}
