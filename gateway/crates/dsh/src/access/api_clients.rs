//! API clients: the accounts that may request Messaging API tokens, and their topic permissions.

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::{constant_time, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sqlx::{Row as _, SqlitePool};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::random::random;
use tidegate_engine::audit::{self, View};
use tidegate_engine::writer::{WriteError, Writer};
use tidegate_server::access::generate_password;
use tidegate_store::{Statement, Value};
use tokio::sync::Mutex;

use super::permissions::Permissions;

const MAX_ID_CHARS: usize = 64;
/// Some clients parse the generation as a signed 32-bit integer.
const MAX_GENERATION: u32 = i32::MAX.cast_unsigned();
/// Size limit of an API client's permissions when serialized as claims. After base64 encoding they still fit into a
/// token.
const MAX_ACL_BYTES: usize = 32 << 10;

/// An API client. The protocol calls its id a tenant.
#[derive(Clone, Debug)]
pub(crate) struct ApiClient {
    /// The unique name.
    pub(crate) id: Arc<str>,
    /// A random number that invalidates the tokens of a deleted API client with the same id.
    pub(crate) generation: u32,
    /// The widest permissions that this client's tokens can grant.
    pub(crate) acl: Permissions,
    /// SHA-256 of the API key. The key is random, so a fast hash is safe against brute force.
    pub(crate) key_hash: Option<Box<[u8]>>,
    /// Creation time, in milliseconds since the epoch.
    pub(crate) created_ms: i64,
}

impl ApiClient {
    /// Serializes the credentials to the format that [`ApiClientCredentials::parse`] accepts.
    #[must_use]
    pub(crate) fn credentials_body(&self) -> CredentialsBody {
        let key_hash = self.key_hash.as_deref().map(|hash| STANDARD.encode(hash));
        CredentialsBody { generation: self.generation, key_hash }
    }
}

/// For copying the API client to another gateway. Returned only with `?credentials=true`. A request without this field
/// keeps the current credentials.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline, deny_unknown_fields)]
pub(crate) struct CredentialsBody {
    /// Tokens are valid only for the generation that they were issued for, so changing it revokes them.
    #[schemars(range(max = MAX_GENERATION))]
    generation: u32,
    /// The SHA-256 hash of the API key in Base64, or null for no key.
    #[schemars(regex(pattern = "^[A-Za-z0-9+/]{43}=$"))]
    key_hash: Option<String>,
}

/// What another gateway needs, besides the signing keys, to accept an API client's tokens and API key.
pub(crate) struct ApiClientCredentials {
    generation: u32,
    key_hash: Option<Box<[u8]>>,
}

impl ApiClientCredentials {
    /// Parses the JSON object `{"generation", "keyHash"}`. Without `keyHash`, the API client has no API key.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub(crate) fn parse(object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(object, limits)?;
        fields.reject_unknown(&["generation", "keyHash"])?;
        let generation = fields.get("generation").and_then(|raw| raw.parse().ok());
        let generation = generation.filter(|generation| *generation <= MAX_GENERATION).ok_or_else(|| {
            InvalidInput::new("generation", format!("must be a whole number from 0 to {MAX_GENERATION}"))
        })?;
        Ok(Self { generation, key_hash: fields.get("keyHash").map(parse_key_hash).transpose()? })
    }
}

/// The registry of API clients.
#[derive(Default)]
pub(crate) struct ApiClients {
    by_id: RwLock<BTreeMap<Arc<str>, Arc<ApiClient>>>,
    /// Serializes changes. Held from reading the old state until the new state is stored and visible.
    change_lock: Mutex<()>,
}

/// An error from creating, updating or deleting an API client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiClientError {
    /// The id or the ACL is invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    /// No API client has this id.
    #[error("There is no such API client.")]
    NotFound,
    /// The limit `dsh.api_clients` has been reached.
    #[error("There may be at most {0} API clients (dsh.api_clients).")]
    TooMany(usize),
    /// The change could not be stored.
    #[error(transparent)]
    Refused(#[from] WriteError),
}

impl ApiClients {
    /// Creates a registry that contains `clients`.
    pub(crate) fn new(clients: impl IntoIterator<Item = ApiClient>) -> Self {
        let by_id = clients.into_iter().map(|client| (client.id.clone(), client.into())).collect();
        Self { by_id: RwLock::new(by_id), change_lock: Mutex::default() }
    }

    /// Loads all API clients from the database.
    ///
    /// # Errors
    /// Fails if the query fails or a stored ACL cannot be parsed.
    pub(crate) async fn load(store: &SqlitePool) -> anyhow::Result<Self> {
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

    /// Looks up an API client by id.
    #[must_use]
    pub(crate) fn get(&self, id: &str) -> Option<Arc<ApiClient>> {
        self.read().get(id).cloned()
    }

    /// Looks up the API client that a token was issued to. Returns `None` if it has since been deleted.
    #[must_use]
    pub(crate) fn get_with_generation(&self, id: &str, generation: u32) -> Option<Arc<ApiClient>> {
        self.get(id).filter(|client| client.generation == generation)
    }

    /// Returns the API client `id` if `key` is its API key.
    #[must_use]
    pub(crate) fn authenticate(&self, id: &str, key: &[u8]) -> Option<Arc<ApiClient>> {
        self.get(id).filter(|client| {
            let hash = client.key_hash.as_deref();
            hash.is_some_and(|hash| constant_time::verify_slices_are_equal(hash, &hash_key(key)).is_ok())
        })
    }

    /// Returns all API clients, sorted by id.
    #[must_use]
    pub(crate) fn list(&self) -> Vec<Arc<ApiClient>> {
        self.read().values().cloned().collect()
    }

    /// Creates an API client or replaces its ACL. Returns the client and whether it was created.
    ///
    /// `credentials` replace the client's own. If they have another generation, all of its tokens are revoked.
    ///
    /// # Errors
    /// Fails if the id or ACL is invalid, a new client would exceed `limit`, or the write fails.
    pub(crate) async fn put(
        &self,
        writer: &Writer,
        id: &str,
        acl: Permissions,
        credentials: Option<ApiClientCredentials>,
        limit: usize,
        now_ms: i64,
    ) -> Result<(Arc<ApiClient>, bool), ApiClientError> {
        check_id(id)?;
        if serde_json::to_string(&acl).map_or(usize::MAX, |claims| claims.len()) > MAX_ACL_BYTES {
            let reason = "is too long for a token to fit into a request; use fewer, wider patterns";
            return Err(InvalidInput::new("acl", reason).into());
        }
        let _guard = self.change_lock.lock().await;
        let existing = self.get(id);
        let is_new = existing.is_none();
        if is_new && self.read().len() >= limit {
            return Err(ApiClientError::TooMany(limit));
        }
        let mut client = match existing.as_deref() {
            Some(existing) => ApiClient { acl, ..existing.clone() },
            None => ApiClient {
                id: id.into(),
                generation: u32::from_be_bytes(random()) & MAX_GENERATION,
                acl,
                key_hash: None,
                created_ms: now_ms,
            },
        };
        if let Some(ApiClientCredentials { generation, key_hash }) = credentials {
            (client.generation, client.key_hash) = (generation, key_hash);
        }
        Ok((self.store(writer, client).await?, is_new))
    }

    /// Generates a new API key and invalidates the previous one. Only the hash is stored, so the key cannot be shown
    /// again.
    ///
    /// # Errors
    /// Fails if the client does not exist or the write fails.
    pub(crate) async fn rotate_key(&self, writer: &Writer, id: &str) -> Result<String, ApiClientError> {
        let _guard = self.change_lock.lock().await;
        let existing = self.get(id).ok_or(ApiClientError::NotFound)?;
        let key = generate_password();
        let key_hash = Some(hash_key(key.as_bytes()));
        self.store(writer, ApiClient { key_hash, ..(*existing).clone() }).await?;
        Ok(key)
    }

    /// Deletes an API client, which revokes all of its tokens.
    ///
    /// # Errors
    /// Fails if the client does not exist or the write fails.
    pub(crate) async fn remove(&self, writer: &Writer, id: &str) -> Result<(), ApiClientError> {
        let _guard = self.change_lock.lock().await;
        let client = self.get(id).ok_or(ApiClientError::NotFound)?;
        let values = vec![Value::Text(id.to_owned())];
        audit::change("apiClient", id, || (Some(audit_view(&client)), None));
        writer.delete_rows(vec![Statement { sql: "DELETE FROM api_client WHERE id = ?", values }]).await?;
        self.write().remove(&client.id);
        Ok(())
    }

    async fn store(&self, writer: &Writer, client: ApiClient) -> Result<Arc<ApiClient>, WriteError> {
        let values = vec![
            Value::Text(client.id.to_string()),
            Value::Int(client.generation.into()),
            Value::Text(serde_json::json!(client.acl.to_entries()).to_string()),
            client.key_hash.as_deref().map_or(Value::Null, |hash| Value::Blob(Bytes::copy_from_slice(hash))),
            Value::Int(client.created_ms),
        ];
        let sql = "INSERT OR REPLACE INTO api_client(id, generation, acl, key_hash, created) VALUES (?, ?, ?, ?, ?)";
        audit::change("apiClient", &client.id, || {
            (self.get(&client.id).as_deref().map(audit_view), Some(audit_view(&client)))
        });
        writer.commit_rows(vec![Statement { sql, values }]).await?;
        let client = Arc::new(client);
        self.write().insert(client.id.clone(), client.clone());
        Ok(client)
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<Arc<str>, Arc<ApiClient>>> {
        self.by_id.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<Arc<str>, Arc<ApiClient>>> {
        self.by_id.write()
    }
}

fn hash_key(key: &[u8]) -> Box<[u8]> {
    digest::digest(&digest::SHA256, key).as_ref().into()
}

fn parse_key_hash(raw: &str) -> Result<Box<[u8]>, InvalidInput> {
    match STANDARD.decode(&*json::string(raw, "keyHash")?) {
        Ok(hash) if hash.len() == digest::SHA256_OUTPUT_LEN => Ok(hash.into()),
        _ => Err(InvalidInput::new("keyHash", "must be a SHA-256 hash in Base64, as GET ?credentials=true returns it")),
    }
}

fn check_id(id: &str) -> Result<(), InvalidInput> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    let has_valid_start = id.starts_with(|first: char| first.is_ascii_lowercase() || first.is_ascii_digit());
    if has_valid_start && id.len() <= MAX_ID_CHARS && id.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(InvalidInput::new(
        "id",
        "must have 1 to 64 lowercase letters, digits and - _ . and begin with a letter or a digit",
    ))
}

fn audit_view(client: &ApiClient) -> View {
    View::public(serde_json::json!({"acl": client.acl.to_entries()})).with_secret("key", client.key_hash.as_deref())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn ids_are_lowercase_letters_and_digits() {
        for good in ["a", "tenant-a", "1.b_c", &"x".repeat(64)] {
            assert!(check_id(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", "-a", "A", "a/b", "a b", "\u{e4}", &"x".repeat(65)] {
            assert!(check_id(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn authentication_requires_the_clients_own_key() {
        let client = |id: &str, key: Option<&[u8]>| ApiClient {
            id: id.into(),
            generation: 1,
            acl: Permissions::default(),
            key_hash: key.map(hash_key),
            created_ms: 0,
        };
        let clients = ApiClients::new([client("a", Some(b"ka")), client("b", Some(b"kb")), client("c", None)]);
        assert_eq!(&*clients.authenticate("a", b"ka").unwrap().id, "a");
        for (id, key) in [("a", "kb"), ("a", ""), ("c", ""), ("d", "ka")] {
            assert!(clients.authenticate(id, key.as_bytes()).is_none(), "{id} {key}");
        }
    }
}
