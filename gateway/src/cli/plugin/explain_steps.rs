//! Formats the plugin calls in the explanation of a subscription or an input.

use serde::Deserialize;
use serde_json::value::RawValue;

/// The fields of a plugin call that the command prints.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExplainedStep {
    plugin: String,
    version: Option<u32>,
    world: String,
    settings: Option<String>,
    #[serde(default)]
    canary: bool,
    verdict: String,
    fault: Option<StepFault>,
    #[serde(default)]
    objects: Vec<ResultBody>,
    #[serde(default)]
    values: Vec<StepValue>,
    #[serde(default)]
    messages: Vec<ResultBody>,
    #[serde(default)]
    state_bytes: usize,
    wake_after_milliseconds: Option<u32>,
    #[serde(default)]
    late: bool,
    #[serde(default)]
    log: Vec<StepLogLine>,
    #[serde(default)]
    notices: Vec<StepNotice>,
    #[serde(default)]
    unmatched: Vec<StepNotice>,
    processor_microseconds: u64,
}

#[derive(Deserialize)]
struct StepFault {
    reason: String,
}

#[derive(Deserialize)]
struct StepLogLine {
    level: String,
    text: String,
}

#[derive(Deserialize)]
struct StepNotice {
    text: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StepValue {
    external_id: String,
    name: String,
    value: Box<RawValue>,
}

/// A decoded object or an emitted message.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ResultBody {
    api: String,
    external_id: Option<String>,
    body: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,
}

impl ResultBody {
    pub(super) fn content(&self) -> &str {
        self.body.as_deref().map(RawValue::get).or(self.text.as_deref()).or(self.base64.as_deref()).unwrap_or_default()
    }
}

impl ExplainedStep {
    /// One line for the call, and an indented one for each result, notice and log line.
    pub(super) fn lines(&self) -> Vec<String> {
        let Self { plugin, world, verdict, processor_microseconds, .. } = self;
        let version = self.version.map(|version| format!(" {version}")).unwrap_or_default();
        let canary = if self.canary { " (canary)" } else { "" };
        let reason = self.fault.as_ref().map(|fault| format!(", {}", fault.reason)).unwrap_or_default();
        let mut notes =
            vec![format!("{world} {plugin}{version}{canary}: {verdict}{reason} ({processor_microseconds} µs)")];
        notes.extend(self.settings.as_ref().map(|settings| match plugin.as_str() {
            "type-filter" => format!("because it requires the type {settings}"),
            _ => format!("with the settings {settings}"),
        }));
        notes.extend(self.late.then(|| "the message is late".to_owned()));
        notes.extend((self.state_bytes > 0).then(|| format!("{} bytes of state", self.state_bytes)));
        notes.extend(self.wake_after_milliseconds.map(|delay| format!("timer in {} s", f64::from(delay) / 1000.0)));
        let results = self.objects.iter().chain(&self.messages).map(|result| {
            let device = result.external_id.as_ref().map(|id| format!(" of {id}")).unwrap_or_default();
            format!("  {}{device}: {}", result.api, result.content())
        });
        let values = self
            .values
            .iter()
            .map(|StepValue { external_id, name, value }| format!("  value {external_id}/{name}: {value}"));
        let log = self.log.iter().map(|StepLogLine { level, text }| format!("  log {level}: {text}"));
        let notices = self.notices.iter().chain(&self.unmatched).map(|notice| format!("  notice: {}", notice.text));
        [notes.join(", ")].into_iter().chain(results).chain(values).chain(notices).chain(log).collect()
    }
}
