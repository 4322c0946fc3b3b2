//! Separates the settings that a driver declares as secrets from the others.
//!
//! The stored settings have `***` in their place. So whatever shows, exports or replays settings is safe without
//! knowing about secrets, even while the plugin cannot be loaded.

use std::collections::BTreeMap;

use tidegate_base::json::{self, InvalidInput, for_each_field, is_null, write_field, write_string_field};
use tidegate_base::secret::MASK;
use tidegate_base::secret::settings::{TextSetting, texts};
use tidegate_client::target_secrets::no_stored_secret;
use tidegate_engine::subscription_extension::PluginSettings;

use super::InputSpec;

const MAX_SECRET_BYTES: usize = 4_096;
/// The settings with which a driver decides who receives its secrets, like the CA of an output.
const PEER_SETTINGS: [&str; 2] = ["trust", "security"];

/// Returns the settings with `***` for each of `names` that is set, and the JSON text of the replaced values.
pub fn mask_settings<'a>(
    settings: &'a PluginSettings,
    names: &[String],
) -> (PluginSettings, BTreeMap<String, &'a str>) {
    let mut masked = Vec::new();
    let mut replaced = BTreeMap::new();
    // Settings that are not an object have no secrets.
    let _ = for_each_field(settings.as_str(), |name, raw| {
        if names.iter().any(|secret| *secret == name) && !is_null(raw) {
            write_string_field(&name, MASK, &mut masked);
            replaced.insert(name.into_owned(), raw);
        } else {
            write_field(&name, raw, &mut masked);
        }
        Ok(())
    });
    if replaced.is_empty() {
        return (settings.clone(), replaced);
    }
    let masked = PluginSettings::new(&format!("{{{}}}", String::from_utf8_lossy(&masked)));
    (masked.expect("invariant: the fields are valid JSON"), replaced)
}

impl InputSpec {
    /// Keeps the secrets that the plugin does not declare, but that responses hide all the same.
    pub(super) fn keep_plugin_secrets(&mut self, previous: Option<&Self>) -> Result<(), InvalidInput> {
        if !self.source.has_driver() {
            return self.decoder.keep_secrets(previous.map(|previous| &previous.decoder), "decoder");
        }
        let same_peer = previous.filter(|previous| !self.source.differs_from(&*previous.source));
        // A `***` that remains may stand for a declared secret. Only the loaded driver knows.
        let _ = self.decoder.keep_secrets(same_peer.map(|previous| &previous.decoder), "driver");
        let stored = texts(previous.map_or("{}", |previous| previous.decoder.settings.as_str()));
        let is_unresolved = |setting: &TextSetting<'_>| {
            if previous.is_some_and(|previous| previous.secrets.contains_key(&setting.path)) {
                return setting.value == MASK;
            }
            // Asterisks that are already stored replace no secret.
            setting.is_masked() && !stored.iter().any(|old| old.path == setting.path && old.value == setting.value)
        };
        let unresolved = texts(self.decoder.settings.as_str()).into_iter().filter(is_unresolved);
        self.unresolved_masks = unresolved.map(|setting| setting.path).collect();
        Ok(())
    }

    /// Moves the `declared` settings to `secrets`, unless a site has already put them there. For `***`, it keeps the
    /// secret of `previous`.
    pub fn separate_secrets(&mut self, declared: &[String], previous: Option<&Self>) -> Result<(), InvalidInput> {
        if let Some(path) = std::mem::take(&mut self.unresolved_masks).iter().find(|path| !declared.contains(path)) {
            return Err(no_stored_secret(&format!("driver.settings.{}", path.replace('/', "."))));
        }
        let (masked, replaced) = mask_settings(&self.decoder.settings, declared);
        let mut supplied = std::mem::take(&mut self.secrets);
        for (name, raw) in replaced {
            let field = format!("driver.settings.{name}");
            let secret = match (supplied.remove(&name), json::string(raw, &field)) {
                (Some(secret), _) => secret,
                (None, Ok(text)) if text == MASK => self.kept_secret(&name, &field, previous)?,
                (None, Ok(text)) => text.into_owned(),
                (None, Err(_)) => return Err(InvalidInput::new(&field, explain_missing_text(raw))),
            };
            if secret.len() > MAX_SECRET_BYTES {
                return Err(InvalidInput::new(&field, format!("can have at most {MAX_SECRET_BYTES} bytes")));
            }
            self.secrets.insert(name, secret);
        }
        if let Some(name) = declared.iter().find(|name| supplied.contains_key(*name)) {
            let reason = format!("needs {name} = \"{MASK}\" in the driver's settings");
            return Err(InvalidInput::new(&format!("driver.secrets.{name}"), reason));
        }
        self.decoder.settings = masked;
        Ok(())
    }

    /// As with outputs, a user must not be able to read a secret by sending it elsewhere.
    fn kept_secret(&self, name: &str, field: &str, previous: Option<&Self>) -> Result<String, InvalidInput> {
        let previous = previous.ok_or_else(|| no_stored_secret(field))?;
        let secret = previous.secrets.get(name).ok_or_else(|| no_stored_secret(field))?;
        // An upload can have the name of a built-in plugin, which has no version.
        let is_same_plugin = self.decoder.plugin == previous.decoder.plugin
            && self.decoder.version.is_some() == previous.decoder.version.is_some();
        if !is_same_plugin || self.source.differs_from(&*previous.source) {
            let reason = "cannot keep its secret when the address or the plugin changes; give the secret again";
            return Err(InvalidInput::new(field, reason));
        }
        if self.peer_settings() != previous.peer_settings() {
            let reason = "cannot keep its secret when `trust` or `security` changes; give the secret again";
            return Err(InvalidInput::new(field, reason));
        }
        Ok(secret.clone())
    }

    /// A list, because a driver may take either of two fields with the same name.
    fn peer_settings(&self) -> Vec<(String, Option<serde_json::Value>)> {
        let mut found = Vec::new();
        let _ = for_each_field(self.decoder.settings.as_str(), |name, raw| {
            if PEER_SETTINGS.contains(&&*name) {
                found.push((name.into_owned(), serde_json::from_str(raw).ok()));
            }
            Ok(())
        });
        found.sort_by(|left, right| left.0.cmp(&right.0));
        found
    }
}

/// The reader of a site file passes a reference on unresolved if its variable is missing.
fn explain_missing_text(raw: &str) -> String {
    let reference: BTreeMap<&str, &str> = serde_json::from_str(raw).unwrap_or_default();
    // Other text is not quoted, because it may be the secret itself.
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    match reference.get("env").filter(|name| is_name(name)) {
        Some(name) => format!("the environment variable {name} is not set, or is used outside a site file"),
        None => "must be a text".to_owned(),
    }
}
