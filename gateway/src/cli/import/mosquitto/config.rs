//! Parses `mosquitto.conf` and the files that it includes.
//!
//! An option belongs to the last `listener`, `connection` or `plugin` line of its own file. These sections do not end
//! each other, and general options can stand anywhere.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::listeners::{AccessOptions, DEFAULT_PORT, MosquittoListener, NamedFile};
use super::skipped_options::{explain_skipped, resembles_access_option, resembles_bridge_option};
use super::source::{
    Findings, PathResolver, SourceLine, describe_failure, included_files, parse_bool, read_lines, split_word, words,
};

/// The options of a bridge, besides those that start with `bridge_` or `remote_`.
const BRIDGE_OPTIONS: [&str; 13] = [
    "address",
    "addresses",
    "cleansession",
    "clientid",
    "keepalive_interval",
    "notification_topic",
    "notifications",
    "notifications_local_only",
    "password",
    "round_robin",
    "topic",
    "try_private",
    "username",
];
/// Plugins of Mosquitto 2.1 whose effect on access is known, by file name.
const FILE_PLUGINS: [&str; 2] = ["mosquitto_password_file", "mosquitto_acl_file"];
const PERSISTENCE_PLUGIN: &str = "mosquitto_persist_sqlite";

#[derive(Default)]
pub(super) struct MosquittoConfig {
    pub(super) listeners: Vec<MosquittoListener>,
    pub(super) bridges: Vec<BridgeSection>,
    pub(super) persistence: PersistenceOptions,
    pub(super) queues_qos0: bool,
    /// Set if an include is missing, which may have named a password file or an ACL file.
    pub(super) is_incomplete: bool,
    access: AccessOptions,
    /// Each plugin with the name that `plugin_load` gave it.
    plugins: Vec<(String, AccessOptions)>,
}

/// A `connection` line, and the options that belong to it.
pub(super) struct BridgeSection {
    pub(super) header: SourceLine,
    pub(super) options: Vec<SourceLine>,
}

#[derive(Default)]
pub(super) struct PersistenceOptions {
    is_enabled: bool,
    location: String,
    file: Option<String>,
}

impl PersistenceOptions {
    pub(super) fn path(&self) -> Option<PathBuf> {
        self.is_enabled.then(|| Path::new(&self.location).join(self.file.as_deref().unwrap_or("mosquitto.db")))
    }
}

impl MosquittoConfig {
    pub(super) fn parse(lines: &[SourceLine], paths: &PathResolver<'_>, findings: &mut Findings) -> Self {
        let mut parser = ConfigParser {
            config: Self::default(),
            paths,
            findings,
            is_per_listener: false,
            default_listener: None,
            scope: FileScope::default(),
        };
        parser.parse_lines(lines);
        if parser.config.listeners.is_empty() {
            parser.default_listener();
        }
        parser.config
    }

    /// All options that apply to a listener, its own first.
    pub(super) fn access_of<'a>(&'a self, listener: &'a MosquittoListener) -> Vec<&'a AccessOptions> {
        let plugins = listener.access.plugins.iter().chain(&self.access.plugins);
        [&listener.access, &self.access].into_iter().chain(plugins.map(|index| &self.plugins[*index].1)).collect()
    }
}

/// The indexes of the sections that are open in the current file.
#[derive(Default)]
struct FileScope {
    is_included: bool,
    listener: Option<usize>,
    bridge: Option<usize>,
    plugin: Option<usize>,
}

struct ConfigParser<'a> {
    config: MosquittoConfig,
    paths: &'a PathResolver<'a>,
    findings: &'a mut Findings,
    is_per_listener: bool,
    default_listener: Option<usize>,
    scope: FileScope,
}

impl ConfigParser<'_> {
    fn parse_lines(&mut self, lines: &[SourceLine]) {
        for line in lines {
            let Err(reason) = self.parse_line(line) else { continue };
            if line.text.split('\r').any(resembles_access_option) {
                self.config.access.is_unsupported = true;
                self.findings.problem(&line.origin, format!("{reason}; it may limit access, so no user is imported"));
            } else {
                self.findings.problem(&line.origin, reason);
            }
        }
    }

    fn parse_line(&mut self, line: &SourceLine) -> Result<(), String> {
        let (name, value) = split_word(&line.text);
        match name {
            "include_dir" => self.include(line, value)?,
            "connection" => {
                self.scope.bridge = Some(self.config.bridges.len());
                self.config.bridges.push(BridgeSection { header: line.clone(), options: Vec::new() });
            }
            _ if is_bridge_option(name) => {
                let index = self.scope.bridge.ok_or("a bridge's option must follow a 'connection' line")?;
                self.config.bridges[index].options.push(line.clone());
            }
            _ if line.text.contains('\r') => line.check_encoding()?,
            "persistence" | "retained_persistence" => self.config.persistence.is_enabled = parse_bool(value)?,
            "persistence_location" => self.config.persistence.location = value.to_owned(),
            "persistence_file" => self.config.persistence.file = Some(value.to_owned()),
            "queue_qos0_messages" => self.config.queues_qos0 = parse_bool(value)?,
            "per_listener_settings" => self.is_per_listener |= parse_bool(value)?,
            "allow_anonymous" => self.access().allows_anonymous = Some(parse_bool(value)?),
            "password_file" => self.access().password_file = Some(self.named_file(line)?),
            "acl_file" => self.access().acl_file = Some(self.named_file(line)?),
            "clientid_prefixes" => return Err("the gateway has no clientid_prefixes; remove the line".to_owned()),
            _ if name.contains("plugin") || name.starts_with("auth_opt_") => self.parse_plugin_option(line)?,
            _ => self.parse_listener_option(line)?,
        }
        Ok(())
    }

    fn parse_listener_option(&mut self, line: &SourceLine) -> Result<(), String> {
        let (name, value) = split_word(&line.text);
        match name {
            "listener" => {
                let port = parse_port(value)?;
                let host = words(value).nth(1).map(String::from);
                let origin = line.origin.clone();
                self.scope.listener = Some(self.config.listeners.len());
                self.config.listeners.push(MosquittoListener { origin, port, host, ..Default::default() });
            }
            "port" => self.open_default_listener(line).port = parse_port(value)?,
            "bind_address" => self.open_default_listener(line).host = Some(value.to_owned()),
            "bind_interface" => self.listener().interface = Some(value.to_owned()),
            "protocol" => self.listener().is_http = split_word(value).0 != "mqtt",
            "certfile" => self.listener().certificate = Some(self.named_file(line)?.path),
            "keyfile" => self.listener().key = Some(self.named_file(line)?.path),
            "listener_allow_anonymous" => self.listener().access.allows_anonymous = Some(parse_bool(value)?),
            "use_username_as_clientid" => self.listener().uses_name_as_client_id = parse_bool(value)?,
            "require_certificate" if !parse_bool(value)? => {}
            "require_certificate" | "mount_point" | "psk_hint" => {
                self.listener().access.is_unsupported = true;
                let text = format!("{name} cannot be carried over, so this listener's users are not imported");
                self.findings.problem(&line.origin, text);
            }
            _ => self.skip(line)?,
        }
        Ok(())
    }

    fn parse_plugin_option(&mut self, line: &SourceLine) -> Result<(), String> {
        let (name, value) = split_word(&line.text);
        match name.replace("auth_opt_", "plugin_opt_").as_str() {
            "plugin" | "auth_plugin" => {
                let index = self.load_plugin(line, "", value);
                self.access().plugins.push(index);
            }
            "global_plugin" => {
                let index = self.load_plugin(line, "", value);
                self.config.access.plugins.push(index);
            }
            "plugin_load" => {
                let (plugin_name, path) = split_word(value);
                self.load_plugin(line, plugin_name, path);
            }
            "plugin_use" => {
                let index = self.config.plugins.iter().position(|(plugin_name, _)| plugin_name == value);
                self.listener().access.plugins.push(index.ok_or("no plugin_load line has this name")?);
            }
            "plugin_opt_password_file" => self.plugin()?.password_file = Some(self.named_file(line)?),
            "plugin_opt_acl_file" => self.plugin()?.acl_file = Some(self.named_file(line)?),
            // The plugin itself has been reported.
            option if option.starts_with("plugin_opt_") && self.plugin()?.is_unsupported => {}
            _ => self.skip(line)?,
        }
        Ok(())
    }

    fn skip(&mut self, line: &SourceLine) -> Result<(), String> {
        if resembles_access_option(&line.text) {
            return Err("the option is misspelled".to_owned());
        }
        self.findings.note(&line.origin, explain_skipped(&line.text));
        Ok(())
    }

    fn load_plugin(&mut self, line: &SourceLine, name: &str, path: &str) -> usize {
        let file = Path::new(path).file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let mut access = AccessOptions::default();
        if file == PERSISTENCE_PLUGIN {
            self.findings.problem(&line.origin, "the retained messages in this plugin's database cannot be read");
        } else if !FILE_PLUGINS.contains(&file) {
            access.is_unsupported = true;
            let text = "this plugin may limit access, so the users of its listeners are not imported. Create them in \
                        the console, or remove the plugin's lines if the files alone are right";
            self.findings.problem(&line.origin, text);
        }
        let index = self.config.plugins.len();
        self.config.plugins.push((name.to_owned(), access));
        self.scope.plugin = Some(index);
        index
    }

    fn include(&mut self, line: &SourceLine, value: &str) -> Result<(), String> {
        if self.scope.is_included {
            self.findings.note(&line.origin, format!("skipped {value}: only the main file can include others"));
            return Ok(());
        }
        let directory = self.named_file(line)?.path;
        let files = match included_files(&directory) {
            Ok(files) => files,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.config.is_incomplete = true;
                self.findings.problem(&line.origin, describe_failure(&directory, &error));
                return Ok(());
            }
            Err(error) => return Err(describe_failure(&directory, &error)),
        };
        for file in files {
            let lines = read_lines(&file).map_err(|error| describe_failure(&file, &error))?;
            let main_scope = std::mem::take(&mut self.scope);
            self.scope.is_included = true;
            self.parse_lines(&lines);
            self.scope = main_scope;
        }
        Ok(())
    }

    fn named_file(&self, line: &SourceLine) -> Result<NamedFile, String> {
        match split_word(&line.text) {
            (name, "") => Err(format!("{name} needs a path")),
            (_, path) => Ok(NamedFile { origin: line.origin.clone(), path: self.paths.resolve(path) }),
        }
    }

    fn access(&mut self) -> &mut AccessOptions {
        if self.is_per_listener { &mut self.listener().access } else { &mut self.config.access }
    }

    fn plugin(&mut self) -> Result<&mut AccessOptions, String> {
        let index = self.scope.plugin.ok_or("a plugin's option must follow a 'plugin' line")?;
        Ok(&mut self.config.plugins[index].1)
    }

    fn listener(&mut self) -> &mut MosquittoListener {
        match self.scope.listener {
            Some(index) => &mut self.config.listeners[index],
            None => self.default_listener(),
        }
    }

    /// The listener that gets the options before a file's first `listener` line. It exists once it is used.
    fn default_listener(&mut self) -> &mut MosquittoListener {
        let listeners = &mut self.config.listeners;
        let index = *self.default_listener.get_or_insert(listeners.len());
        if index == listeners.len() {
            let origin = "the default listener".to_owned();
            listeners.push(MosquittoListener { origin, port: DEFAULT_PORT, is_implicit: true, ..Default::default() });
        }
        &mut listeners[index]
    }

    fn open_default_listener(&mut self, line: &SourceLine) -> &mut MosquittoListener {
        let listener = self.default_listener();
        listener.origin.clone_from(&line.origin);
        listener.is_implicit = false;
        listener
    }
}

fn is_bridge_option(name: &str) -> bool {
    let has_prefix = name.starts_with("bridge_") || name.starts_with("remote_");
    has_prefix || BRIDGE_OPTIONS.contains(&name) || resembles_bridge_option(name)
}

fn parse_port(value: &str) -> Result<u16, &'static str> {
    split_word(value).0.parse().map_err(|_| "the port must be a number up to 65535")
}
