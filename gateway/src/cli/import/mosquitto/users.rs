//! Decides which users to import, and with which rights.
//!
//! Mosquitto can have other users and rights on each listener, while those of the gateway apply to all its listeners.
//! So rights that only the machine itself had are not given to the network, a user whose listeners disagree is left
//! out, and *guests* (clients without a password) are admitted only if they could connect from everywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use tidegate_api::import::document::ImportedUser;
use tidegate_broker::{TopicPermissions, denied_filter};
use tidegate_server::access::{ANONYMOUS_USER, UNKNOWN_USER, is_guest};

use super::acl::AclFile;
use super::config::MosquittoConfig;
use super::listeners::{MosquittoListener, NamedFile};
use super::passwords;
use super::passwords::PasswordFile;
use super::source::{Findings, SourceLine, describe_failure, read_lines};

/// A listener on which a user could log in, and the user's password and rights there.
type ListenerLogin<'a> = (&'a MosquittoListener, ImportedUser);

/// Returns the users in the order of their names, and then the guests.
pub(super) fn collect(config: &MosquittoConfig, admits_guests: bool, findings: &mut Findings) -> Vec<ImportedUser> {
    let mut collector =
        UserCollector { config, admits_guests, findings, password_files: BTreeMap::new(), acl_files: BTreeMap::new() };
    let mut logins: BTreeMap<String, Vec<ListenerLogin<'_>>> = BTreeMap::new();
    for listener in &config.listeners {
        for user in collector.users_of(listener).unwrap_or_default() {
            logins.entry(user.name.clone()).or_default().push((listener, user));
        }
    }
    collector.note_users_without_password();
    let mut users = Vec::new();
    for (name, logins) in logins {
        match collector.choose(&name, &logins) {
            Ok(user) => users.push(user),
            Err(reason) => collector.findings.problem(&format!("user {name}"), reason),
        }
    }
    users.sort_by_key(|user| is_guest(&user.name));
    users
}

/// Listeners share files, and each is read and reported once. `None` stands for a file that cannot be read.
type FileCache<T> = BTreeMap<PathBuf, Option<T>>;

struct UserCollector<'a> {
    config: &'a MosquittoConfig,
    /// `--allow-anonymous`.
    admits_guests: bool,
    findings: &'a mut Findings,
    password_files: FileCache<PasswordFile>,
    acl_files: FileCache<AclFile>,
}

impl UserCollector<'_> {
    /// Returns `None` if the listener's rights are uncertain. The findings then have the reason.
    fn users_of(&mut self, listener: &MosquittoListener) -> Option<Vec<ImportedUser>> {
        let options = self.config.access_of(listener);
        let password_files = options.iter().filter_map(|options| options.password_file.as_ref());
        let acl_files = options.iter().filter_map(|options| options.acl_file.as_ref());
        let hashes = load(password_files, &mut self.password_files, passwords::parse, self.findings);
        let acl = load(acl_files, &mut self.acl_files, AclFile::parse, self.findings);
        let (Ok(hashes), Ok(acl)) = (hashes, acl) else { return None };
        if options.iter().any(|options| options.is_unsupported) {
            return None;
        }
        if self.config.is_incomplete && (hashes.is_none() || acl.is_none()) {
            let text = "the missing include may name its ACL file or password file, so its users are not imported; if \
                        nothing is missing, create the folder empty";
            self.findings.problem(&listener.origin, text);
            return None;
        }

        let allows_anonymous = options.iter().find_map(|options| options.allows_anonymous);
        if allows_anonymous.is_none() && hashes.is_none() && !self.admits_guests {
            let text = "it has no password_file; if clients connected without a password, add --allow-anonymous";
            self.findings.note(&listener.origin, text);
        }
        let mut logins: Vec<_> = hashes.into_iter().flatten().map(|(name, hash)| (name.as_str(), Some(hash))).collect();
        // Mosquitto 1.6 admits guests by default unless it has a password file.
        if allows_anonymous.unwrap_or(self.admits_guests && hashes.is_none()) {
            if !listener.uses_name_as_client_id {
                logins.push((ANONYMOUS_USER, None));
            }
            if hashes.is_none() && acl.is_none_or(|acl| check_unknown_guest(listener, acl, self.findings)) {
                logins.push((UNKNOWN_USER, None));
            }
        }
        let users = logins.into_iter().filter_map(|(name, hash)| {
            let permissions = permissions(name, listener, acl)?;
            Some(ImportedUser { name: name.to_owned(), password_hash: hash.cloned(), permissions })
        });
        Some(users.collect())
    }

    /// Selects the login that becomes the user.
    fn choose(&mut self, name: &str, logins: &[ListenerLogin<'_>]) -> Result<ImportedUser, String> {
        let network_listeners = self.config.listeners.iter().filter(|listener| !listener.is_local()).count();
        let on_network: Vec<_> = logins.iter().filter(|(listener, _)| !listener.is_local()).collect();
        if is_guest(name) {
            let is_open = on_network.iter().any(|(listener, _)| listener.is_on_all_interfaces());
            let is_open_everywhere = is_open && on_network.len() == network_listeners;
            if !is_open_everywhere && !self.admits_guests {
                return Err("Mosquitto needed no password only on some addresses or listeners. Give these clients a \
                            login, or add --allow-anonymous to admit everyone who can reach the gateway"
                    .to_owned());
            }
        } else if on_network.is_empty() && network_listeners > 0 {
            let port = logins[0].0.port;
            return Err(format!(
                "it had access only from the machine itself; to import it anyway, add --listener {port}"
            ));
        }

        let candidates = if on_network.is_empty() { logins.iter().collect() } else { on_network };
        let (chosen_listener, chosen) = candidates[0];
        let port = chosen_listener.port;
        if let Some((other, _)) = candidates.iter().find(|(_, user)| user != chosen) {
            let other = other.port;
            return Err(format!(
                "its password or rights differ on ports {port} and {other}; choose with --listener PORT"
            ));
        }
        let all_lines = logins.iter().flat_map(|(_, user)| &user.permissions.acl);
        let mut denials = all_lines.filter(|line| denied_filter(line).is_some());
        if denials.any(|line| !chosen.permissions.acl.contains(line)) {
            let text = format!(
                "a denial that applied only on the machine itself: the rights of port {port} now apply there too"
            );
            self.findings.problem(&format!("user {name}"), text);
        } else if logins.iter().any(|(_, user)| user != chosen) {
            let text = format!("its password and rights of port {port} now also apply on the machine itself");
            self.findings.note(&format!("user {name}"), text);
        }
        Ok(chosen.clone())
    }

    fn note_users_without_password(&mut self) {
        let names = self.password_files.values().flatten().flat_map(BTreeMap::keys);
        let names: BTreeSet<_> = names.map(String::as_str).collect();
        for (name, origin) in self.acl_files.values().flatten().flat_map(AclFile::users) {
            if !names.contains(name) {
                self.findings.note(origin, format!("skipped the rights of '{name}': found no password for this user"));
            }
        }
    }
}

/// Whether the guest `(unknown)` can stand for the clients of a listener without a password file. They all get the same
/// rights, so a denial that depends on the client's user name would be lost. Reports each such line.
fn check_unknown_guest(listener: &MosquittoListener, acl: &AclFile, findings: &mut Findings) -> bool {
    let placeholders: &[&str] = if listener.uses_name_as_client_id { &["%u", "%c"] } else { &["%u"] };
    let text = "this denial depends on the user name, and without a password file all names are the guest (unknown), \
                so that guest is left out. Give these clients passwords in a password_file, or remove the line";
    let mut can_be_admitted = true;
    for line in acl.denials_by_name(placeholders) {
        findings.problem(&line.origin, text);
        can_be_admitted = false;
    }
    can_be_admitted
}

/// A listener has a password file or an ACL file that cannot be used.
struct UnusableFile;

/// Loads a listener's password file or ACL file, if it has one.
fn load<'a, 'c, T>(
    mut files: impl Iterator<Item = &'a NamedFile>,
    cache: &'c mut FileCache<T>,
    parse: fn(&[SourceLine], &mut Findings) -> T,
    findings: &mut Findings,
) -> Result<Option<&'c T>, UnusableFile> {
    const EFFECT: &str = "so the users of its listeners are not imported";
    let Some(file) = files.next() else { return Ok(None) };
    if let Some(other) = files.find(|other| other.path != file.path) {
        findings.problem(&other.origin, format!("{} names another file of this kind, {EFFECT}", file.origin));
        return Err(UnusableFile);
    }
    let parsed = cache.entry(file.path.clone()).or_insert_with(|| match read_lines(&file.path) {
        Ok(lines) => Some(parse(&lines, findings)),
        Err(error) => {
            findings.problem(&file.origin, format!("{}, {EFFECT}", describe_failure(&file.path, &error)));
            None
        }
    });
    parsed.as_ref().map(Some).ok_or(UnusableFile)
}

/// Returns `None` if a broken line of the ACL file may concern the user.
fn permissions(name: &str, listener: &MosquittoListener, acl: Option<&AclFile>) -> Option<TopicPermissions> {
    let Some(acl) = acl else {
        let all = vec!["#".to_owned()];
        return Some(TopicPermissions { publish: all.clone(), subscribe: all, ..TopicPermissions::default() });
    };
    let is_pattern = |line: &str| line.starts_with("pattern");
    let mut lines = acl.lines_for(name)?;
    if listener.uses_name_as_client_id {
        // The gateway lets clients choose their id, which must not give them another user's topics.
        for line in lines.iter_mut().filter(|line| is_pattern(line)) {
            *line = line.replace("%c", "%u");
        }
    }
    if is_guest(name) {
        lines.retain(|line| !(is_pattern(line) && line.contains("%u")));
    }
    if lines.is_empty() {
        // With an ACL, subscribing succeeds and delivers nothing, as in Mosquitto.
        lines.push("topic deny #".to_owned());
    }
    Some(TopicPermissions { acl: lines, ..TopicPermissions::default() })
}
