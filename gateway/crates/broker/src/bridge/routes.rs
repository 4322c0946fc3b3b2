//! Which topics a bridge forwards, and how it renames them.

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::InvalidInput;
use tidegate_server::mqtt::topics::{check_filter, filters_overlap};

use crate::permissions::reserved_topics::{SHARE_PREFIX, is_reserved};

pub(super) const MAX_FILTERS: usize = 256;
const MAX_FILTER_BYTES: usize = 1_024;

#[derive(Deserialize, JsonSchema)]
pub(super) struct RouteFields {
    /// The topic filters to send to the other broker, without the prefixes.
    #[serde(default)]
    out: Vec<String>,
    /// The topic filters to receive from the other broker, without the prefixes.
    #[serde(default, rename = "in")]
    incoming: Vec<String>,
    /// Filters with their own prefixes or QoS. A field that an entry lacks is taken from the bridge. If several filters
    /// match a topic, the first one renames it, and these come before `out` and `in`.
    #[serde(default)]
    topics: Vec<TopicFields>,
    #[serde(flatten)]
    defaults: RouteOptions,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = false))]
struct TopicFields {
    /// The topic filter, without the prefixes. If it is empty, the prefixes are the two names of a single topic.
    filter: String,
    /// Whether to send, to receive, or both.
    direction: Direction,
    #[serde(flatten)]
    options: RouteOptions,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct RouteOptions {
    /// What the topics begin with on the gateway, such as `office/`. Default: empty.
    local_prefix: Option<String>,
    /// What the topics begin with on the other broker, such as `site1/`. Default: empty.
    remote_prefix: Option<String>,
    /// Messages with a higher QoS are forwarded with this one. Default: 2, or 1 with `sasKey`.
    #[schemars(range(max = 2))]
    max_qos: Option<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Direction {
    Out,
    In,
    Both,
}

/// A filter on one of the two brokers.
#[derive(Clone)]
pub(super) struct RouteEnd {
    /// Begins with the prefix.
    pub(super) filter: String,
    prefix_bytes: usize,
}

impl RouteEnd {
    fn new(prefix: Option<&String>, filter: &str) -> Result<Self, String> {
        let prefix = prefix.map_or("", String::as_str);
        if prefix.contains(['+', '#']) {
            return Err("must have prefixes without the wildcards + and #".to_owned());
        }
        let filter = format!("{prefix}{filter}");
        if filter.is_empty() || filter.len() > MAX_FILTER_BYTES {
            return Err(format!("must have 1 to {MAX_FILTER_BYTES} bytes, including its prefix"));
        }
        let hint = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "; end the prefix with /" };
        check_filter(&filter).map_err(|reason| format!("{filter:?} is not a topic filter: {reason}{hint}"))?;
        if filter.starts_with(SHARE_PREFIX) {
            return Err("must not be a shared subscription".to_owned());
        }
        Ok(Self { filter, prefix_bytes: prefix.len() })
    }
}

/// Forwards the topics of one filter in one direction.
pub(super) struct Route {
    pub(super) from: RouteEnd,
    to: RouteEnd,
    pub(super) max_qos: u8,
}

impl Route {
    fn rename(&self, topic: &str) -> Option<String> {
        if !filters_overlap(&self.from.filter, topic) {
            return None;
        }
        let prefix = &self.to.filter[..self.to.prefix_bytes];
        let renamed = match topic.get(self.from.prefix_bytes..) {
            Some(rest) => format!("{prefix}{rest}"),
            // `a/#` also matches `a`, which is shorter than the prefix `a/`.
            None => prefix.strip_suffix('/')?.to_owned(),
        };
        Some(renamed).filter(|renamed| !renamed.is_empty())
    }

    /// Whether this route can deliver a message to where `next` picks it up.
    fn feeds(&self, next: &Self) -> bool {
        filters_overlap(&self.to.filter, &next.from.filter)
    }
}

/// The topic on the other side and the highest QoS, according to the first route that matches.
pub(super) fn rename(routes: &[Route], topic: &str) -> Option<(String, u8)> {
    routes.iter().find_map(|route| Some((route.rename(topic)?, route.max_qos)))
}

#[derive(Default)]
pub(super) struct Routes {
    pub(super) outgoing: Vec<Route>,
    pub(super) incoming: Vec<Route>,
}

impl Routes {
    pub(super) fn new(fields: &RouteFields, default_qos: u8) -> Result<Self, InvalidInput> {
        let RouteFields { out, incoming, topics, defaults } = fields;
        if !(1..=MAX_FILTERS).contains(&(out.len() + incoming.len() + topics.len())) {
            let reason = format!("a bridge needs 1 to {MAX_FILTERS} filters in out, in and topics together");
            return Err(InvalidInput::new("out", reason));
        }
        let mut routes = Self::default();
        let mut add = |filter: &str, direction, own: &RouteOptions| {
            let local = RouteEnd::new(own.local_prefix.as_ref().or(defaults.local_prefix.as_ref()), filter)?;
            let remote = RouteEnd::new(own.remote_prefix.as_ref().or(defaults.remote_prefix.as_ref()), filter)?;
            routes.add(local, remote, direction, own.max_qos.or(defaults.max_qos).unwrap_or(default_qos))
        };
        for (index, TopicFields { filter, direction, options }) in topics.iter().enumerate() {
            add(filter, *direction, options)
                .map_err(|reason| InvalidInput::new(&format!("topics[{index}]"), reason))?;
        }
        for (field, filters, direction) in [("out", out, Direction::Out), ("in", incoming, Direction::In)] {
            for (index, filter) in filters.iter().enumerate() {
                add(filter, direction, defaults)
                    .map_err(|reason| InvalidInput::new(&format!("{field}[{index}]"), reason))?;
            }
        }
        Ok(routes)
    }

    fn add(&mut self, local: RouteEnd, remote: RouteEnd, direction: Direction, max_qos: u8) -> Result<(), String> {
        if is_reserved(&local.filter) {
            return Err(format!("{:?} is reserved on the gateway; set a localPrefix", local.filter));
        }
        if direction != Direction::In {
            self.outgoing.push(Route { from: local.clone(), to: remote.clone(), max_qos });
        }
        if direction != Direction::Out {
            self.incoming.push(Route { from: remote, to: local, max_qos });
        }
        Ok(())
    }

    pub(super) fn limit_qos(&mut self, max_qos: u8) {
        for route in self.outgoing.iter_mut().chain(&mut self.incoming) {
            route.max_qos = route.max_qos.min(max_qos);
        }
    }

    /// Whether an incoming route matches topics that the bridge itself publishes on the other broker.
    pub(super) fn is_two_way(&self, incoming: &Route) -> bool {
        self.outgoing.iter().any(|outgoing| outgoing.feeds(incoming))
    }

    /// Whether a two-way filter matches a topic of the other broker.
    pub(super) fn is_two_way_topic(&self, topic: &str) -> bool {
        self.incoming.iter().any(|route| filters_overlap(&route.from.filter, topic) && self.is_two_way(route))
    }

    /// Fails if a broker that does not recognize the bridge would send its messages back.
    pub(super) fn check_one_way(&self) -> Result<(), String> {
        let Some(route) = self.incoming.iter().find(|route| self.is_two_way(route)) else { return Ok(()) };
        Err(format!(
            "without MQTT 5 or Mosquitto's bridge flag, outgoing messages would come back through {:?}; use filters \
             that do not overlap",
            route.from.filter
        ))
    }

    /// Whether a message could circle out over these routes, and back over another bridge to the same broker.
    pub(super) fn loop_through(&self, other: &Self) -> bool {
        self.outgoing.iter().any(|out| other.incoming.iter().any(|back| out.feeds(back) && back.feeds(out)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn first_matching_route_exchanges_the_prefixes() {
        let topics = json!([
            {"filter": "", "direction": "both", "localPrefix": "l/one", "remotePrefix": "single"},
            {"filter": "#", "direction": "in", "localPrefix": "", "remotePrefix": "ü/"},
        ]);
        let fields =
            json!({"topics": topics, "out": ["#"], "in": ["+/set"], "localPrefix": "l/", "remotePrefix": "r/"});
        let routes = Routes::new(&RouteFields::deserialize(fields).unwrap(), 2).unwrap();
        for (local, remote) in [("l/one", Some("single")), ("l/a/b", Some("r/a/b")), ("l", Some("r")), ("x", None)] {
            assert_eq!(rename(&routes.outgoing, local).unzip().0.as_deref(), remote);
        }
        for (remote, local) in
            [("single", Some("l/one")), ("r/a/set", Some("l/a/set")), ("ü/é", Some("é")), ("ü", None), ("ü/", None)]
        {
            assert_eq!(rename(&routes.incoming, remote).unzip().0.as_deref(), local);
        }
        let two_way: Vec<_> = routes.incoming.iter().map(|route| routes.is_two_way(route)).collect();
        assert_eq!(two_way, [true, false, true]);
    }
}
