//! The JSON form of an input.

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};
use tidegate_base::time::timestamps::format_ms;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_input::sources::{InputAddress, plugin_world};
use tidegate_input::{Input, InputFault, InputNotice, InputStatistics};
use tidegate_server::access::Principal;

use super::raw_json::render_raw;
use super::{INPUTS_PATH, ROLE};
use crate::api::support::read_only::visible_json;

/// An input as the API renders and accepts it.
#[derive(Deserialize)]
pub struct InputJson {
    /// All fields but the decoder or driver.
    #[serde(flatten)]
    pub fields: Value,
    /// Kept apart, because a [`Value`] would change the digits of the numbers in its settings.
    #[serde(alias = "driver")]
    pub decoder: PluginRef,
}

impl Serialize for InputJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for (name, value) in self.fields.as_object().into_iter().flatten() {
            object.serialize_entry(name, value)?;
        }
        object.serialize_entry(plugin_world(&self.fields).name(), &self.decoder)?;
        object.end()
    }
}

impl InputJson {
    /// Renders an input without the message of its last fault, which can be large.
    pub(super) fn summary(input: &Input, base_url: &str) -> Self {
        Self::new(input, base_url, &input.queue.statistics())
    }

    pub(super) fn complete(input: &Input, base_url: &str) -> Self {
        let statistics = input.queue.statistics();
        let mut rendered = Self::new(input, base_url, &statistics);
        if let Some(fault) = &statistics.last_fault {
            rendered.fields["status"]["lastFault"]["message"] = render_raw(&fault.message);
        }
        rendered
    }

    fn new(input: &Input, base_url: &str, statistics: &InputStatistics) -> Self {
        let active = input.active();
        let (spec, name) = (&active.spec, &*input.queue.name);
        let mut fields = spec.to_response(&InputAddress { base_url, tenant: &input.queue.tenant, name });
        fields["name"] = name.into();
        fields["self"] = format!("{base_url}{INPUTS_PATH}/{name}").into();
        fields["quotaBytes"] = input.quota_bytes().into();
        fields["status"] = render_status(statistics);
        fields["status"]["notices"] = input.queue.notices.list().iter().map(render_notice).collect();
        Self { fields, decoder: spec.decoder.clone() }
    }

    /// A user who may only read sees nothing that can hold a secret or quote a payload.
    pub(super) fn into_text_for(mut self, viewer: &Principal) -> String {
        if !viewer.allows(ROLE)
            && let Some(status) = self.fields["status"].as_object_mut()
        {
            status.insert("notices".to_owned(), json!([]));
            status.remove("problems");
            status.remove("lastFault");
            status.remove("largestSender");
        }
        visible_json(viewer, ROLE, &self)
    }

    pub fn to_text(&self) -> String {
        serde_json::to_string(self).expect("invariant: the fields are an object")
    }
}

fn render_notice(InputNotice { notice, count, time_ms, topic }: &InputNotice) -> Value {
    let mut rendered =
        json!({"subject": notice.subject, "text": notice.text, "count": count, "time": format_ms(*time_ms)});
    if let Some(topic) = topic {
        rendered["topic"] = Value::from(&**topic);
    }
    rendered
}

fn render_status(statistics: &InputStatistics) -> Value {
    let mut status = json!({
        "received": statistics.received,
        "decoded": statistics.decoded,
        "objects": statistics.objects,
        "faults": statistics.faults,
        "dropped": {
            "fault": statistics.dropped_on_fault,
            "quota": statistics.dropped_for_quota,
            "discarded": statistics.discarded,
        },
        "refused": statistics.refused,
        "waitingMessages": statistics.waiting_messages,
        "heldMessages": statistics.held_messages,
        "bytes": statistics.bytes,
        "sourcesWithState": statistics.sources_with_state,
        "createdDevices": statistics.created_devices,
    });
    if statistics.set_aside_messages > 0 {
        status["setAsideMessages"] = statistics.set_aside_messages.into();
    }
    if let Some(counts) = statistics.discovery {
        status["discovery"] = json!(counts);
    }
    if let Some(driver) = &statistics.driver {
        status["driver"] = json!({
            "isConnected": driver.is_connected,
            "connections": driver.connections,
            "restarts": driver.restarts,
            "sentBytes": driver.sent_bytes,
            "receivedBytes": driver.received_bytes,
            "throttled": driver.throttled,
        });
        if !driver.problems.is_empty() {
            status["problems"] = json!(driver.problems);
        }
    }
    if let Some(wait) = statistics.behind_by {
        status["behindSeconds"] = wait.as_secs().into();
    }
    if let Some(offender) = &statistics.offender {
        status["largestSender"] = offender.as_str().into();
    }
    if let Some(InputFault { time_ms, reason, .. }) = &statistics.last_fault {
        status["lastFault"] = json!({"time": format_ms(*time_ms), "reason": reason});
    }
    for (name, error) in [("connectionError", &statistics.connection_error), ("storeError", &statistics.store_error)] {
        if let Some(error) = error {
            status[name] = error.as_str().into();
        }
    }
    status
}
