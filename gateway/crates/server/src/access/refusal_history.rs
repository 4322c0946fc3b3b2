//! The latest refused logins, and whether their clients have logged in since.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tidegate_base::message::Tenant;

const MAX_GROUPS: usize = 256;
/// Keeps a client that tries many names from pushing the other addresses out.
const MAX_GROUPS_PER_ADDRESS: usize = 32;
const MAX_CLIENTS_PER_GROUP: usize = 16;
/// A client that is refused this often in a row is not just a person who mistyped.
pub const REPEATED_REFUSALS: u64 = 3;

/// How a client tried to log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginProtocol {
    /// A request with or without TLS.
    Http,
    /// The WebSocket of a consumer.
    WebSocket,
    /// MQTT over any transport.
    Mqtt,
}

/// Why a login was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginFailure {
    /// The user exists, but the credentials were not accepted.
    WrongPassword,
    /// The client named a user that does not exist.
    UnknownUser,
    /// The client did not try to authenticate.
    NoCredentials,
    /// The key of an API client, or the secret of a webhook.
    WrongKey,
    /// The token was rejected for a reason other than its age.
    InvalidToken,
    /// The token's lifetime has ended.
    ExpiredToken,
    /// The client's TLS certificate was not accepted.
    Certificate,
    /// The client did not get as far as a valid CONNECT.
    Protocol,
    /// A reason other than the credentials, such as a limit.
    Other,
}

/// What the refusals of a group have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalKey {
    /// How the clients tried to log in.
    pub protocol: LoginProtocol,
    /// Where the attempts came from.
    pub address: IpAddr,
    /// `None` if the client did not name an existing tenant.
    pub tenant: Option<Tenant>,
    /// The user name, as far as it is safe to show.
    pub user: Option<String>,
    /// Why they were refused.
    pub failure: LoginFailure,
}

/// The refusals with one key.
#[derive(Clone, Debug)]
pub struct RefusalGroup {
    /// The address, user and cause that they share.
    pub key: RefusalKey,
    /// The number of attempts, by all clients in the group.
    pub count: u64,
    /// When the last attempt was refused.
    pub latest_at: Instant,
    /// The time between the last two refusals.
    pub interval: Duration,
    /// The gateway's explanation of the latest refusal. It can quote the client.
    pub explanation: String,
    /// The most recent last.
    clients: Vec<RefusedClient>,
}

#[derive(Clone, Debug)]
struct RefusedClient {
    /// Empty if the client sent none.
    id: String,
    count: u64,
    /// The refusals since the client last logged in.
    unresolved: u64,
}

/// A login that succeeded.
pub(crate) struct AcceptedLogin<'a> {
    pub(crate) protocol: LoginProtocol,
    pub(crate) address: IpAddr,
    /// `None` for a key or a token that belongs to no user.
    pub(crate) user: Option<(&'a str, &'a str)>,
    pub(crate) client_id: &'a str,
}

/// The groups, the most recent last.
#[derive(Default)]
pub struct RefusalHistory(Vec<RefusalGroup>);

impl RefusalHistory {
    /// Counts an attempt in the group of `key`. A new group may evict an old one.
    pub fn record_refusal(&mut self, key: RefusalKey, client_id: String, explanation: String, now: Instant) {
        let mut group = match self.0.iter().position(|group| group.key == key) {
            Some(index) => self.0.remove(index),
            None => {
                self.free_space_for(key.address);
                RefusalGroup {
                    key,
                    count: 0,
                    latest_at: now,
                    interval: Duration::ZERO,
                    explanation: String::new(),
                    clients: Vec::new(),
                }
            }
        };
        group.count += 1;
        group.interval = now.saturating_duration_since(group.latest_at);
        group.latest_at = now;
        group.explanation = explanation;
        group.count_client(client_id);
        self.0.push(group);
    }

    fn free_space_for(&mut self, address: IpAddr) {
        let same_address: Vec<_> = (0..self.0.len()).filter(|index| self.0[*index].key.address == address).collect();
        if same_address.len() >= MAX_GROUPS_PER_ADDRESS {
            self.0.remove(same_address[0]);
        } else if self.0.len() >= MAX_GROUPS {
            self.0.remove(0);
        }
    }

    /// Resolves the refusals that probably came from the client that has now logged in.
    pub(crate) fn record_login(&mut self, login: &AcceptedLogin<'_>) {
        for group in self.0.iter_mut().filter(|group| group.key.protocol == login.protocol) {
            for client in &mut group.clients {
                if is_same_client(&group.key, client, login) {
                    client.unresolved = 0;
                }
            }
        }
    }

    /// The groups, the most recent first.
    pub fn groups(&self) -> Vec<RefusalGroup> {
        self.0.iter().rev().cloned().collect()
    }
}

/// A client has no reliable identity before its login: addresses are shared, and client ids may be random. So a login
/// resolves a single refusal more readily than repeated ones, which come from a device that retries.
fn is_same_client(key: &RefusalKey, client: &RefusedClient, login: &AcceptedLogin<'_>) -> bool {
    let refused_user = key.tenant.as_ref().map(Tenant::as_str).zip(key.user.as_deref());
    let is_same_user = refused_user == login.user;
    let is_same_id = !client.id.is_empty() && client.id == login.client_id;
    if key.address != login.address {
        return is_same_id && is_same_user;
    }
    if is_same_id {
        return true;
    }
    let may_have_same_id = client.id.is_empty() || client.count == 1;
    match key.failure {
        LoginFailure::WrongPassword | LoginFailure::WrongKey => is_same_user && may_have_same_id,
        // A corrected user name cannot be matched with the wrong one, and HTTP has no client id. So few refusals count
        // as a person's typing mistakes, and many as a device that is still locked out.
        LoginFailure::UnknownUser if login.protocol == LoginProtocol::Http => client.count < REPEATED_REFUSALS,
        _ => may_have_same_id,
    }
}

impl RefusalGroup {
    fn count_client(&mut self, id: String) {
        let mut client = match self.clients.iter().position(|client| client.id == id) {
            Some(index) => self.clients.remove(index),
            None => RefusedClient { id, count: 0, unresolved: 0 },
        };
        client.count += 1;
        client.unresolved += 1;
        if self.clients.len() == MAX_CLIENTS_PER_GROUP {
            self.clients.remove(0);
        }
        self.clients.push(client);
    }

    /// The number of refusals whose client has not logged in since.
    pub fn unresolved(&self) -> u64 {
        self.clients.iter().map(|client| client.unresolved).sum()
    }

    /// The id of the latest client that is still locked out, or else of the latest client.
    pub fn client_id(&self) -> Option<&str> {
        let locked_out = self.clients.iter().rfind(|client| client.unresolved > 0);
        locked_out.or(self.clients.last()).map(|client| client.id.as_str()).filter(|id| !id.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse(history: &mut RefusalHistory, host: u8, user: &str, client_id: &str) {
        let key = RefusalKey {
            protocol: LoginProtocol::Mqtt,
            address: [192, 0, 2, host].into(),
            tenant: Some("edge".into()),
            user: Some(user.to_owned()),
            failure: LoginFailure::WrongPassword,
        };
        history.record_refusal(key, client_id.to_owned(), String::new(), Instant::now());
    }

    /// Returns the number of refusals that remain unresolved.
    fn log_in(history: &mut RefusalHistory, host: u8, user: &str, client_id: &str) -> u64 {
        let address = [192, 0, 2, host].into();
        let user = Some(("edge", user));
        history.record_login(&AcceptedLogin { protocol: LoginProtocol::Mqtt, address, user, client_id });
        history.groups().iter().map(RefusalGroup::unresolved).sum()
    }

    #[test]
    fn only_the_refused_client_resolves_its_refusals() {
        let mut history = RefusalHistory::default();
        for client_id in ["pump", "pump", "random-1"] {
            refuse(&mut history, 1, "devices", client_id);
        }
        assert_eq!(log_in(&mut history, 1, "ann", "laptop"), 3);
        assert_eq!(log_in(&mut history, 2, "devices", "valve"), 3);
        assert_eq!(log_in(&mut history, 1, "devices", "random-2"), 2);
        assert_eq!(history.groups()[0].client_id(), Some("pump"));
        assert_eq!(log_in(&mut history, 3, "devices", "pump"), 0, "the device has a new address");
        assert_eq!(history.groups()[0].count, 3);
    }

    #[test]
    fn history_is_bounded_and_one_address_cannot_fill_it() {
        let mut history = RefusalHistory::default();
        for number in 0..1_000 {
            refuse(&mut history, 1, "pump", &number.to_string());
        }
        assert_eq!(history.0[0].clients.len(), MAX_CLIENTS_PER_GROUP);
        for number in 0..1_000 {
            refuse(&mut history, 2, &number.to_string(), "");
        }
        assert_eq!((history.0.len(), history.0[0].count), (1 + MAX_GROUPS_PER_ADDRESS, 1_000));
        for host in 0..=u8::MAX {
            refuse(&mut history, host, "valve", "");
        }
        assert_eq!(history.0.len(), MAX_GROUPS);
    }
}
