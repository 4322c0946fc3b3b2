//! Loads the configuration: reads each source, validates it separately, and merges them.

use std::io;
use std::path::{Path, PathBuf};

use ::config::{Config as Merged, Environment, File as FileSource, FileFormat, Map, Source, Value, ValueKind};

use super::allowed_values::{ConfigSource, ValueRule};
use super::complete::Config;
use super::section::{Profile, SettingsSection};
use crate::secret;
use crate::text::file_kind::ExpectedFile;
use crate::text::text_encoding::{MAX_FILE_BYTES, read_text};

const PREFIX: &str = "TIDEGATE_";
const SEPARATOR: &str = "__";
/// Finding the nearest key is slow, and a wrong file can have thousands of keys.
const MAX_ERRORS_PER_SOURCE: usize = 200;

/// Why a configuration was rejected. The text is meant for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {origin}: {reason}")]
    Read {
        /// The file.
        origin: String,
        /// The underlying error.
        reason: io::Error,
    },
    /// The file is not TOML.
    #[error("{origin} is not valid TOML: {reason}")]
    Syntax {
        /// The file.
        origin: String,
        /// The parser's message, with the position.
        reason: String,
    },
    /// The key does not exist.
    #[error("{origin}: there is no key {key:?}; did you mean {nearest:?}?")]
    UnknownKey {
        /// The file or the variable.
        origin: String,
        /// The key as it was written.
        key: String,
        /// The most similar known key, or its variable name if the source is the environment.
        nearest: String,
    },
    /// The key does not exist, but the setting can be changed in another way.
    #[error("{origin}: there is no key {key:?}; {elsewhere}")]
    MisplacedKey {
        /// The file or the variable.
        origin: String,
        /// The key as it was written.
        key: String,
        /// Explains how to change the setting instead.
        elsewhere: &'static str,
    },
    /// A value has the wrong type or is out of range.
    #[error("{origin}: {key} must be {expected}, not {found}")]
    Value {
        /// The file or the variable.
        origin: String,
        /// The key.
        key: String,
        /// A description of the accepted values.
        expected: String,
        /// The value as it was written, or a description of it if it may contain a password.
        found: String,
    },
    /// The sources could not be merged.
    #[error("the configuration cannot be merged: {0}")]
    Merge(String),
}

impl Config {
    /// Merges the profile's defaults, `file` (TOML, at most 1 MiB) and the `TIDEGATE_<SECTION>__<KEY>` variables in
    /// `env`. Later sources win, and either `file` or `env` may select the profile. Variables without the double
    /// underscore, such as `TIDEGATE_URL`, are ignored, unless they look like a key with one underscore missing.
    /// `sections` are those of the features.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid value. The file is checked before the environment, each in key order.
    pub fn load(
        sections: &[SettingsSection],
        file: Option<&Path>,
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let (config, errors) = Self::load_valid_keys(sections, file, env)?;
        errors.into_iter().next().map_or(Ok(config), Err)
    }

    /// Like [`Config::load`], but skips invalid keys and returns their errors, so that the caller can look for more.
    pub fn load_valid_keys(
        sections: &[SettingsSection],
        file: Option<&Path>,
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<(Self, Vec<ConfigError>), ConfigError> {
        let known = &Self::for_profile(sections, Profile::Standard);
        let mut errors = Vec::new();
        let mut values = match file {
            Some(path) => read_file(known, path, &mut errors)?,
            None => Vec::new(),
        };
        values.extend(read_environment(known, env, &mut errors)?);
        let mut builder = Merged::builder();
        for (key, value) in values {
            builder = builder.set_override(key, value).map_err(merge_error)?;
        }
        let explicit = builder.build().map_err(merge_error)?;
        let mut defaults = Self::for_profile(sections, explicit.get("limits.profile").unwrap_or_default());
        defaults.adapt_to_engine(explicit.get("plugins.engine").unwrap_or_default());
        defaults.adapt_to_plugin_limits(|key| explicit.get(key).ok());
        let is_lan = explicit.get_bool("network.lan").unwrap_or_default();
        if explicit.get_bool("network.tls").unwrap_or_default() {
            defaults.enable_tls(is_lan);
        } else if is_lan {
            defaults.open_to_lan();
        }
        Ok((defaults.override_with(explicit).map_err(merge_error)?, errors))
    }

    fn override_with(self, explicit: Merged) -> Result<Self, ::config::ConfigError> {
        let defaults = Merged::try_from(&self.to_json())?;
        let merged = Merged::builder().add_source(defaults).add_source(explicit).build()?;
        let mut features = self.features;
        for section in &mut features {
            section.values = (section.description.extract)(&merged)?;
        }
        Ok(Self { features, ..merged.try_deserialize()? })
    }
}

/// Returns the valid values of a file. A later value replaces an earlier one with the same key.
fn read_file(known: &Config, path: &Path, errors: &mut Vec<ConfigError>) -> Result<Vec<(String, Value)>, ConfigError> {
    let origin = path.display().to_string();
    let text = read_text(path, MAX_FILE_BYTES, &ExpectedFile::TOML);
    let text = text.map_err(|reason| ConfigError::Read { origin: origin.clone(), reason })?;
    let table = FileSource::from_str(&text, FileFormat::Toml).collect().map_err(|error| ConfigError::Syntax {
        origin: origin.clone(),
        reason: without_source_excerpt(&error.to_string()),
    })?;
    let mut values = Vec::new();
    flatten(known, "", table, &mut values);
    errors.extend(remove_invalid(known, &mut values, ConfigSource::File, |_| origin.clone()));
    let resolved = resolve_relative_paths(known, path, &values).into_iter().map(|(key, path)| (key, Some(path)));
    let replacements: Vec<_> = resolved.chain(values.iter().filter_map(join_list)).collect();
    values.extend(replacements.into_iter().map(|(key, text)| (key, Value::from(text))));
    Ok(values)
}

/// Returns the valid values of the environment.
fn read_environment(
    known: &Config,
    env: impl Iterator<Item = (String, String)>,
    errors: &mut Vec<ConfigError>,
) -> Result<Vec<(String, Value)>, ConfigError> {
    let source = Environment::with_prefix("TIDEGATE")
        .prefix_separator("_")
        .separator(SEPARATOR)
        .source(Some(config_variables(known, env, errors)));
    let mut values: Vec<_> = source.collect().map_err(merge_error)?.into_iter().collect();
    errors.extend(remove_invalid(known, &mut values, ConfigSource::Environment, variable_origin));
    Ok(values)
}

/// Removes the quoted line from a TOML error, and keeps its position and cause. In a file that does not parse, any line
/// could be part of a password.
fn without_source_excerpt(message: &str) -> String {
    let is_excerpt = |line: &str| line.trim_start_matches(|c: char| c == ' ' || c.is_ascii_digit()).starts_with('|');
    message.lines().filter(|line| !is_excerpt(line)).collect::<Vec<_>>().join(": ")
}

/// Converts a list to the comma-separated string that the environment uses. An empty list leaves the key unset.
fn join_list((key, value): &(String, Value)) -> Option<(String, Option<String>)> {
    let ValueKind::Array(items) = &value.kind else { return None };
    let items: Vec<_> = items.iter().map(Value::to_string).collect();
    Some((key.clone(), (!items.is_empty()).then(|| items.join(","))))
}

/// Resolves relative paths against the directory of the configuration file, if they exist there but not in the working
/// directory.
fn resolve_relative_paths(known: &Config, file: &Path, values: &[(String, Value)]) -> Vec<(String, String)> {
    let directory = file.parent().unwrap_or(Path::new(""));
    let resolve = |(key, value): &(String, Value)| {
        let ValueKind::String(text) = &value.kind else { return None };
        let path = Path::new(text);
        let resolved: PathBuf = directory.join(path);
        let applies = matches!(known.rule_for(key), Some(ValueRule::Path))
            && path.is_relative()
            && !path.exists()
            && resolved.exists();
        applies.then(|| Some((key.clone(), resolved.into_os_string().into_string().ok()?))).flatten()
    };
    values.iter().filter_map(resolve).collect()
}

#[allow(clippy::needless_pass_by_value, reason = "the signature that map_err needs")]
fn merge_error(error: ::config::ConfigError) -> ConfigError {
    ConfigError::Merge(error.to_string())
}

/// Selects the environment variables that are configuration keys.
fn config_variables(
    known: &Config,
    env: impl Iterator<Item = (String, String)>,
    errors: &mut Vec<ConfigError>,
) -> Map<String, String> {
    let mut variables = Map::new();
    for (name, value) in env {
        let Some(rest) = name.strip_prefix(PREFIX) else {
            continue;
        };
        if rest.contains(SEPARATOR) {
            variables.insert(name, value);
        } else if let Some(key) = known.keys().find(|key| rest.eq_ignore_ascii_case(&key.name.replace('.', "_"))) {
            errors.push(ConfigError::UnknownKey {
                origin: "the environment".into(),
                key: name,
                nearest: variable_name(key.name),
            });
        }
    }
    variables
}

fn variable_name(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', SEPARATOR).to_uppercase())
}

fn variable_origin(key: &str) -> String {
    format!("the environment variable {}", variable_name(key))
}

/// Collects the values by dotted key. An empty unknown section counts as a value, so that its name is validated.
fn flatten(known: &Config, prefix: &str, table: Map<String, Value>, values: &mut Vec<(String, Value)>) {
    for (name, value) in table {
        let key = if prefix.is_empty() { name } else { format!("{prefix}.{name}") };
        match value.kind {
            ValueKind::Table(table) if !table.is_empty() || known.has_section(&key) => {
                flatten(known, &key, table, values);
            }
            _ => values.push((key, value)),
        }
    }
}

/// Removes the invalid values, and returns their errors in key order. `origin` describes where a key was set.
fn remove_invalid(
    known: &Config,
    values: &mut Vec<(String, Value)>,
    source: ConfigSource,
    origin: impl Fn(&str) -> String,
) -> Vec<ConfigError> {
    values.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut errors = Vec::new();
    values.retain(|(key, value)| {
        let is_valid = known.rule_for(key).is_some_and(|rule| rule.accepts(value, source));
        if !is_valid && errors.len() < MAX_ERRORS_PER_SOURCE {
            errors.push(explain_invalid(known, origin(key), key.clone(), value, source));
        }
        is_valid
    });
    errors
}

fn explain_invalid(known: &Config, origin: String, key: String, value: &Value, source: ConfigSource) -> ConfigError {
    let Some(rule) = known.rule_for(&key) else {
        if known.has_section(&key) {
            return ConfigError::Value { origin, key, expected: "a section".to_owned(), found: describe_value(value) };
        }
        if let Some(elsewhere) = misplaced_key_hint(known, &key) {
            return ConfigError::MisplacedKey { origin, key, elsewhere };
        }
        let nearest = nearest_key(known, &key).to_owned();
        return ConfigError::UnknownKey { origin, key, nearest };
    };
    let found = match &value.kind {
        ValueKind::Array(items) if rule.is_list() => {
            let is_invalid = |item: &&Value| matches!(item.kind, ValueKind::Array(_)) || !rule.accepts(item, source);
            match items.iter().find(is_invalid) {
                Some(item) => format!("a list with {}", describe_rejected(rule, item)),
                None => "an empty list".to_owned(),
            }
        }
        _ => describe_rejected(rule, value),
    };
    ConfigError::Value { origin, key, expected: rule.to_string(), found }
}

/// The known key that is most similar to `key`, compared with and without its section.
fn nearest_key(known: &Config, key: &str) -> &'static str {
    let distance = |known_key: &&str| {
        let name = known_key.split_once('.').map_or(*known_key, |(_, name)| name);
        strsim::damerau_levenshtein(key, known_key).min(strsim::damerau_levenshtein(key, name))
    };
    known.keys().map(|key| key.name).min_by_key(distance).expect("invariant: there are keys")
}

/// A hint for an unknown key that users are likely to try, saying where the setting really is.
fn misplaced_key_hint(known: &Config, key: &str) -> Option<&'static str> {
    if key.split_once('.').is_some_and(|(section, rest)| known.has_section(section) && known.rule_for(rest).is_some()) {
        return Some("a line belongs to the [section] above it, so write SECTION.KEY as KEY below [SECTION]");
    }
    if is_of_site_file(known, key) {
        return Some("it belongs in a site file, which `tidegate apply` and `serve --site` take");
    }
    let name = key.rsplit('.').next().unwrap_or(key).to_lowercase().replace(['-', '_'], "");
    match name.as_str() {
        "data" | "datadir" | "datadirectory" | "datapath" => Some("the data directory is set by the option --data"),
        "readyfile" => Some("use the option --ready-file"),
        "password" | "adminpassword" if !mentions_section_with_secret(known, key) => {
            Some("TIDEGATE_ADMIN_PASSWORD sets the first password, and 'tidegate user password' changes it")
        }
        _ => None,
    }
}

fn mentions_section_with_secret(known: &Config, key: &str) -> bool {
    let mentioned = known.sections().filter(|section| key.to_lowercase().contains(section.name));
    mentioned.flat_map(|section| section.keys).any(|key| matches!(key.rule, ValueRule::Secret))
}

/// Whether an unknown key is from a site file. In the sections that both files have, a site file has a further level.
fn is_of_site_file(known: &Config, key: &str) -> bool {
    const SECTIONS: &str =
        "bridges charts destinations devices inputs outputs site subscriptions tables topics variables";
    let levels: Vec<_> = key.split('.').collect();
    match levels[..] {
        ["rules" | "plugins" | "retention", _, _, ..] | ["mqtt", "permissions", ..] => true,
        [section, _, ..] => {
            let of_features = known.sections().flat_map(|section| section.site_file_sections).copied();
            SECTIONS.split(' ').chain(of_features).any(|name| name == section)
        }
        _ => false,
    }
}

/// Describes a value that `rule` rejected, without quoting a password.
fn describe_rejected(rule: &ValueRule, value: &Value) -> String {
    match (rule, &value.kind) {
        (_, ValueKind::Table(_) | ValueKind::Array(_)) => describe_value(value),
        (ValueRule::Secret, ValueKind::String(text)) if text.is_empty() => describe_value(value),
        (ValueRule::Secret, ValueKind::String(_)) => "text with a NUL character".to_owned(),
        (ValueRule::Secret, _) => "a value without quotes".to_owned(),
        (ValueRule::User, ValueKind::String(text)) if text.contains(':') => {
            "a name with a colon; leave out the password".to_owned()
        }
        (ValueRule::List(rule), ValueKind::String(text)) => (rule.describe_rejected)(text, describe_value(value)),
        _ => describe_value(value),
    }
}

fn describe_value(value: &Value) -> String {
    match &value.kind {
        ValueKind::String(text) => format!("{:?}", secret::text::mask(text).chars().take(64).collect::<String>()),
        ValueKind::Table(_) => "a section".to_owned(),
        ValueKind::Array(_) => "a list".to_owned(),
        ValueKind::Float(number) => format!("{number:?}"),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::io::Write as _;

    use super::*;
    use crate::config::LogFormat;

    fn from_file(text: &str) -> Result<Config, ConfigError> {
        from_both(text, &[])
    }

    fn from_env(env: &[(&str, &str)]) -> Result<Config, ConfigError> {
        Config::load(&[], None, pairs(env))
    }

    fn from_both(text: &str, env: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let mut file = tempfile::Builder::new().prefix("tidegate-").suffix(".toml").tempfile().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        Config::load(&[], Some(file.path()), pairs(env))
    }

    fn pairs(env: &[(&str, &str)]) -> impl Iterator<Item = (String, String)> {
        env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
    }

    fn file_error(text: &str) -> String {
        let error = from_file(text).unwrap_err().to_string();
        assert!(error.contains("tidegate-") && error.contains(".toml"), "the file is named: {error}");
        error
    }

    fn env_error(name: &str, value: &str) -> String {
        from_env(&[(name, value)]).unwrap_err().to_string()
    }

    #[test]
    fn empty_sources_give_the_defaults() {
        assert_eq!(from_env(&[]).unwrap(), Config::default());
        assert_eq!(from_file("").unwrap(), Config::default());
        assert_eq!(from_file("[limits]").unwrap(), Config::default());
    }

    #[test]
    fn environment_overrides_file_and_file_overrides_defaults() {
        let text = r#"
            [http]
            public_url = "https://gateway.example"
            [limits]
            body_bytes = 1_000
            bulk_count = 20
            [log]
            format = "json"
        "#;
        let env = [
            ("TIDEGATE_LIMITS__BODY_BYTES", "2000"),
            ("TIDEGATE_HTTP__ADDR", "[::1]:0"),
            ("TIDEGATE_PLUGINS__BUILTIN_DIR", "42"),
        ];
        let config = from_both(text, &env).unwrap();
        assert_eq!(config.limits.body_bytes, 2_000);
        assert_eq!(config.limits.bulk_count, 20);
        assert_eq!(config.limits.frame_bytes, Config::default().limits.frame_bytes);
        assert_eq!(config.http.addr.socket_addr(), Some("[::1]:0".parse().unwrap()));
        assert_eq!(config.http.public_url.as_deref(), Some("https://gateway.example"));
        assert_eq!(config.log.format, LogFormat::Json);
        assert_eq!(config.plugins.builtin_dir.as_deref(), Some(Path::new("42")));
    }

    #[test]
    fn interpreter_has_longer_default_time_limits() {
        let limits = |config: &Config| (config.plugins.call_ms, config.plugins.configure_ms);
        let interpreter = ("TIDEGATE_PLUGINS__ENGINE", "pulley");
        let config = from_env(&[interpreter]).unwrap();
        assert_eq!(limits(&config), (1_000, 20_000));
        assert_eq!(config.changed_settings().into_keys().collect::<Vec<_>>(), ["plugins.engine"]);
        let explicit = from_both("[plugins]\ncall_ms = 50", &[interpreter]).unwrap();
        assert_eq!(limits(&explicit), (50, 20_000));
    }

    #[test]
    fn default_budget_of_plugins_follows_the_limits_within_it() {
        let total_mib = |text| from_both(text, &[]).unwrap().plugins.total_memory_bytes >> 20;
        assert_eq!(total_mib("[plugins]\nmemory_bytes = 1048576"), 256);
        assert_eq!(total_mib("[plugins]\nmemory_bytes = 268435456"), 832);
        assert_eq!(total_mib("[plugins]\nstate_memory_bytes = 268435456"), 512);
        assert_eq!(total_mib("[plugins]\ninstances = 2000"), 756);
        assert_eq!(total_mib("[plugins]\ninstances = 2000\ntotal_memory_bytes = 16777216"), 16);
        let config = from_env(&[("TIDEGATE_PLUGINS__INSTANCES", "2000")]).unwrap();
        assert_eq!(config.changed_settings().into_keys().collect::<Vec<_>>(), ["plugins.instances"]);
    }

    #[test]
    fn profile_changes_only_defaults() {
        let small = Config::for_profile(&[], Profile::Small);
        assert_eq!(from_env(&[("TIDEGATE_LIMITS__PROFILE", "small")]).unwrap(), small);
        let text = "[limits]\nprofile = \"small\"\nbulk_bytes = 5";
        let config = from_both(text, &[("TIDEGATE_STORE__CACHE_BYTES", "8192000")]).unwrap();
        assert_eq!((config.limits.bulk_bytes, config.store.cache_bytes), (5, 8_192_000));
        assert_eq!(config.limits.connections, small.limits.connections);
        let standard = from_both("[limits]\nprofile = \"small\"", &[("TIDEGATE_LIMITS__PROFILE", "standard")]);
        assert_eq!(standard.unwrap(), Config::default());
        let error = env_error("TIDEGATE_LIMITS__PROFILE", "tiny");
        assert!(error.ends_with("limits.profile must be standard or small, not \"tiny\""), "{error}");
    }

    #[test]
    fn lan_changes_only_defaults() {
        let config = from_env(&[("TIDEGATE_NETWORK__LAN", "true")]).unwrap();
        assert_eq!(config.http.addr, "0.0.0.0:8080".parse().unwrap());
        assert_eq!(config.mqtt.addr, "0.0.0.0:1883".parse().ok());
        assert!(config.http.allow_plain && config.mqtt.allow_plain && !config.push.allow_plain);
        let config = from_file("network.lan = true\nhttp.addr = 'off'\nmqtt.allow_plain = false").unwrap();
        assert_eq!(config.http.addr.socket_addr(), None);
        assert!(config.mqtt.addr.is_some() && !config.mqtt.allow_plain);
    }

    #[test]
    fn tls_opens_only_encrypted_listeners() {
        for (lan, ip) in [(true, "0.0.0.0"), (false, "127.0.0.1")] {
            let config = from_file(&format!("[network]\ntls = true\nlan = {lan}")).unwrap();
            assert_eq!(config.http.https_addr, format!("{ip}:8443").parse().unwrap());
            assert_eq!(config.mqtt.mqtts_addr, format!("{ip}:8883").parse().ok());
            assert_eq!(config.http.addr, Config::default().http.addr);
            assert_eq!((config.mqtt.addr, config.mqtt.allow_plain), (None, lan));
        }
        for name in ["*.example", "https://box", "box:8443", ".example", "10.0.0.0/8", "", "k\u{fc}che"] {
            let error = from_file(&format!("network.tls_names = ['box', '{name}']")).unwrap_err();
            assert!(error.to_string().contains("without port or wildcard"), "{error}");
        }
    }

    #[test]
    fn number_of_errors_is_limited() {
        let env = (0..=MAX_ERRORS_PER_SOURCE).map(|number| (format!("TIDEGATE_A{number}__DATA"), String::new()));
        let (config, errors) = Config::load_valid_keys(&[], None, env).unwrap();
        assert_eq!(config, Config::default());
        assert_eq!(errors.len(), MAX_ERRORS_PER_SOURCE);
    }

    #[test]
    fn unrelated_variables_are_ignored() {
        let others = [
            ("TIDEGATE_ADMIN_PASSWORD", "secret"),
            ("TIDEGATE_URL", "http://localhost:8080"),
            ("TIDEGATE_USER", "edge/admin"),
            ("TIDEGATE_PASSWORD", "secret"),
            ("TIDEGATE_SERVICE_HOST", "10.0.0.1"),
            ("TIDEGATE_PORT_8080_TCP_ADDR", "10.0.0.1"),
            ("OTHER_LIMITS__BODY_BYTES", "1"),
            ("PATH", "/bin"),
        ];
        assert_eq!(from_env(&others).unwrap(), Config::default());
    }

    #[test]
    fn unknown_key_error_names_origin_and_nearest_key() {
        for (text, key, nearest) in [
            ("[limits]\nbody_byte = 5", "limits.body_byte", "limits.body_bytes"),
            ("[limit]\nbody_bytes = 5", "limit.body_bytes", "limits.body_bytes"),
            ("body_bytes = 5", "body_bytes", "limits.body_bytes"),
            ("[limits.body_bytes]\nx = 5", "limits.body_bytes.x", "limits.body_bytes"),
            ("[store]\nmaxbytes = 5", "store.maxbytes", "store.max_bytes"),
            ("[Log]\nfilter = \"info\"", "Log.filter", "log.filter"),
            ("[http.adr]", "http.adr", "http.addr"),
            ("[htpp]\naddr = '127.0.0.1:0'", "htpp.addr", "http.addr"),
        ] {
            let error = file_error(text);
            let suffix = format!("there is no key \"{key}\"; did you mean \"{nearest}\"?");
            assert!(error.ends_with(&suffix), "{error}");
        }
        assert!(file_error("[log]\nstore.max_bytes = 5").ends_with("as KEY below [SECTION]"));
        for (text, key) in [("data = \"/x\"", "data"), ("[store]\ndata_dir = \"/x\"", "store.data_dir")] {
            let suffix = format!("there is no key \"{key}\"; the data directory is set by the option --data");
            assert!(file_error(text).ends_with(&suffix));
        }
        assert_eq!(
            env_error("TIDEGATE_CONSUMER__WINDOWS", "5"),
            "the environment variable TIDEGATE_CONSUMER__WINDOWS: there is no key \"consumer.windows\"; did you mean \
             \"consumer.window\"?"
        );
        assert!(env_error("TIDEGATE_A__B__C", "").contains("there is no key \"a.b.c\""));
        assert!(env_error("TIDEGATE_ARR[0]__X", "").contains("there is no key"));
    }

    #[test]
    fn variable_with_a_missing_underscore_is_rejected() {
        assert_eq!(
            env_error("TIDEGATE_LIMITS_BODY_BYTES", "5"),
            "the environment: there is no key \"TIDEGATE_LIMITS_BODY_BYTES\"; did you mean \
             \"TIDEGATE_LIMITS__BODY_BYTES\"?"
        );
    }

    #[test]
    fn anonymous_user_is_a_name_with_an_optional_tenant() {
        const NAME: &str = "TIDEGATE_MQTT__ANONYMOUS_USER";
        for user in ["devices", "plant1/Hall lamps", "42"] {
            assert_eq!(from_env(&[(NAME, user)]).unwrap().mqtt.anonymous_user.as_deref(), Some(user));
        }
        for user in ["", "/devices", "plant1/", "Plant/devices", "a/b/c", "a\nb", "devices:secret"] {
            let error = env_error(NAME, user);
            assert!(error.contains("USER or TENANT/USER") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn wrong_type_error_names_accepted_values() {
        for (text, suffix) in [
            ("[consumer]\nwindow = \"5\"", "consumer.window must be a whole number from 1 to 10000, not \"5\""),
            ("[consumer]\nwindow = 'many'", "consumer.window must be a whole number from 1 to 10000, not \"many\""),
            ("[consumer]\nwindow = 5.0", "consumer.window must be a whole number from 1 to 10000, not 5.0"),
            ("[consumer]\nwindow = true", "consumer.window must be a whole number from 1 to 10000, not true"),
            ("[consumer]\nwindow = [5]", "consumer.window must be a whole number from 1 to 10000, not a list"),
            ("[consumer.window]", "consumer.window must be a whole number from 1 to 10000, not a section"),
            ("consumer = 5", "consumer must be a section, not 5"),
            ("[[consumer]]\nwindow = 5", "consumer must be a section, not a list"),
            ("[log]\nformat = \"xml\"", "log.format must be text or json, not \"xml\""),
            (
                "[log]\nfilter = \"tidegate=loud\"",
                "log.filter must be a log filter, as in info or warn,tidegate=debug, not \"tidegate=loud\"",
            ),
            (
                "[http]\naddr = \"localhost\"",
                "http.addr must be an IP address and a port, as in 127.0.0.1:8080, or off, not \"localhost\"",
            ),
            (
                "[http]\naddr = 8080",
                "http.addr must be an IP address and a port, as in 127.0.0.1:8080, or off, not 8080",
            ),
            ("[http]\nallow_plain = 1", "http.allow_plain must be true or false, not 1"),
            ("[http]\nallow_plain = \"true\"", "http.allow_plain must be true or false, not \"true\""),
            ("[plugins]\nbuiltin_dir = \"\"", "plugins.builtin_dir must be a path, not \"\""),
        ] {
            let error = file_error(text);
            assert!(error.ends_with(suffix), "{error}");
        }
        for bad in ["", "x", "5.0", "-5", "5 ", "0x10", "1e3"] {
            let suffix = format!("consumer.window must be a whole number from 1 to 10000, not {bad:?}");
            assert_eq!(
                env_error("TIDEGATE_CONSUMER__WINDOW", bad),
                format!("the environment variable TIDEGATE_CONSUMER__WINDOW: {suffix}")
            );
        }
    }

    #[test]
    fn urls_are_validated() {
        for good in ["http://a", "https://gateway.example:8443", "http://[::1]:8080", "http://a/", "https://a/edge1"] {
            assert_eq!(
                from_env(&[("TIDEGATE_HTTP__PUBLIC_URL", good)]).unwrap().http.public_url.as_deref(),
                Some(good)
            );
        }
        for bad in
            ["", "a", "http://", "http:///a", "ftp://a", "http://a?b", "http://a/b#c", "http://u@a", "http://a b"]
        {
            let error = env_error("TIDEGATE_HTTP__PUBLIC_URL", bad);
            assert!(error.contains("http.public_url must be an http or https URL"), "{error}");
        }
    }

    #[test]
    fn listeners_and_flags_work_in_file_and_environment() {
        let config = from_file("[http]\naddr = \"off\"\nhttps_addr = \"0.0.0.0:8443\"\nallow_plain = true").unwrap();
        assert_eq!((config.http.addr.socket_addr(), config.http.allow_plain), (None, true));
        assert_eq!(config.http.https_addr.socket_addr(), Some("0.0.0.0:8443".parse().unwrap()));
        let config = from_env(&[("TIDEGATE_HTTP__ADDR", "off"), ("TIDEGATE_HTTP__ALLOW_PLAIN", "true")]).unwrap();
        assert_eq!((config.http.addr.socket_addr(), config.http.allow_plain), (None, true));
        assert!(env_error("TIDEGATE_HTTP__ALLOW_PLAIN", "1").contains("must be true or false"));
    }

    #[test]
    fn paths_can_be_relative_to_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("tidegate.toml");
        std::fs::write(directory.path().join("cert.pem"), "").unwrap();
        // The working directory of the tests also contains a `Cargo.toml`.
        std::fs::write(directory.path().join("Cargo.toml"), "").unwrap();
        let text = "\u{feff}[http]\ntls_cert = \"cert.pem\"\ntls_key = \"none.pem\"\n[push]\nca = \"Cargo.toml\"";
        std::fs::write(&file, text).unwrap();
        let config = Config::load(&[], Some(&file), pairs(&[])).unwrap();
        assert_eq!(config.http.tls_cert, Some(directory.path().join("cert.pem")));
        assert_eq!(config.http.tls_key.as_deref(), Some(Path::new("none.pem")));
        assert_eq!(config.push.ca.as_deref(), Some(Path::new("Cargo.toml")), "the working directory comes first");
        let env = [("TIDEGATE_HTTP__TLS_CERT", "other.pem")];
        assert_eq!(
            Config::load(&[], Some(&file), pairs(&env)).unwrap().http.tls_cert.as_deref(),
            Some(Path::new("other.pem"))
        );
    }

    #[test]
    fn origins_reject_paths_and_wildcards() {
        let http = from_env(&[("TIDEGATE_HTTP__CORS_ORIGINS", "https://a.example, http://b:1")]).unwrap().http;
        assert!(http.allows_origin("https://a.example") && http.allows_origin("http://b:1"));
        for foreign in
            ["http://a.example", "https://a.example:443", "http://b", "null", "", "https://a.example, http://b:1"]
        {
            assert!(!http.allows_origin(foreign), "{foreign}");
        }
        assert!(!Config::default().http.allows_origin("") && !Config::default().http.allows_origin("null"));
        for bad in ["", "*", "a", "https://a/", "https://a,", "https://a/b", "https://a https://b"] {
            let error = env_error("TIDEGATE_HTTP__CORS_ORIGINS", bad);
            assert!(error.contains("http.cors_origins must be http or https origins"), "{error}");
        }
    }

    #[test]
    fn lists_equal_comma_separated_strings() {
        let text = |[origins, networks, filter]: [&str; 3]| {
            format!("[http]\ncors_origins = {origins}\n[push]\nallowed_networks = {networks}\n[log]\nfilter = {filter}")
        };
        let lists = text(["['http://a', 'http://b']", "['10.0.0.0/8', '::1']", "['warn', 'tidegate=debug']"]);
        let strings = text(["'http://a,http://b'", "'10.0.0.0/8,::1'", "'warn,tidegate=debug'"]);
        assert_eq!(from_file(&lists).unwrap(), from_file(&strings).unwrap());
        assert_eq!(from_file(&text(["[]", "[]", "['info']"])).unwrap(), Config::default());
        let config = from_both(&lists, &[("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1")]).unwrap();
        assert_eq!(config.push.allowed_networks.as_deref(), Some("127.0.0.1"));
        for (wrong, suffix) in [
            (["['http://a', 'b']", "[]", "'info'"], "not a list with \"b\""),
            (["[]", "[10]", "'info'"], "not a list with 10"),
            (["[]", "[['::1']]", "'info'"], "not a list with a list"),
            (["[]", "[]", "[]"], "not an empty list"),
        ] {
            let error = file_error(&text(wrong));
            assert!(error.ends_with(suffix), "{error}");
        }
    }

    #[test]
    fn error_truncates_a_long_value() {
        assert!(env_error("TIDEGATE_LOG__FORMAT", &"x".repeat(10_000)).len() < 300);
    }

    #[test]
    fn syntax_error_names_the_line() {
        let error = file_error("[limits]\nbody_bytes = = 5");
        assert!(error.contains("is not valid TOML") && error.contains("line 2"), "{error}");
        assert!(file_error("[limits]\nbody_bytes = 1\nbody_bytes = 2").contains("duplicate key"));
    }

    #[test]
    fn missing_oversized_or_binary_file_is_rejected() {
        let error = Config::load(&[], Some(Path::new("no/such/tidegate.toml")), pairs(&[])).unwrap_err().to_string();
        assert!(error.starts_with("cannot read no/such/tidegate.toml: "), "{error}");
        let long = "#".repeat(usize::try_from(MAX_FILE_BYTES).unwrap());
        assert!(from_file(&long).is_ok());
        assert!(file_error(&format!("{long}#")).contains("larger than 1 MiB"));
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"# M\xfcller").unwrap();
        assert!(matches!(Config::load(&[], Some(file.path()), pairs(&[])), Err(ConfigError::Read { .. })));
    }
}
