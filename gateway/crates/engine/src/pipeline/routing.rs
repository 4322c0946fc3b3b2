//! Pairs each message with the subscriptions that it matches, and enforces the limits on fan-out.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::ops::Deref;
use std::sync::Arc;

use tidegate_base::message::Message;
use tidegate_plugin::{CachedVerdicts, PluginInstance, World};

use super::{PipelineLimits, PipelineRequest, PipelineState, QueuedRequest, RouteOutcome, RoutedMessage};
use crate::audit::AUDIT;
use crate::backlog::{SlotStatus, Topic};
use crate::consumer;
use crate::routing_table::SubscriptionRoute;
use crate::state_message::STATES;
use crate::writer::WriteError;

/// A batch whose routed messages exceed this number or size goes to the writer in parts.
const MAX_PART_MESSAGES: usize = 1 << 14;
const MAX_PART_BYTES: usize = 8 << 20;
/// More than the header lines of a frame usually take.
pub(super) const MAX_HEADER_BYTES: usize = 512;

impl PipelineState {
    /// Routes requests until a part is full. Topics with neither consumers nor watchers are skipped.
    pub(super) fn route(
        &self,
        remaining: &mut impl ExactSizeIterator<Item = QueuedRequest>,
    ) -> (Vec<QueuedRequest>, Vec<RoutedMessage>) {
        let mut part = Vec::with_capacity(remaining.len());
        let mut routed = Vec::with_capacity(remaining.len());
        let mut bytes = 0;
        while routed.len() < MAX_PART_MESSAGES
            && bytes < MAX_PART_BYTES
            && let Some(queued) = remaining.next()
        {
            let routed_before = routed.len();
            match self.route_request(part.len(), &queued.request, &mut routed) {
                Ok(request_bytes) => {
                    bytes += request_bytes;
                    // If its frame turns out too large, later requests must not have built on its state.
                    let may_be_too_large = routed[routed_before..]
                        .iter()
                        .any(|routed| routed.message.body.len() + MAX_HEADER_BYTES > self.limits.frame_bytes);
                    part.push(queued);
                    if may_be_too_large {
                        break;
                    }
                }
                Err(error) => {
                    routed.truncate(routed_before);
                    let _ = queued.reply.send(Err(error));
                }
            }
        }
        (part, routed)
    }

    /// Routes one request, and returns the total size of the routed bodies.
    fn route_request(
        &self,
        index: usize,
        request: &PipelineRequest,
        routed: &mut Vec<RoutedMessage>,
    ) -> Result<usize, WriteError> {
        let PipelineLimits { fan_out_messages, fan_out_bytes, .. } = self.limits;
        let (mut messages, mut bytes) = (0, 0);
        let mut only_watched = Vec::new();
        let mut add = |message: &Arc<Message>, status: SlotStatus, candidate: RoutedMessage| {
            messages += 1;
            bytes += message.body.len();
            if messages > fan_out_messages || bytes > fan_out_bytes {
                return Err(WriteError::FanOut { messages: fan_out_messages, bytes: fan_out_bytes });
            }
            let outcome = if status == SlotStatus::Blocked { RouteOutcome::Held } else { RouteOutcome::Passed };
            let may_overtake = status == SlotStatus::HasSetAside;
            routed.push(RoutedMessage { outcome, may_overtake, is_foreground: true, ..candidate });
            Ok(())
        };
        for message in &request.messages {
            let cached_verdicts = LazyCell::new(|| self.plugins.cached_verdicts(message));
            let drops = |subscription, count| self.is_dropped_for(message, subscription, count, &cached_verdicts);
            let selected = self.routes.get_many(&message.tenant, (self.selector)(message, &drops)?).into_iter();
            let selected = selected.map(|(route, kind)| (route, Cow::Borrowed(kind)));
            let catch_all = self.routes.catch_all().filter(|_| !matches!(message.api.as_str(), STATES | AUDIT));
            let catch_all = catch_all.map(|route| (route, message.api.as_str().to_owned().into()));
            for (route, kind) in selected.chain(catch_all) {
                let Some(topic) = self.topics.get_including_idle(&route.topic) else {
                    // Watching must not change any state. Processors work on stored messages, and the gateway cannot
                    // discard the changes to an instance.
                    if self.topics.watchers().is_watched(&route.topic)
                        && !route.has_processors()
                        && !route.filters.iter().chain(&route.transforms).any(PluginInstance::has_instance_state)
                        && only_watched.len() < MAX_PART_MESSAGES
                    {
                        let candidate = RoutedMessage::new(index, message.clone(), route, kind);
                        only_watched.push(RoutedMessage { is_only_watched: true, is_foreground: true, ..candidate });
                    }
                    continue;
                };
                let status = slot_status(&topic, &route, message);
                if status != SlotStatus::Clear || !self.is_dropped(message, &route, &cached_verdicts) {
                    add(message, status, RoutedMessage::new(index, message.clone(), route, kind))?;
                }
            }
        }
        for (subscription, message) in &request.notifications {
            let Some(route) = self.routes.get(&message.tenant, *subscription) else { continue };
            let Some(topic) = self.topics.get_including_idle(&route.topic) else { continue };
            let status = slot_status(&topic, &route, message);
            let kind = message.api.as_str().to_owned().into();
            add(
                message,
                status,
                RoutedMessage { is_notification: true, ..RoutedMessage::new(index, message.clone(), route, kind) },
            )?;
        }
        // These do not count towards the limits on fan-out, so that watching cannot fail a request.
        for candidate in only_watched {
            if bytes < fan_out_bytes {
                bytes += candidate.message.body.len();
                routed.push(candidate);
            }
        }
        Ok(bytes)
    }

    /// Whether a subscription's first filter is known to drop the message. If so, records the drop for `count`
    /// subscriptions.
    fn is_dropped_for(
        &self,
        message: &Message,
        subscription: u64,
        count: usize,
        cached_verdicts: &impl Deref<Target = CachedVerdicts>,
    ) -> bool {
        let Some(route) = self.routes.get(&message.tenant, subscription) else { return false };
        let dropping_filter =
            route.filters.first().filter(|filter| self.plugins.cached_verdict(cached_verdicts, filter) == Some(false));
        dropping_filter.inspect(|filter| filter.record_cached_drops(count, &message.source)).is_some()
    }

    /// Whether cached verdicts show that the route's filters drop the message. This makes unwanted messages cheap.
    fn is_dropped(
        &self,
        message: &Message,
        route: &SubscriptionRoute,
        cached_verdicts: &impl Deref<Target = CachedVerdicts>,
    ) -> bool {
        let verdict = |(step, filter)| {
            // Skip the cache where a canary has to be compared with the current version.
            let is_compared = route.canary_for(World::Filter, step, &message.source).is_some();
            (!is_compared).then(|| self.plugins.cached_verdict(cached_verdicts, filter)).flatten()
        };
        let mut verdicts = route.filters.iter().enumerate().map_while(verdict);
        let Some(dropping_filter) = verdicts.position(|passes| !passes) else { return false };
        for (step, filter) in route.filters[..=dropping_filter].iter().enumerate() {
            filter.record_cached_verdict(step < dropping_filter, &message.source);
        }
        true
    }
}

fn slot_status(topic: &Topic, route: &SubscriptionRoute, message: &Message) -> SlotStatus {
    topic.slot_status(consumer::slot_of(&message.source), route.id, || route.plugins_fingerprint())
}
