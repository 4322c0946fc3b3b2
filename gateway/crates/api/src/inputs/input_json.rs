//! The JSON form of an input.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_input::sources::InputAddress;
use tidegate_input::{Input, InputStatistics};
use tidegate_server::access::Principal;
use tidegate_server::http::openapi::component;

use super::raw_json::render_raw;
use super::status_json::InputStatus;
use super::{INPUTS_PATH, ROLE};
use crate::plugins::plugin_use::PluginUse;
use crate::support::read_only::visible_json;

/// The fields of the definition that a request can omit, but a response always has.
const FIELDS_WITH_DEFAULTS: [&str; 7] =
    ["enabled", "topic", "onFault", "createDevices", "maxDevices", "quotaBytes", "onFull"];

/// An input's definition and status. Secrets are left out, except for a webhook's secret in the response that generated
/// it.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Input")]
#[schemars(extend("allOf" = [component("NewInput"), {"required": FIELDS_WITH_DEFAULTS}]))]
#[schemars(extend("oneOf" = [{"required": ["decoder"]}, {"required": ["connect", "driver"]}]))]
pub struct InputResponse {
    /// The name of the input.
    pub name: String,
    /// The URL of the input.
    #[serde(rename = "self")]
    #[schemars(extend("format" = "uri"))]
    pub(super) link: String,
    /// The plugin of an input without `connect`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decoder: Option<PluginUse>,
    /// The plugin of an input with `connect`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<PluginUse>,
    /// The counters and errors.
    pub status: InputStatus,
    /// The rest of the definition, whose fields depend on the kind of input.
    #[serde(flatten)]
    #[schemars(skip)]
    pub definition: Value,
}

impl InputResponse {
    /// Renders an input without the message of its last fault, which can be large.
    pub(super) fn summary(input: &Input, base_url: &str) -> Self {
        Self::new(input, base_url, &input.queue.statistics())
    }

    pub(super) fn complete(input: &Input, base_url: &str) -> Self {
        let statistics = input.queue.statistics();
        let mut response = Self::new(input, base_url, &statistics);
        if let (Some(rendered), Some(fault)) = (&mut response.status.last_fault, &statistics.last_fault) {
            rendered.message = Some(render_raw(&fault.message));
        }
        response
    }

    fn new(input: &Input, base_url: &str, statistics: &InputStatistics) -> Self {
        let spec = &input.active().spec;
        let name = &*input.queue.name;
        let mut definition = spec.to_response(&InputAddress { base_url, tenant: &input.queue.tenant, name });
        definition["quotaBytes"] = input.quota_bytes().into();
        let has_driver = spec.source.has_driver();
        Self {
            name: name.to_owned(),
            link: format!("{base_url}{INPUTS_PATH}/{name}"),
            decoder: (!has_driver).then(|| PluginUse::from(&spec.decoder)),
            driver: has_driver.then(|| PluginUse::from(&spec.decoder)),
            status: InputStatus::new(statistics, &input.notices()),
            definition,
        }
    }

    /// A user who may only read sees nothing that can hold a secret or quote a payload.
    pub(super) fn into_text_for(mut self, viewer: &Principal) -> String {
        if !viewer.allows(ROLE) {
            self.status.hide_payloads();
        }
        visible_json(viewer, ROLE, &self)
    }
}
