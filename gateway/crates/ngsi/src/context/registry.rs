//! All contexts that the gateway knows: those stored for a tenant, and the preloaded and core contexts, which all
//! tenants share.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde_json::{Map, Value};
use sqlx::{Row as _, SqlitePool};
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_engine::output::OutputManager;
use tidegate_engine::writer::{WriteError, Writer};
use tidegate_server::http::request::encode_path_segment;
use tidegate_store::{Statement, Value as Column};

use super::document::{ContextPart, define_terms, split_parts};
use super::{JsonLdContext, core, hash_id};
use crate::error::{Error, ErrorKind};
use crate::names::is_uri;
use crate::tenants::header_tenant_name;

/// The path under which hosted contexts are served.
pub(crate) const PATH: &str = "/ngsi-ld/v1/jsonldContexts/";
/// The file that maps the URL of each preloaded context to its file name.
const INDEX_FILE: &str = "index.json";
/// How many compiled contexts are cached.
const COMPILED_CACHE_SIZE: NonZeroUsize = NonZeroUsize::new(256).expect("invariant: the size is not 0");
/// The limit on documents that one context references, directly or indirectly.
const MAX_REFERENCED_DOCUMENTS: usize = 64;

/// Maximum number of contexts per tenant, counting all kinds.
const MAX_CONTEXTS_PER_TENANT: usize = 1_000;
/// The maximum length of a URL under which a client can store a context.
const MAX_URL_BYTES: usize = 2_048;

/// How a context was added, in the terms of the NGSI-LD API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContextKind {
    /// Uploaded by a client and served by this gateway.
    Hosted,
    /// A copy of the document at another URL: fetched, uploaded, preloaded or built in.
    Cached,
    /// Hosted automatically for a subscription with an inline context.
    ImplicitlyCreated,
}

impl ContextKind {
    pub(crate) const ALL: [(&'static str, Self); 3] =
        [("Hosted", Self::Hosted), ("Cached", Self::Cached), ("ImplicitlyCreated", Self::ImplicitlyCreated)];

    /// The name used in the API and the database.
    pub(crate) fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, kind)| *kind == self).map_or("", |(name, _)| name)
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(kind_name, _)| *kind_name == name).map(|(_, kind)| kind)
    }
}

/// Where the gateway loads a context from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContextSource {
    /// The database. Only these contexts belong to a tenant and can be deleted.
    Stored,
    /// The directory `ngsi.contexts`.
    Preloaded,
    /// The core context.
    BuiltIn,
}

impl ContextSource {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Preloaded => "preloaded",
            Self::BuiltIn => "built-in",
        }
    }
}

/// A context document.
#[derive(Debug)]
pub(crate) struct ContextDocument {
    /// The id in this gateway's URLs.
    pub(crate) id: Box<str>,
    /// The original URL, if this is a copy.
    pub(crate) url: Option<Box<str>>,
    pub(crate) kind: ContextKind,
    pub(crate) source: ContextSource,
    /// The value of `@context`. Shared between URLs that were stored in one request.
    pub(crate) body: Arc<Value>,
    /// Milliseconds since the epoch.
    pub(crate) created_ms: i64,
    /// The time of the last use, and the number of uses since startup. Not tracked for shared contexts, since the
    /// counts would reveal the activity of other tenants.
    usage_stats: Mutex<(Option<i64>, u64)>,
}

impl ContextDocument {
    fn new_shared(url: &str, source: ContextSource, body: Value, created_ms: i64) -> Arc<Self> {
        let id = hash_id(url).into();
        let url = Some(url.into());
        let body = Arc::new(body);
        Arc::new(Self { id, url, kind: ContextKind::Cached, source, body, created_ms, usage_stats: Mutex::default() })
    }

    /// The time of the last request that used this context, and the number of such requests. `None` for shared
    /// contexts.
    pub(crate) fn usage(&self) -> Option<(Option<i64>, u64)> {
        (self.source == ContextSource::Stored).then(|| *self.usage_stats.lock())
    }
}

/// The terms of a context, and the documents that they come from.
struct CompiledContext {
    context: Arc<JsonLdContext>,
    documents: Vec<Arc<ContextDocument>>,
}

/// A part of a context that still has to be read.
enum PendingPart {
    Url(String),
    Terms(Map<String, Value>),
}

/// Keyed by tenant and by the JSON text of the context.
type CompiledCache = LruCache<(Tenant, Box<str>), CompiledContext>;
type Documents = BTreeMap<(Tenant, Box<str>), Arc<ContextDocument>>;

/// Stores, fetches and compiles the contexts of all tenants.
pub(crate) struct ContextRegistry {
    writer: Writer,
    clock: Clock,
    /// Set if `ngsi.fetch_contexts` is on.
    fetcher: Option<OutputManager>,
    /// The preloaded contexts and the core context, by URL.
    shared: BTreeMap<Box<str>, Arc<ContextDocument>>,
    documents: RwLock<Documents>,
    /// Held from the limit check until `documents` reflects the commit.
    write_lock: tokio::sync::Mutex<()>,
    compiled: Mutex<CompiledCache>,
    /// Counts changes of `documents`, so that terms compiled from a replaced document are not cached.
    generation: AtomicU64,
    core: Arc<JsonLdContext>,
}

impl ContextRegistry {
    /// Loads the stored contexts, and those in the directory `preloaded`.
    pub(crate) async fn load(
        store: &SqlitePool,
        writer: Writer,
        clock: Clock,
        fetcher: Option<OutputManager>,
        preloaded: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let mut documents = Documents::new();
        let rows = sqlx::query("SELECT tenant, id, url, kind, body, created FROM ngsi_context");
        for row in rows.fetch_all(store).await? {
            let id: Box<str> = row.try_get::<&str, _>(1)?.into();
            let document = ContextDocument {
                id: id.clone(),
                url: row.try_get::<Option<&str>, _>(2)?.map(Box::from),
                kind: ContextKind::from_name(row.try_get(3)?).unwrap_or(ContextKind::Hosted),
                source: ContextSource::Stored,
                body: Arc::new(serde_json::from_str(row.try_get(4)?)?),
                created_ms: row.try_get(5)?,
                usage_stats: Mutex::default(),
            };
            documents.insert((row.try_get::<&str, _>(0)?.into(), id), Arc::new(document));
        }
        let now_ms = clock.now_ms();
        let mut shared = BTreeMap::new();
        for (url, body) in preloaded.map_or_else(|| Ok(HashMap::new()), preload)? {
            // Files cannot redefine the core context.
            if !core::is_core_context_url(&url) {
                shared.insert(url.clone(), ContextDocument::new_shared(&url, ContextSource::Preloaded, body, now_ms));
            }
        }
        let built_in = ContextDocument::new_shared(core::LISTED_URL, ContextSource::BuiltIn, core::document(), now_ms);
        shared.insert(core::LISTED_URL.into(), built_in);
        Ok(Self {
            writer,
            clock,
            fetcher,
            shared,
            write_lock: tokio::sync::Mutex::default(),
            generation: AtomicU64::default(),
            documents: RwLock::new(documents),
            compiled: Mutex::new(LruCache::new(COMPILED_CACHE_SIZE)),
            core: Arc::default(),
        })
    }

    /// The context that has only the core terms.
    pub(crate) fn core(&self) -> Arc<JsonLdContext> {
        self.core.clone()
    }

    /// Compiles the value of a client's `@context`. The result has a URL if that value is a single URL.
    pub(crate) async fn resolve(&self, tenant: &Tenant, context_json: &Value) -> Result<Arc<JsonLdContext>, Error> {
        let context_parts = split_parts(context_json)?;
        if context_parts.is_empty() {
            // All versions of the core context are equivalent, but responses link to the one the client named.
            let core_url =
                context_json.as_array().and_then(|elements| elements.last()).unwrap_or(context_json).as_str();
            return Ok(core_url.map_or_else(|| self.core(), |url| Arc::new(self.core.with_url(url))));
        }
        let key = (tenant.clone(), Box::from(context_json.to_string()));
        if let Some(cached) = self.compiled().get(&key) {
            self.record_use(&cached.documents);
            return Ok(cached.context.clone());
        }
        let url = if let [ContextPart::Url(url)] = context_parts[..] { url } else { "" };
        let generation = self.generation.load(Ordering::SeqCst);
        let mut terms = HashMap::new();
        let documents = self.collect_terms(tenant, context_json, &mut terms).await?;
        self.record_use(&documents);
        let context = Arc::new(JsonLdContext::new(url, terms));
        let mut compiled = self.compiled();
        if self.generation.load(Ordering::SeqCst) == generation {
            compiled.put(key, CompiledContext { context: context.clone(), documents });
        }
        Ok(context)
    }

    /// Adds a context that the gateway serves under a URL of its own.
    pub(crate) async fn host(&self, tenant: &Tenant, id: &str, kind: ContextKind, body: Value) -> Result<(), Error> {
        self.add(tenant, vec![(id.into(), None)], kind, body).await.map(drop)
    }

    /// Stores `body` as the document at each of `urls` in one transaction, replacing earlier copies.
    pub(crate) async fn store_copies(
        &self,
        tenant: &Tenant,
        urls: &[&str],
        body: Value,
    ) -> Result<Vec<Arc<ContextDocument>>, Error> {
        let ids_and_urls = urls.iter().map(|url| (hash_id(url).into(), Some(Box::from(*url))));
        self.add(tenant, ids_and_urls.collect(), ContextKind::Cached, body).await
    }

    /// Adds or replaces one context for each entry of `ids_and_urls`.
    async fn add(
        &self,
        tenant: &Tenant,
        ids_and_urls: Vec<(Box<str>, Option<Box<str>>)>,
        kind: ContextKind,
        body: Value,
    ) -> Result<Vec<Arc<ContextDocument>>, Error> {
        let _guard = self.write_lock.lock().await;
        let count = {
            let documents = self.read();
            let new_count =
                ids_and_urls.iter().filter(|(id, _)| !documents.contains_key(&(tenant.clone(), id.clone()))).count();
            (new_count > 0).then(|| tenant_documents(&documents, tenant).count() + new_count)
        };
        if count.is_some_and(|count| count > MAX_CONTEXTS_PER_TENANT) {
            let reason =
                format!("a tenant can have at most {MAX_CONTEXTS_PER_TENANT} contexts; delete one under {PATH} first");
            return Err(Error::new(ErrorKind::TooManyResults, reason));
        }
        let text = |text: &str| Column::Text(text.to_owned());
        let json = body.to_string();
        let body = Arc::new(body);
        let created_ms = self.clock.now_ms();
        let (mut statements, mut added) = (Vec::new(), Vec::new());
        for (id, url) in ids_and_urls {
            statements.push(Statement {
                sql: "INSERT OR REPLACE INTO ngsi_context(tenant, id, url, kind, body, created)
                      VALUES (?, ?, ?, ?, ?, ?)",
                values: vec![
                    text(tenant.as_str()),
                    text(&id),
                    url.as_deref().map_or(Column::Null, text),
                    text(kind.name()),
                    text(&json),
                    Column::Int(created_ms),
                ],
            });
            let source = ContextSource::Stored;
            let body = body.clone();
            let usage_stats = Mutex::default();
            added.push(Arc::new(ContextDocument { id, url, kind, source, body, created_ms, usage_stats }));
        }
        self.writer.commit_rows(statements).await?;
        self.write().extend(added.iter().map(|document| ((tenant.clone(), document.id.clone()), document.clone())));
        self.invalidate();
        Ok(added)
    }

    /// Deletes a stored context.
    pub(crate) async fn remove(&self, tenant: &Tenant, document: &ContextDocument) -> Result<(), WriteError> {
        let _guard = self.write_lock.lock().await;
        let values = vec![Column::Text(tenant.to_string()), Column::Text(document.id.to_string())];
        let statement = Statement { sql: "DELETE FROM ngsi_context WHERE tenant = ? AND id = ?", values };
        self.writer.delete_rows(vec![statement]).await?;
        self.write().remove(&(tenant.clone(), document.id.clone()));
        self.invalidate();
        Ok(())
    }

    /// Fetches the document at `url` and stores it for the tenant, replacing an earlier copy.
    pub(crate) async fn fetch(&self, tenant: &Tenant, url: &str) -> Result<Arc<ContextDocument>, Error> {
        let Some(fetcher) = &self.fetcher else {
            return Err(unavailable_error(tenant, url, "this context is not stored, and ngsi.fetch_contexts is off"));
        };
        let text = fetcher.fetch(url, "application/ld+json, application/json;q=0.9").await;
        let text = text.map_err(|reason| unavailable_error(tenant, url, &reason))?;
        let invalid =
            |reason: &str| Error::bad_request(format!("@context: the document at {url} is invalid: {reason}"));
        let body = extract_context(&text).map_err(|reason| invalid(&format!("it {reason}")))?;
        // Validate before storing: an invalid copy would keep being used after the original is fixed.
        check_terms(&body).map_err(|error| invalid(error.detail()))?;
        Ok(self.store_copies(tenant, &[url], body).await?.remove(0))
    }

    /// Finds a context by its id or URL. A tenant's copy takes precedence over a preloaded one.
    pub(crate) fn get(&self, tenant: &Tenant, name: &str) -> Option<Arc<ContextDocument>> {
        let name = if core::is_core_context_url(name) { core::LISTED_URL } else { name };
        let documents = self.read();
        let by_id = |id: &str| documents.get(&(tenant.clone(), id.into()));
        let found = by_id(name)
            .or_else(|| tenant_documents(&documents, tenant).find(|document| document.url.as_deref() == Some(name)))
            // The gateway can be reached under many host names, so only the path identifies a hosted context.
            .or_else(|| by_id(name.split_once(PATH)?.1))
            .or_else(|| self.shared.get(name))
            .or_else(|| self.shared.values().find(|document| &*document.id == name));
        found.cloned()
    }

    /// Finds a hosted context by id, among the tenants for which `is_active` returns true.
    pub(crate) fn find_hosted(&self, id: &str, is_active: impl Fn(&Tenant) -> bool) -> Option<Arc<ContextDocument>> {
        let documents = self.read();
        let mut candidates = documents.iter().filter(|(_, document)| &*document.id == id);
        let found =
            candidates.find(|((tenant, _), document)| document.kind != ContextKind::Cached && is_active(tenant));
        found.map(|(_, document)| document.clone())
    }

    /// All contexts that a tenant can use, its own first.
    pub(crate) fn list(&self, tenant: &Tenant) -> Vec<Arc<ContextDocument>> {
        let documents = self.read();
        let is_replaced = |shared: &ContextDocument| documents.contains_key(&(tenant.clone(), shared.id.clone()));
        tenant_documents(&documents, tenant)
            .chain(self.shared.values().filter(|shared| !is_replaced(shared)))
            .cloned()
            .collect()
    }

    /// Adds the terms of a context, including those of the documents it references. Returns the documents that were
    /// read.
    async fn collect_terms(
        &self,
        tenant: &Tenant,
        context: &Value,
        terms: &mut HashMap<Box<str>, Box<str>>,
    ) -> Result<Vec<Arc<ContextDocument>>, Error> {
        let reversed_parts = |context: &Value| -> Result<Vec<PendingPart>, Error> {
            let to_pending = |part| match part {
                ContextPart::Url(url) => PendingPart::Url(url.to_owned()),
                ContextPart::Terms(definitions) => PendingPart::Terms(Map::clone(definitions)),
            };
            Ok(split_parts(context)?.into_iter().rev().map(to_pending).collect())
        };
        let mut stack = reversed_parts(context)?;
        // Each document is read once, since documents may refer to each other.
        let (mut seen, mut documents) = (HashSet::new(), Vec::new());
        while let Some(next) = stack.pop() {
            match next {
                PendingPart::Terms(definitions) => define_terms(terms, &definitions)?,
                PendingPart::Url(url) if seen.insert(url.clone()) => {
                    if seen.len() > MAX_REFERENCED_DOCUMENTS {
                        return Err(Error::bad_request(format!(
                            "@context: references more than {MAX_REFERENCED_DOCUMENTS} documents"
                        )));
                    }
                    let document = match self.get(tenant, &url) {
                        Some(document) => document,
                        None => self.fetch(tenant, &url).await?,
                    };
                    stack.extend(reversed_parts(&document.body)?);
                    documents.push(document);
                }
                PendingPart::Url(_) => {}
            }
        }
        Ok(documents)
    }

    fn record_use(&self, documents: &[Arc<ContextDocument>]) {
        for document in documents.iter().filter(|document| document.source == ContextSource::Stored) {
            let now_ms = self.clock.now_ms();
            let mut usage_stats = document.usage_stats.lock();
            *usage_stats = (Some(now_ms), usage_stats.1 + 1);
        }
    }

    fn invalidate(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.compiled().clear();
    }

    fn read(&self) -> RwLockReadGuard<'_, Documents> {
        self.documents.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Documents> {
        self.documents.write()
    }

    fn compiled(&self) -> MutexGuard<'_, CompiledCache> {
        self.compiled.lock()
    }
}

/// Returns the id under which to host an inline context, so that notifications can link to it. `None` if the context
/// already has a URL or is only the core context.
pub(crate) fn implicit_id(context: &JsonLdContext, context_json: &Value) -> Result<Option<String>, Error> {
    Ok((context.url.is_empty() && !split_parts(context_json)?.is_empty()).then(|| hash_id(&context_json.to_string())))
}

/// Checks a context without the documents that it refers to, so that documents can be stored in any order.
pub(crate) fn check_terms(context: &Value) -> Result<(), Error> {
    let mut terms = HashMap::new();
    split_parts(context)?.into_iter().try_for_each(|part| match part {
        ContextPart::Terms(definitions) => define_terms(&mut terms, definitions),
        ContextPart::Url(_) => Ok(()),
    })
}

/// Checks that a client can store a context under `url`.
pub(crate) fn check_url(url: &str) -> Result<(), String> {
    if !is_uri(url) || url.len() > MAX_URL_BYTES {
        Err(format!(
            "must be an absolute URL of at most {MAX_URL_BYTES} bytes, such as https://example.org/rooms.jsonld"
        ))
    } else if core::is_core_context_url(url) {
        Err("is the core context, which is built in and cannot be replaced".to_owned())
    } else {
        Ok(())
    }
}

/// Builds the 504 for a context that is not stored and cannot be fetched. The text includes commands that store it.
fn unavailable_error(tenant: &Tenant, url: &str, reason: &str) -> Error {
    let detail = match check_url(url) {
        Err(rule) => format!("{url}: a reference to a context {rule}"),
        Ok(()) => {
            let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
            let tenant =
                header_tenant_name(tenant).map(|name| format!(" --tenant={}", quoted(name))).unwrap_or_default();
            format!(
                "{url}: {reason}. Download the document elsewhere, then run `tidegate context create FILE {}{tenant}`, \
                 or POST it to `{}?url={}`",
                quoted(url),
                PATH.trim_end_matches('/'),
                encode_path_segment(url),
            )
        }
    };
    Error::new(ErrorKind::LdContextNotAvailable, detail)
}

fn tenant_documents<'a>(documents: &'a Documents, tenant: &Tenant) -> impl Iterator<Item = &'a Arc<ContextDocument>> {
    let first = (tenant.clone(), Box::from(""));
    documents.range(first..).take_while(move |((owner, _), _)| owner == tenant).map(|(_, document)| document)
}

/// Parses JSON in the text encodings that editors write.
fn parse<T: serde::de::DeserializeOwned>(text: &[u8]) -> anyhow::Result<T> {
    let text = tidegate_base::text::text_encoding::decode(text.to_vec())?;
    Ok(tidegate_base::json::parse(text.as_bytes())?)
}

/// Returns the value of `@context` in a document.
fn extract_context(text: &[u8]) -> Result<Value, String> {
    let document: Value = parse(text).map_err(|error| format!("is not JSON: {error}"))?;
    document.get("@context").cloned().ok_or_else(|| "has no @context".to_owned())
}

/// Reads the contexts in a directory, keyed by the URLs in its index file.
fn preload(directory: &Path) -> anyhow::Result<HashMap<Box<str>, Value>> {
    let load_error = |file: &Path| format!("ngsi.contexts: {} cannot be used", file.display());
    let index = directory.join(INDEX_FILE);
    let text = std::fs::read(&index).with_context(|| load_error(&index))?;
    let files: BTreeMap<Box<str>, String> = parse(&text).with_context(|| load_error(&index))?;
    let read = |(url, name): (Box<str>, String)| {
        let file = directory.join(name);
        let text = std::fs::read(&file).with_context(|| load_error(&file))?;
        let context = extract_context(&text).map_err(anyhow::Error::msg).with_context(|| load_error(&file))?;
        Ok((url, context))
    };
    files.into_iter().map(read).collect()
}
