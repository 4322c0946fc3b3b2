//! The contexts that can be had here: those that clients host, those that an operator has preloaded, and those that were fetched.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use anyhow::Context as _;
use lru::LruCache;
use serde_json::Value;
use sqlx::{Row as _, SqlitePool};

use super::document::{Part, define, parts};
use super::{Context, id_of};
use crate::base::clock::Clock;
use crate::base::message::Tenant;
use crate::line::push::Pushes;
use crate::line::writer::{Refused, Writer};
use crate::ngsi::error::{Error, Kind as ErrorKind};
use crate::store::{Statement, Value as Column};

/// Where hosted contexts lie.
pub(crate) const PATH: &str = "/ngsi-ld/v1/jsonldContexts/";
/// Tells which file of the preloaded ones lies at which URL.
const INDEX: &str = "index.json";
/// Contexts that are kept as terms.
const COMPILED: NonZeroUsize = NonZeroUsize::new(256).expect("invariant: that is more than 0");
/// Documents that one context may lead to.
const DOCUMENTS: usize = 64;

/// Contexts of a tenant at most, of all kinds.
const CONTEXTS: usize = 1_000;

/// How a context came here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A client has put it here.
    Hosted,
    /// It was fetched.
    Cached,
    /// A subscription came with it.
    ImplicitlyCreated,
}

impl Kind {
    pub(crate) const ALL: [(&'static str, Self); 3] =
        [("Hosted", Self::Hosted), ("Cached", Self::Cached), ("ImplicitlyCreated", Self::ImplicitlyCreated)];

    /// Its name.
    pub(crate) fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, kind)| *kind == self).map_or("", |(name, _)| name)
    }

    /// The kind of this name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, kind)| kind)
    }
}

/// A context of a tenant.
#[derive(Debug)]
pub(crate) struct Document {
    /// Names it in URLs of this gateway.
    pub(crate) id: Box<str>,
    /// Where it lies elsewhere.
    pub(crate) url: Option<Box<str>>,
    /// How it came here.
    pub(crate) kind: Kind,
    /// What stands behind `@context`.
    pub(crate) body: Value,
    /// When it came, ms since the epoch.
    pub(crate) created_ms: i64,
    /// When it was last used, and how often since the start.
    pub(crate) used: Mutex<(Option<i64>, u64)>,
}

/// By tenant, and as they were written.
type Compiled = LruCache<(Tenant, Box<str>), Arc<Context>>;
type Documents = BTreeMap<(Tenant, Box<str>), Arc<Document>>;

/// All contexts.
pub(crate) struct Library {
    writer: Writer,
    clock: Clock,
    /// With `ngsi.fetch_contexts`.
    fetcher: Option<Pushes>,
    /// `ngsi.contexts`
    preloaded: HashMap<Box<str>, Value>,
    documents: RwLock<Documents>,
    compiled: Mutex<Compiled>,
    core: Arc<Context>,
}

impl Library {
    /// What is stored, and what lies in the folder `preloaded`.
    pub(crate) async fn load(
        store: &SqlitePool,
        writer: Writer,
        clock: Clock,
        fetcher: Option<Pushes>,
        preloaded: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let mut documents = Documents::new();
        let rows = sqlx::query("SELECT tenant, id, url, kind, body, created FROM ngsi_context");
        for row in rows.fetch_all(store).await? {
            let id: Box<str> = row.try_get::<&str, _>(1)?.into();
            let document = Document {
                id: id.clone(),
                url: row.try_get::<Option<&str>, _>(2)?.map(Box::from),
                kind: Kind::named(row.try_get(3)?).unwrap_or(Kind::Hosted),
                body: serde_json::from_str(row.try_get(4)?)?,
                created_ms: row.try_get(5)?,
                used: Mutex::default(),
            };
            documents.insert((row.try_get::<&str, _>(0)?.into(), id), Arc::new(document));
        }
        Ok(Self {
            writer,
            clock,
            fetcher,
            preloaded: preloaded.map_or_else(|| Ok(HashMap::new()), preload)?,
            documents: RwLock::new(documents),
            compiled: Mutex::new(LruCache::new(COMPILED)),
            core: Arc::default(),
        })
    }

    /// The core context alone.
    pub(crate) fn core(&self) -> Arc<Context> {
        self.core.clone()
    }

    /// The context that a client has written behind `@context`. It has a URL if it is one.
    pub(crate) async fn context(&self, tenant: &Tenant, written: &Value) -> Result<Arc<Context>, Error> {
        let all = parts(written)?;
        if all.is_empty() {
            // One version of it is as good as another, but answers name the one that was asked for.
            let named = written.as_array().and_then(|all| all.last()).unwrap_or(written).as_str();
            return Ok(named.map_or_else(|| self.core(), |url| Arc::new(self.core.at(url))));
        }
        let key = (tenant.clone(), Box::from(written.to_string()));
        if let Some(known) = self.compiled().get(&key) {
            return Ok(known.clone());
        }
        let url = if let [Part::Url(url)] = all[..] { url } else { "" };
        let mut terms = HashMap::new();
        self.collect(tenant, written, &mut terms).await?;
        let context = Arc::new(Context::new(url, terms));
        self.compiled().put(key, context.clone());
        Ok(context)
    }

    /// Adds a context, or replaces the one of this id.
    pub(crate) async fn add(
        &self,
        tenant: &Tenant,
        id: &str,
        url: Option<&str>,
        kind: Kind,
        body: Value,
    ) -> Result<Arc<Document>, Error> {
        if self.get(tenant, id).is_none() && self.list(tenant).len() >= CONTEXTS {
            let reason = format!("there are {CONTEXTS} contexts; delete one of {PATH} first");
            return Err(Error::new(ErrorKind::TooManyResults, reason));
        }
        let text = |text: &str| Column::Text(text.to_owned());
        let created_ms = self.clock.now_ms();
        let statement = Statement {
            sql: "INSERT OR REPLACE INTO ngsi_context(tenant, id, url, kind, body, created) VALUES (?, ?, ?, ?, ?, ?)",
            values: vec![
                text(tenant.as_str()),
                text(id),
                url.map_or(Column::Null, text),
                text(kind.name()),
                Column::Text(body.to_string()),
                Column::Int(created_ms),
            ],
        };
        self.writer.commit_rows(vec![statement]).await?;
        let (id, url) = (Box::from(id), url.map(Box::from));
        let document = Arc::new(Document { id, url, kind, body, created_ms, used: Mutex::default() });
        self.write().insert((tenant.clone(), document.id.clone()), document.clone());
        self.compiled().clear();
        Ok(document)
    }

    /// Forgets a context.
    pub(crate) async fn remove(&self, tenant: &Tenant, document: &Document) -> Result<(), Refused> {
        let values = vec![Column::Text(tenant.to_string()), Column::Text(document.id.to_string())];
        let statement = Statement { sql: "DELETE FROM ngsi_context WHERE tenant = ? AND id = ?", values };
        self.writer.delete_rows(vec![statement]).await?;
        self.write().remove(&(tenant.clone(), document.id.clone()));
        self.compiled().clear();
        Ok(())
    }

    /// Fetches one that was fetched before.
    pub(crate) async fn reload(&self, tenant: &Tenant, document: &Document) -> Result<(), Error> {
        let url = document.url.as_deref().unwrap_or_default();
        let body = self.fetch(url).await?;
        self.add(tenant, &document.id, Some(url), Kind::Cached, body).await?;
        Ok(())
    }

    /// A tenant's context by its id, or by the URL that it was fetched from.
    pub(crate) fn get(&self, tenant: &Tenant, name: &str) -> Option<Arc<Document>> {
        let documents = self.documents.read().unwrap_or_else(PoisonError::into_inner);
        let by_id = documents.get(&(tenant.clone(), name.into())).cloned();
        by_id.or_else(|| of(&documents, tenant).find(|document| document.url.as_deref() == Some(name)).cloned())
    }

    /// The context with this id that is hosted for any tenant for which `is_active` holds.
    pub(crate) fn hosted(&self, id: &str, is_active: impl Fn(&Tenant) -> bool) -> Option<Arc<Document>> {
        let documents = self.documents.read().unwrap_or_else(PoisonError::into_inner);
        let mut candidates = documents.iter().filter(|(_, document)| &*document.id == id);
        let found = candidates.find(|((tenant, _), document)| document.kind != Kind::Cached && is_active(tenant));
        found.map(|(_, document)| document.clone())
    }

    /// Those of a tenant.
    pub(crate) fn list(&self, tenant: &Tenant) -> Vec<Arc<Document>> {
        of(&self.documents.read().unwrap_or_else(PoisonError::into_inner), tenant).cloned().collect()
    }

    /// All terms of a context and of those that it leads to.
    async fn collect(
        &self,
        tenant: &Tenant,
        context: &Value,
        terms: &mut HashMap<Box<str>, Box<str>>,
    ) -> Result<(), Error> {
        // What is still to be read, the next last; documents are asked for only once, lest they lead to each other for ever.
        let mut waiting: Vec<Value> = vec![context.clone()];
        let mut seen: HashSet<String> = HashSet::new();
        while let Some(next) = waiting.pop() {
            if let Value::Object(definitions) = &next {
                define(terms, definitions)?;
                continue;
            }
            let mut more = Vec::new();
            for part in parts(&next)? {
                match part {
                    Part::Terms(definitions) => more.push(Value::Object(definitions.clone())),
                    Part::Url(url) if seen.insert(url.to_owned()) => {
                        if seen.len() > DOCUMENTS {
                            return Err(Error::bad(format!("@context: leads to more than {DOCUMENTS} documents")));
                        }
                        more.push(self.document(tenant, url).await?);
                    }
                    Part::Url(_) => {}
                }
            }
            waiting.extend(more.into_iter().rev());
        }
        Ok(())
    }

    /// What stands behind `@context` in the document at a URL.
    async fn document(&self, tenant: &Tenant, url: &str) -> Result<Value, Error> {
        let id = url.split_once(PATH).map_or(url, |(_, id)| id);
        if let Some(document) = self.get(tenant, id) {
            let mut used = document.used.lock().unwrap_or_else(PoisonError::into_inner);
            *used = (Some(self.clock.now_ms()), used.1 + 1);
            return Ok(document.body.clone());
        }
        if let Some(preloaded) = self.preloaded.get(url) {
            return Ok(preloaded.clone());
        }
        let body = self.fetch(url).await?;
        self.add(tenant, &id_of(url), Some(url), Kind::Cached, body.clone()).await?;
        Ok(body)
    }

    async fn fetch(&self, url: &str) -> Result<Value, Error> {
        let unavailable = |reason: String| Error::new(ErrorKind::LdContextNotAvailable, format!("{url}: {reason}"));
        let Some(fetcher) = &self.fetcher else {
            return Err(unavailable(
                "this context is not here, and none is fetched; POST it to /ngsi-ld/v1/jsonldContexts, put it into the folder \
                 ngsi.contexts, or set ngsi.fetch_contexts"
                    .to_owned(),
            ));
        };
        let text = fetcher.fetch(url, "application/ld+json, application/json;q=0.9").await.map_err(unavailable)?;
        of_document(&text).map_err(unavailable)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Documents> {
        self.documents.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn compiled(&self) -> MutexGuard<'_, Compiled> {
        self.compiled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The id under which a context is to be hosted, if it has no URL by which notifications could name it.
pub(crate) fn implicit_id(context: &Context, written: &Value) -> Result<Option<String>, Error> {
    Ok((context.url.is_empty() && !parts(written)?.is_empty()).then(|| id_of(&written.to_string())))
}

fn of<'a>(documents: &'a Documents, tenant: &Tenant) -> impl Iterator<Item = &'a Arc<Document>> {
    let first = (tenant.clone(), Box::from(""));
    documents.range(first..).take_while(move |((owner, _), _)| owner == tenant).map(|(_, document)| document)
}

/// JSON as editors save it.
fn parse<T: serde::de::DeserializeOwned>(text: &[u8]) -> anyhow::Result<T> {
    Ok(serde_json::from_str(&crate::base::text::decode(text.to_vec())?)?)
}

/// What stands behind `@context` in a document.
fn of_document(text: &[u8]) -> Result<Value, String> {
    let document: Value = parse(text).map_err(|error| format!("is no JSON: {error}"))?;
    document.get("@context").cloned().ok_or_else(|| "has no @context".to_owned())
}

/// The contexts of a folder, whose index tells where each lies.
fn preload(folder: &Path) -> anyhow::Result<HashMap<Box<str>, Value>> {
    let unusable = |file: &Path| format!("ngsi.contexts: {} cannot be used", file.display());
    let index = folder.join(INDEX);
    let text = std::fs::read(&index).with_context(|| unusable(&index))?;
    let files: BTreeMap<Box<str>, String> = parse(&text).with_context(|| unusable(&index))?;
    let read = |(url, name): (Box<str>, String)| {
        let file = folder.join(name);
        let text = std::fs::read(&file).with_context(|| unusable(&file))?;
        let context = of_document(&text).map_err(anyhow::Error::msg).with_context(|| unusable(&file))?;
        Ok((url, context))
    };
    files.into_iter().map(read).collect()
}
