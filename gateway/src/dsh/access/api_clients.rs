//! API clients: who may ask for tokens of the Messaging API, and for which topics.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use aws_lc_rs::{constant_time, digest};
use bytes::Bytes;
use sqlx::{Row as _, SqlitePool};
use tokio::sync::Mutex;

use super::permissions::Permissions;
use crate::access::generate_password;
use crate::base::json::Invalid;
use crate::base::random::random;
use crate::line::writer::{Refused, Writer};
use crate::store::{Statement, Value};

/// The longest id.
const ID_CHARS: usize = 64;
/// The most that the permissions of an API client take in a token, in bytes. As base64 they still fit into it.
const ACL_BYTES: usize = 32 << 10;

/// An API client. The protocol calls its id a tenant.
#[derive(Clone, Debug)]
pub struct ApiClient {
    /// Its name.
    pub id: Arc<str>,
    /// Tells it from an earlier one of the same name, whose tokens are still about.
    pub generation: u32,
    /// What its tokens may allow.
    pub acl: Permissions,
    /// SHA-256 of its API key: that is random, so nobody finds it by trying.
    pub key_hash: Option<Box<[u8]>>,
    /// When it was made, in milliseconds since the epoch.
    pub created_ms: i64,
}

/// All API clients.
#[derive(Default)]
pub struct ApiClients {
    known: RwLock<BTreeMap<Arc<str>, Arc<ApiClient>>>,
    /// Held from before a change is decided until it is in force.
    changing: Mutex<()>,
}

/// Why an API client is not changed.
#[derive(Debug, thiserror::Error)]
pub enum ApiClientError {
    /// It cannot be like this.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// It is not there.
    #[error("There is no such API client.")]
    Missing,
    /// There are as many as there may be.
    #[error("There may be at most {0} API clients (dsh.api_clients).")]
    TooMany(usize),
    /// The change could not be stored.
    #[error(transparent)]
    Refused(#[from] Refused),
}

impl ApiClients {
    /// These.
    pub fn new(clients: impl IntoIterator<Item = ApiClient>) -> Self {
        let known = clients.into_iter().map(|client| (client.id.clone(), client.into())).collect();
        Self { known: RwLock::new(known), changing: Mutex::default() }
    }

    /// Reads them from the database.
    ///
    /// # Errors
    /// Those of the database, and a list of permissions that cannot be read.
    pub async fn load(store: &SqlitePool) -> anyhow::Result<Self> {
        let rows =
            sqlx::query("SELECT id, generation, acl, key_hash, created FROM api_client").fetch_all(store).await?;
        let clients = rows.iter().map(|row| {
            Ok(ApiClient {
                id: row.try_get::<&str, _>(0)?.into(),
                generation: row.try_get(1)?,
                acl: Permissions::parse_entries(row.try_get(2)?, "api_client.acl")?,
                key_hash: row.try_get::<Option<&[u8]>, _>(3)?.map(Into::into),
                created_ms: row.try_get(4)?,
            })
        });
        Ok(Self::new(clients.collect::<anyhow::Result<Vec<_>>>()?))
    }

    /// One of them.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<Arc<ApiClient>> {
        self.read().get(id).cloned()
    }

    /// The one that a token was issued to, unless it was deleted since.
    #[must_use]
    pub fn current(&self, id: &str, generation: u32) -> Option<Arc<ApiClient>> {
        self.get(id).filter(|client| client.generation == generation)
    }

    /// The one that has this API key.
    #[must_use]
    pub fn with_key(&self, id: &str, key: &[u8]) -> Option<Arc<ApiClient>> {
        self.get(id).filter(|client| {
            let hash = client.key_hash.as_deref();
            hash.is_some_and(|hash| constant_time::verify_slices_are_equal(hash, &hash_key(key)).is_ok())
        })
    }

    /// All of them, by id.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<ApiClient>> {
        self.read().values().cloned().collect()
    }

    /// Makes an API client, of which there may be `limit`, or gives it other permissions. Returns whether it is new.
    ///
    /// # Errors
    /// [`ApiClientError`].
    pub async fn put(
        &self,
        writer: &Writer,
        id: &str,
        acl: Permissions,
        limit: usize,
        now_ms: i64,
    ) -> Result<(Arc<ApiClient>, bool), ApiClientError> {
        check_id(id)?;
        if serde_json::to_string(&acl).map_or(usize::MAX, |claims| claims.len()) > ACL_BYTES {
            let reason = "is too long: with all of it a token would not fit into a request; use wider patterns";
            return Err(Invalid::new("acl", reason).into());
        }
        let _held = self.changing.lock().await;
        let known = self.get(id);
        let is_new = known.is_none();
        if is_new && self.read().len() >= limit {
            return Err(ApiClientError::TooMany(limit));
        }
        let client = match known.as_deref() {
            Some(known) => ApiClient { acl, ..known.clone() },
            None => ApiClient {
                id: id.into(),
                // Some clients read it as a signed number.
                generation: u32::from_be_bytes(random()) >> 1,
                acl,
                key_hash: None,
                created_ms: now_ms,
            },
        };
        Ok((self.store(writer, client).await?, is_new))
    }

    /// Gives an API client a new key, which is shown now and never again. The one before it does not count any more.
    ///
    /// # Errors
    /// [`ApiClientError`].
    pub async fn new_key(&self, writer: &Writer, id: &str) -> Result<String, ApiClientError> {
        let _held = self.changing.lock().await;
        let known = self.get(id).ok_or(ApiClientError::Missing)?;
        let key = generate_password();
        let key_hash = Some(hash_key(key.as_bytes()));
        self.store(writer, ApiClient { key_hash, ..(*known).clone() }).await?;
        Ok(key)
    }

    /// Deletes an API client, with which all of its tokens end.
    ///
    /// # Errors
    /// [`ApiClientError`].
    pub async fn remove(&self, writer: &Writer, id: &str) -> Result<(), ApiClientError> {
        let _held = self.changing.lock().await;
        let known = self.get(id).ok_or(ApiClientError::Missing)?;
        let values = vec![Value::Text(id.to_owned())];
        writer.delete_rows(vec![Statement { sql: "DELETE FROM api_client WHERE id = ?", values }]).await?;
        self.write().remove(&known.id);
        Ok(())
    }

    async fn store(&self, writer: &Writer, client: ApiClient) -> Result<Arc<ApiClient>, Refused> {
        let values = vec![
            Value::Text(client.id.to_string()),
            Value::Int(client.generation.into()),
            Value::Text(client.acl.entries().to_string()),
            client.key_hash.as_deref().map_or(Value::Null, |hash| Value::Blob(Bytes::copy_from_slice(hash))),
            Value::Int(client.created_ms),
        ];
        let sql = "INSERT OR REPLACE INTO api_client(id, generation, acl, key_hash, created) VALUES (?, ?, ?, ?, ?)";
        writer.commit_rows(vec![Statement { sql, values }]).await?;
        let client = Arc::new(client);
        self.write().insert(client.id.clone(), client.clone());
        Ok(client)
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<Arc<str>, Arc<ApiClient>>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<Arc<str>, Arc<ApiClient>>> {
        self.known.write().unwrap_or_else(PoisonError::into_inner)
    }
}

fn hash_key(key: &[u8]) -> Box<[u8]> {
    digest::digest(&digest::SHA256, key).as_ref().into()
}

/// Refuses what cannot be an id.
fn check_id(id: &str) -> Result<(), Invalid> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    let begins_well = id.starts_with(|first: char| first.is_ascii_lowercase() || first.is_ascii_digit());
    if begins_well && id.len() <= ID_CHARS && id.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Invalid::new("id", "must have 1 to 64 small letters, digits and - _ . and begin with a letter or a digit"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn ids_are_small_letters_and_digits() {
        for good in ["a", "tenant-a", "1.b_c", &"x".repeat(64)] {
            assert!(check_id(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", "-a", "A", "a/b", "a b", "\u{e4}", &"x".repeat(65)] {
            assert!(check_id(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_the_key_of_an_api_client_leads_to_it() {
        let client = |id: &str, key: Option<&[u8]>| ApiClient {
            id: id.into(),
            generation: 1,
            acl: Permissions::default(),
            key_hash: key.map(hash_key),
            created_ms: 0,
        };
        let clients = ApiClients::new([client("a", Some(b"ka")), client("b", Some(b"kb")), client("c", None)]);
        assert_eq!(&*clients.with_key("a", b"ka").unwrap().id, "a");
        for (id, key) in [("a", "kb"), ("a", ""), ("c", ""), ("d", "ka")] {
            assert!(clients.with_key(id, key.as_bytes()).is_none(), "{id} {key}");
        }
    }
}
