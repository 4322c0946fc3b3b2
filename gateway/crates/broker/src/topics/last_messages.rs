//! Browses, searches and follows the last messages of a tenant's topics, merging recent and retained ones.
//!
//! The broker is locked only for one pass over the recent messages, or for one step through the retained ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::topics::{TopicFilter, compare_keys, filters_overlap};
use tokio::task::yield_now;

use super::recent::RecentMessage;
use crate::service::Broker;

/// Limit on the messages of one poll.
const MAX_POLLED_MESSAGES: usize = 100;

/// The last message of a topic.
pub struct LastMessage {
    /// The message. Its payload may be truncated.
    pub message: Arc<ApplicationMessage>,
    /// The size of the published payload.
    pub payload_bytes: usize,
    /// The publisher. It is unknown for a retained message that is not recent.
    pub client_id: Option<Arc<str>>,
    /// When it was published, in ms since the epoch.
    pub time_ms: i64,
}

/// A node of the topic tree.
#[derive(Default)]
pub struct TopicNode {
    /// Whether there are topics below it.
    pub has_children: bool,
    /// The last message of the node's own topic.
    pub message: Option<LastMessage>,
}

/// A position in the sequence of a tenant's publications, for polling those that match a filter.
pub struct RecentCursor {
    tenant: Tenant,
    filter: String,
    sequence: u64,
    /// The message count of each matching entry at the last poll, by its first sequence number. The filter `#` does not
    /// need it, because the sequence number counts all messages.
    counts: FastHashMap<u64, u64>,
}

/// Converts the broker's messages, with one reading of the clocks.
#[derive(Clone, Copy)]
struct MessageClock {
    now_ms: i64,
    wall_offset_ms: i64,
}

impl MessageClock {
    fn retained(self, message: Arc<ApplicationMessage>) -> Option<LastMessage> {
        let (payload_bytes, time_ms) = (message.payload.len(), message.time_ms + self.wall_offset_ms);
        (!message.is_expired(self.now_ms)).then_some(LastMessage { message, payload_bytes, client_id: None, time_ms })
    }

    fn recent(self, RecentMessage { message, payload_bytes, client_id, .. }: RecentMessage) -> Option<LastMessage> {
        Some(LastMessage { payload_bytes, client_id: Some(client_id), ..self.retained(message)? })
    }
}

impl Broker {
    /// Returns the first `limit` nodes directly below `prefix` that sort after the node `after`, by topic. `prefix` is
    /// empty or ends with a slash.
    pub fn topic_level(
        &self,
        tenant: &Tenant,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> BTreeMap<String, TopicNode> {
        let (clock, mut nodes) = (self.message_clock(), BTreeMap::<String, TopicNode>::new());
        // Read the retained messages first, so that a recent one replaces them.
        let mut last_node = after.map(str::to_owned);
        while nodes.len() < limit {
            let [first, second] = (self.state.lock().tenants.get(tenant))
                .map(|tenant| tenant.retained.first_two_after(prefix, last_node.as_deref()))
                .unwrap_or_default();
            let Some(first) = first.filter(|first| first.topic.starts_with(prefix)) else { break };
            let name = node_of(&first.topic, prefix).to_owned();
            let is_child = |topic: &str| topic.strip_prefix(&name).is_some_and(|rest| rest.starts_with('/'));
            let has_children = is_child(&first.topic) || second.is_some_and(|second| is_child(&second.topic));
            let message = Some(first).filter(|first| first.topic == name).and_then(|first| clock.retained(first));
            if has_children || message.is_some() {
                nodes.insert(name.clone(), TopicNode { has_children, message });
            }
            last_node = Some(name);
        }
        for last in self.recent_messages(tenant, |topic| topic.starts_with(prefix)) {
            let name = node_of(&last.message.topic, prefix);
            let is_beyond_page = nodes.len() >= limit && nodes.last_key_value().is_some_and(|(end, _)| name > &**end);
            if is_beyond_page || after.is_some_and(|after| name <= after) {
                continue;
            }
            let is_child = name.len() < last.message.topic.len();
            let node = nodes.entry(name.to_owned()).or_default();
            if is_child {
                node.has_children = true;
            } else {
                node.message = Some(last);
            }
            if nodes.len() > limit {
                nodes.pop_last();
            }
        }
        nodes
    }

    /// Returns the last messages of the first `limit` topics after `after` that start with `prefix` and contain `text`,
    /// ignoring case.
    pub async fn search_topics(
        &self,
        tenant: &Tenant,
        prefix: &str,
        text: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Vec<LastMessage> {
        let text = text.to_lowercase();
        let matches = |LastMessage { message, .. }: &LastMessage| {
            after.is_none_or(|after| compare_keys(&message.topic, after).is_gt())
                && message.topic.starts_with(prefix)
                && message.topic.to_lowercase().contains(&text)
        };
        let mut found = self.recent_messages(tenant, |topic| topic.starts_with(prefix));
        found.retain(matches);
        let enough = found.len() + limit;
        let filter = TopicFilter { levels: prefix.split_terminator('/').collect(), ends_with_hash: true };
        self.scan_retained(tenant, &filter, after, |step| {
            found.extend(step.into_iter().filter(matches));
            found.len() < enough
        })
        .await;
        // The sort is stable, so a topic's recent message stays in front of its retained one.
        found.sort_by(|left, right| compare_keys(&left.message.topic, &right.message.topic));
        found.dedup_by(|later, earlier| later.message.topic == earlier.message.topic);
        found.truncate(limit);
        found
    }

    /// Returns the last messages of the `limit` most recently used topics that match `filter`, newest first.
    ///
    /// # Errors
    /// Returns the reason why the filter is invalid.
    pub async fn last_messages(
        &self,
        tenant: &Tenant,
        filter: &str,
        limit: usize,
    ) -> Result<Vec<LastMessage>, &'static str> {
        let parsed = TopicFilter::parse(filter)?;
        let mut newest = self.recent_messages(tenant, |topic| filters_overlap(filter, topic));
        let recent: Vec<_> = newest.iter().map(|last| last.message.clone()).collect();
        let recent_topics: HashSet<&str> = recent.iter().map(|message| message.topic.as_str()).collect();
        let keep_newest = |messages: &mut Vec<LastMessage>| {
            messages.sort_by_key(|last| Reverse(last.time_ms));
            messages.truncate(limit);
        };
        self.scan_retained(tenant, &parsed, None, |step| {
            newest.extend(step.into_iter().filter(|last| !recent_topics.contains(last.message.topic.as_str())));
            if newest.len() > 2 * limit {
                keep_newest(&mut newest);
            }
            true
        })
        .await;
        keep_newest(&mut newest);
        Ok(newest)
    }

    /// Returns a cursor for the messages that are published from now on. `filter` must be valid.
    pub fn recent_cursor(&self, tenant: &Tenant, filter: &str) -> RecentCursor {
        let (tenant, filter) = (tenant.clone(), filter.to_owned());
        let mut cursor = RecentCursor { tenant, filter, sequence: 0, counts: FastHashMap::default() };
        self.poll_recent(&mut cursor);
        cursor
    }

    /// Advances the cursor. Returns the last messages of the matching topics that were used most recently, oldest
    /// first, and the number of the other matching messages since the previous poll.
    pub fn poll_recent(&self, cursor: &mut RecentCursor) -> (Vec<LastMessage>, u64) {
        let RecentCursor { tenant, filter, sequence, counts } = cursor;
        let (clock, state) = (self.message_clock(), self.state.lock());
        let Some(table) = state.tenants.get(tenant).map(|tenant| &tenant.recent) else { return (Vec::new(), 0) };
        let since = std::mem::replace(sequence, table.sequence());
        let changed = table.newest_first().take_while(|recent| recent.sequence > since);
        let (mut newest, mut published) = (Vec::new(), 0);
        if filter == "#" {
            published = table.sequence().saturating_sub(since);
            newest.extend(changed.take(MAX_POLLED_MESSAGES).cloned());
        } else {
            for recent in changed.filter(|recent| filters_overlap(filter, &recent.message.topic)) {
                let counted = counts.insert(recent.first_sequence, recent.count).unwrap_or_default();
                published += recent.count.saturating_sub(counted);
                newest.extend((newest.len() < MAX_POLLED_MESSAGES).then(|| recent.clone()));
            }
            // Forget the entries that have left the table.
            if counts.len() > 2 * table.len() {
                let ids = table.newest_first().map(|recent| recent.first_sequence);
                *counts = ids.filter_map(|id| Some((id, *counts.get(&id)?))).collect();
            }
        }
        drop(state);
        let messages: Vec<_> = newest.into_iter().rev().filter_map(|recent| clock.recent(recent)).collect();
        let skipped = published.saturating_sub(messages.len() as u64);
        (messages, skipped)
    }

    /// The recent messages whose topics match, newest first. `matches` runs while the broker is locked.
    fn recent_messages(&self, tenant: &Tenant, matches: impl Fn(&str) -> bool) -> Vec<LastMessage> {
        let clock = self.message_clock();
        let state = self.state.lock();
        let all = state.tenants.get(tenant).into_iter().flat_map(|tenant| tenant.recent.newest_first());
        all.filter(|recent| matches(&recent.message.topic)).filter_map(|recent| clock.recent(recent.clone())).collect()
    }

    /// Passes the matching retained messages to `visit` in steps, until it returns false.
    async fn scan_retained(
        &self,
        tenant: &Tenant,
        filter: &TopicFilter<'_>,
        after: Option<&str>,
        mut visit: impl FnMut(Vec<LastMessage>) -> bool,
    ) {
        let (clock, mut after) = (self.message_clock(), after.map(str::to_owned));
        loop {
            let mut step = Vec::new();
            let add = |message: &Arc<ApplicationMessage>| step.extend(clock.retained(message.clone()));
            after = (self.state.lock().tenants.get(tenant))
                .and_then(|tenant| tenant.retained.scan_step(filter, after.as_deref(), u64::MAX, add));
            if !visit(step) || after.is_none() {
                return;
            }
            yield_now().await;
        }
    }

    fn message_clock(&self) -> MessageClock {
        MessageClock { now_ms: self.now_ms(), wall_offset_ms: self.clock.to_wall_ms(0) }
    }
}

/// The start of `topic` up to the end of the level that follows `prefix`.
fn node_of<'a>(topic: &'a str, prefix: &str) -> &'a str {
    topic[prefix.len()..].find('/').map_or(topic, |length| &topic[..prefix.len() + length])
}
