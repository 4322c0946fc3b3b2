//! The `tidegate` field that subscriptions of all protocol families share: their plugins, and what happens when one
//! fails.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element};
use tidegate_base::{json, spec};
use tidegate_plugin::{PluginFault, World, is_reserved_name};

/// Limit on a subscription's filters, and separately on its transforms.
pub const MAX_PLUGINS_PER_LIST: usize = 8;

/// Tidegate's additions to a subscription, as they are stored: the `tidegate` field and the state of the canary.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SubscriptionExtension {
    /// Whether consumers of the topic get gap messages (`gapMessages`).
    pub gap_messages: Option<bool>,
    /// Whether a tenant-wide subscription also forwards updates and deletions of managed objects (`inventoryUpdates`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inventory_updates: Option<bool>,
    /// Whether on/off values and texts are forwarded when they change (`includeStates`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_states: Option<bool>,
    /// The address of the only device whose messages are forwarded (`onlyDevice`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only_device: Option<String>,
    /// The type of that external id (`onlyDeviceIdType`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only_device_id_type: Option<String>,
    /// Whether a state message is queued as a part of the measurement that came with it. Only outputs set this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub joins_states: bool,
    /// Run in order to decide whether a message is forwarded (`filters`).
    pub filters: Vec<PluginRef>,
    /// Run in order on each forwarded message (`transforms`).
    pub transforms: Vec<PluginRef>,
    /// Produces the metadata that is sent with notifications (`metadata`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<PluginRef>,
    /// See [`OnFault`].
    pub on_fault: Option<OnFault>,
    /// A candidate to replace one of the plugins.
    pub canary: Option<CanarySpec>,
    /// Set if the last canary was rolled back.
    pub rolled_back: Option<CanaryRollback>,
    /// The plugin that the last promotion replaced, which a rollback restores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousPlugin>,
}

/// What happens to a message on which a plugin fails.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OnFault {
    /// Keep the message with its error, and go on with the later ones. A new version of the plugin retries it.
    #[default]
    SetAside,
    /// Keep the message on disk for a retry. Later messages of the same device wait behind it.
    Hold,
    /// Discard the message.
    Drop,
    /// Forward the message as if the plugin were not there.
    Pass,
}

impl OnFault {
    /// What this policy does with a message that has got `fault`, in a topic that is non-persistent or not.
    #[must_use]
    pub fn for_fault(self, fault: &PluginFault, is_non_persistent: bool) -> Self {
        // A message that the plugin has not seen may be valid, so it waits with the later ones, if need be in memory.
        if fault.is_from_call() { self.in_topic(is_non_persistent) } else { Self::Hold }
    }

    /// What this policy becomes in a topic, which cannot keep messages if it is non-persistent.
    #[must_use]
    pub fn in_topic(self, is_non_persistent: bool) -> Self {
        match self {
            Self::SetAside | Self::Hold if is_non_persistent => Self::Drop,
            policy => policy,
        }
    }
}

/// A plugin with its version and settings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct PluginRef {
    /// The name of a built-in plugin, or of one that you have uploaded.
    #[schemars(extend("x-missing" = "must name a plugin"))]
    pub plugin: String,
    /// The plugin's version. The default, `latest`, selects the version that is newest when you save; a later upload
    /// does not replace it. Built-in plugins have no versions.
    #[serde(default, deserialize_with = "deserialize_version", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "RequestedVersion", extend("x-error" = "must be a positive integer or \"latest\""))]
    pub version: Option<u32>,
    /// The plugin's own settings, which are passed to it unchanged.
    #[serde(default)]
    #[schemars(with = "serde_json::Value")]
    pub settings: PluginSettings,
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
enum RequestedVersion {
    Number(NonZeroU32),
    Keyword(VersionKeyword),
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum VersionKeyword {
    Latest,
}

/// `None` stands for the latest version. Loading the plugin fills in its number.
fn deserialize_version<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    Ok(match Option::deserialize(deserializer)? {
        Some(RequestedVersion::Number(number)) => Some(number.get()),
        Some(RequestedVersion::Keyword(VersionKeyword::Latest)) | None => None,
    })
}

/// JSON text that is passed unchanged to a plugin's `configure`, so that numbers keep their digits.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PluginSettings(Box<RawValue>);

/// An empty object.
impl Default for PluginSettings {
    fn default() -> Self {
        Self(RawValue::from_string("{}".to_owned()).expect("invariant: an empty object is valid JSON"))
    }
}

impl PluginSettings {
    /// Fails unless `text` is well-formed JSON.
    pub fn new(text: &str) -> Result<Self, InvalidInput> {
        let raw = RawValue::from_string(text.to_owned());
        raw.map(Self).map_err(|error| InvalidInput::new("settings", error.to_string()))
    }

    /// The JSON text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.get()
    }
}

impl PartialEq for PluginSettings {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for PluginSettings {}

/// The position of a plugin in a subscription, such as `filters[0]` or `transforms[1]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PluginPosition {
    /// Selects the list.
    pub world: World,
    /// The index in that list.
    pub at: usize,
}

impl PluginPosition {
    /// The only plugin of an input, written `decoder`.
    pub(crate) const DECODER: Self = Self { world: World::Decoder, at: 0 };
}

impl fmt::Display for PluginPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::DECODER {
            return f.write_str("decoder");
        }
        write!(f, "{}s[{}]", self.world.name(), self.at)
    }
}

impl From<PluginPosition> for String {
    fn from(position: PluginPosition) -> Self {
        position.to_string()
    }
}

impl FromStr for PluginPosition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "decoder" {
            return Ok(Self::DECODER);
        }
        let parse = || {
            let (list, index) = text.strip_suffix(']')?.split_once('[')?;
            let world = World::from_name(list.strip_suffix('s')?)
                .filter(|world| matches!(world, World::Filter | World::Transform))?;
            Some(Self { world, at: index.parse().ok()? })
        };
        parse().ok_or("must be like 'filters[0]' or 'transforms[0]'")
    }
}

impl TryFrom<String> for PluginPosition {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// A canary, as it is stored with its subscription.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CanarySpec {
    /// The position of the plugin that it replaces.
    pub place: PluginPosition,
    /// The canary's plugin, version and settings.
    pub named: PluginRef,
    /// The fraction of the sources that it handles: more than 0, at most 1.
    pub share: f64,
    /// Start time in ms since the epoch.
    pub since_ms: i64,
}

/// A plugin that a promotion has replaced. It does not count as a use, so its version can be deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousPlugin {
    /// Its position.
    pub place: PluginPosition,
    /// The plugin, with the version and the settings that it had.
    pub named: PluginRef,
}

/// A canary that was rolled back because it failed too often.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CanaryRollback {
    /// The plugin's name.
    pub plugin: String,
    /// The plugin's version.
    pub version: Option<u32>,
    /// Time of the rollback in ms since the epoch.
    pub at_ms: i64,
    /// A human-readable reason.
    pub reason: String,
}

impl SubscriptionExtension {
    /// Extracts the extension from a request body whose syntax has been checked. Works on the raw text, so that plugin
    /// settings stay unchanged.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn from_request(body: &[u8]) -> Result<Self, InvalidInput> {
        #[derive(Deserialize)]
        struct RequestBody<'a> {
            #[serde(borrow)]
            tidegate: Option<&'a RawValue>,
        }
        let RequestBody { tidegate } =
            serde_json::from_slice(body).map_err(|error| InvalidInput::new("", error.to_string()))?;
        tidegate
            .map_or_else(|| Ok(Self::default()), |raw| Self::parse(raw.get()).map_err(|error| error.within("tidegate")))
    }

    fn parse(raw: &str) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(raw, &JsonLimits::default())?;
        fields.reject_unknown(&[
            "filters",
            "transforms",
            "metadata",
            "onFault",
            "gapMessages",
            "inventoryUpdates",
            "includeStates",
            "onlyDevice",
            "onlyDeviceIdType",
        ])?;
        let name = |field| fields.get(field).map(|raw| parse_name(raw, field)).transpose();
        let boolean = |name| fields.get(name).map(|raw| json::boolean(raw, name)).transpose();
        Ok(Self {
            gap_messages: boolean("gapMessages")?,
            inventory_updates: boolean("inventoryUpdates")?,
            include_states: boolean("includeStates")?,
            only_device: name("onlyDevice")?,
            only_device_id_type: name("onlyDeviceIdType")?,
            filters: parse_plugin_list(&fields, "filters")?,
            transforms: parse_plugin_list(&fields, "transforms")?,
            metadata: fields
                .get("metadata")
                .map(|raw| PluginRef::parse(raw).map_err(|error| error.within("metadata")))
                .transpose()?,
            on_fault: fields.get("onFault").map(spec::parse).transpose().map_err(|error| error.within("onFault"))?,
            ..Self::default()
        })
    }

    /// All plugins of the subscription, including the canary.
    pub fn plugins(&self) -> impl Iterator<Item = &PluginRef> {
        let canary = self.canary.as_ref().map(|canary| &canary.named);
        self.filters.iter().chain(&self.transforms).chain(&self.metadata).chain(canary)
    }

    /// See [`PluginRef::keep_built_in`].
    pub fn keep_built_ins(&mut self, stored: &Self) {
        for named in self.filters.iter_mut().chain(&mut self.transforms) {
            named.keep_built_in(stored.filters.iter().chain(&stored.transforms));
        }
    }

    /// The plugin at a position.
    #[must_use]
    pub fn plugin_at(&self, position: PluginPosition) -> Option<&PluginRef> {
        match position.world {
            World::Filter => &self.filters[..],
            World::Transform | World::Processor => &self.transforms,
            World::Decoder | World::Driver | World::Rule => &[],
            World::Metadata => self.metadata.as_slice(),
        }
        .get(position.at)
    }

    /// Finds the position of a plugin, which must occur exactly once.
    pub(super) fn position_of(&self, plugin: &str) -> Result<PluginPosition, InvalidInput> {
        let positions = |world, list: &[PluginRef]| {
            let plugin_ref = list.iter().enumerate().filter(|(_, plugin_ref)| plugin_ref.plugin == plugin);
            plugin_ref.map(|(index, _)| PluginPosition { world, at: index }).collect::<Vec<_>>()
        };
        match [positions(World::Filter, &self.filters), positions(World::Transform, &self.transforms)].concat()[..] {
            [position] => Ok(position),
            [] => {
                let text = format!(
                    "the subscription does not use '{plugin}'; set 'place' to the plugin that the canary replaces"
                );
                Err(InvalidInput::new("plugin", text))
            }
            [..] => {
                let text = format!("is required, because the subscription uses '{plugin}' more than once");
                Err(InvalidInput::new("place", text))
            }
        }
    }

    /// Replaces the current version with the canary, if there is one.
    pub fn promote(&mut self) {
        let Some(CanarySpec { place: position, named, .. }) = self.canary.take() else { return };
        let list = match position.world {
            World::Filter => &mut self.filters[..],
            World::Transform | World::Processor => &mut self.transforms,
            World::Decoder | World::Driver | World::Rule => &mut [],
            World::Metadata => self.metadata.as_mut_slice(),
        };
        if let Some(current) = list.get_mut(position.at) {
            let replaced = std::mem::replace(current, named);
            self.previous = Some(PreviousPlugin { place: position, named: replaced });
        }
    }

    /// Keeps the last promotion of `old` undoable, unless this edit changes the promoted plugin.
    pub fn inherit_previous(&mut self, old: &Self) {
        let is_unchanged = |previous: &PreviousPlugin| self.plugin_at(previous.place) == old.plugin_at(previous.place);
        self.previous = old.previous.clone().filter(is_unchanged);
    }

    /// The `tidegate` field as clients see it, or `None` if nothing is set.
    #[must_use]
    pub fn to_json(&self) -> Option<impl Serialize + use<'_>> {
        let Self { filters, transforms, metadata, on_fault, gap_messages, inventory_updates, .. } = self;
        let rendered = ExtensionJson {
            filters: filters.iter().map(PluginRef::masked).collect(),
            transforms: transforms.iter().map(PluginRef::masked).collect(),
            metadata: metadata.as_ref().map(PluginRef::masked),
            on_fault: *on_fault,
            gap_messages: *gap_messages,
            inventory_updates: *inventory_updates,
            include_states: self.include_states,
            only_device: self.only_device.as_deref(),
            only_device_id_type: self.only_device_id_type.as_deref(),
        };
        Some(rendered).filter(ExtensionJson::has_content)
    }
}

/// The fields of the extension that clients see.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ExtensionJson<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    filters: Vec<PluginRef>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    transforms: Vec<PluginRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<PluginRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_fault: Option<OnFault>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gap_messages: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    inventory_updates: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    include_states: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    only_device: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    only_device_id_type: Option<&'a str>,
}

impl ExtensionJson<'_> {
    fn has_content(&self) -> bool {
        !self.filters.is_empty()
            || !self.transforms.is_empty()
            || self.metadata.is_some()
            || self.on_fault.is_some()
            || self.gap_messages.is_some()
            || self.inventory_updates.is_some()
            || self.include_states.is_some()
            || self.only_device.is_some()
    }
}

fn parse_name(raw: &str, field: &str) -> Result<String, InvalidInput> {
    let name = json::string(raw, field)?;
    if !(1..=json::MAX_NAME_CHARS).contains(&name.chars().count()) {
        return Err(InvalidInput::new(field, format!("must have 1 to {} characters", json::MAX_NAME_CHARS)));
    }
    Ok(name.into_owned())
}

impl PluginRef {
    /// The version that selects the built-in plugin, even if an upload has its name. No request can give it, and loading
    /// the plugin removes it, so it is never stored.
    pub const BUILT_IN: u32 = 0;

    /// Makes an edit keep the built-in plugin that its item has among the `stored` ones. An upload of that name must not
    /// take the item over just because somebody has changed another field.
    pub fn keep_built_in<'a>(&mut self, stored: impl IntoIterator<Item = &'a Self>) {
        let is_built_in = stored.into_iter().any(|stored| stored.plugin == self.plugin && stored.version.is_none());
        if is_built_in && self.version.is_none() && !is_reserved_name(&self.plugin) {
            self.version = Some(Self::BUILT_IN);
        }
    }

    /// Reads well-formed JSON text, after checking it against the schema.
    pub fn parse(raw: &str) -> Result<Self, InvalidInput> {
        spec::parse(raw)
    }

    /// Parses `plugin`, `version` and `settings` from an object that may have other fields.
    pub(super) fn parse_parts(
        fields: &JsonFields<'_>,
    ) -> Result<(String, Option<u32>, Option<PluginSettings>), InvalidInput> {
        let [plugin, version] = ["plugin", "version"].map(|name| fields.get(name).unwrap_or("null"));
        let named = Self::parse(&format!(r#"{{"plugin":{plugin},"version":{version}}}"#))?;
        let settings = fields.get("settings").map(PluginSettings::new).transpose()?;
        Ok((named.plugin, named.version, settings))
    }
}

fn parse_plugin_list(extension: &JsonFields<'_>, name: &str) -> Result<Vec<PluginRef>, InvalidInput> {
    let Some(list) = extension.get(name) else { return Ok(Vec::new()) };
    let mut plugins = Vec::new();
    for_each_element(list, |raw| {
        if plugins.len() == MAX_PLUGINS_PER_LIST {
            return Err(InvalidInput::new(name, format!("must have at most {MAX_PLUGINS_PER_LIST} elements")));
        }
        let parsed = PluginRef::parse(raw).map_err(|error| error.within(&format!("{name}[{}]", plugins.len())))?;
        plugins.push(parsed);
        Ok(())
    })
    .map_err(|error| if error.field.is_empty() { error.within(name) } else { error })?;
    Ok(plugins)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(number: u32) -> PluginRef {
        PluginRef { plugin: "hot".to_owned(), version: Some(number), ..PluginRef::default() }
    }

    fn with_filters(versions: [u32; 2]) -> SubscriptionExtension {
        SubscriptionExtension { filters: versions.map(version).into(), ..SubscriptionExtension::default() }
    }

    #[test]
    fn promotion_stays_undoable_until_its_plugin_is_edited() {
        let place = PluginPosition { world: World::Filter, at: 1 };
        let mut promoted = with_filters([1, 2]);
        promoted.canary = Some(CanarySpec { place, named: version(3), share: 1.0, since_ms: 0 });
        promoted.promote();
        assert_eq!(promoted.previous, Some(PreviousPlugin { place, named: version(2) }));
        for (versions, is_kept) in [([4, 3], true), ([1, 4], false)] {
            let mut edited = with_filters(versions);
            edited.inherit_previous(&promoted);
            assert_eq!(edited.previous.is_some(), is_kept, "{versions:?}");
        }
    }
}
