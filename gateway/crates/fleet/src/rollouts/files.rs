//! The files of revisions, in the table `revision_file`.
//!
//! A file is stored once, under its digest, in parts of the size of one response. So a site downloads only the files
//! that are new to it, and continues where a broken link has left off. The last part is always shorter than the others.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlx::SqlitePool;
use tidegate_base::digest::sha256_hex;
use tidegate_store::{Statement, Value};

pub(crate) const PART_BYTES: usize = 128 << 10;

/// The contents of a revision. Gateways of different versions exchange it, so fields may only be added.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    /// The name of the site file, for errors.
    pub name: String,
    /// Its text.
    pub source: String,
    /// The digests of its plugins, tables and register maps, by the paths that it has for them.
    pub files: BTreeMap<String, String>,
    /// The version of the central gateway that has created it.
    pub version: String,
}

impl Manifest {
    /// The limit on the site file with all its files. A gateway with the small profile has a lower one.
    pub const MAX_REVISION_BYTES: usize = 24 << 20;
}

/// One of two separate sets of files, because a centre can be a site too.
#[derive(Clone, Copy)]
pub enum RevisionFiles {
    /// Those of this gateway's own revisions.
    Created,
    /// Those that it has downloaded.
    Received,
}

impl RevisionFiles {
    fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Received => "received",
        }
    }

    /// Returns `None` unless the file is complete and intact.
    pub async fn read(self, store: &SqlitePool, digest: &str) -> sqlx::Result<Option<Vec<u8>>> {
        let mut content = Vec::new();
        let mut part = 0;
        while let Some(bytes) = self.read_part(store, digest, part).await? {
            content.extend(bytes);
            part += 1;
        }
        Ok((part > 0 && sha256_hex(&content) == digest).then_some(content))
    }

    pub(crate) async fn read_part(self, store: &SqlitePool, digest: &str, part: u32) -> sqlx::Result<Option<Vec<u8>>> {
        let query = sqlx::query_scalar("SELECT content FROM revision_file WHERE store = ? AND digest = ? AND part = ?");
        query.bind(self.as_str()).bind(digest).bind(part).fetch_optional(store).await
    }

    pub(crate) fn insert_part(self, digest: &str, part: u32, content: Bytes) -> Statement {
        let mut values = [self.as_str(), digest].map(|text| Value::Text(text.to_owned())).to_vec();
        values.extend([Value::Int(part.into()), Value::Blob(content)]);
        Statement {
            sql: "INSERT OR IGNORE INTO revision_file(store, digest, part, content) VALUES (?, ?, ?, ?)",
            values,
        }
    }

    pub(super) fn insert(self, digest: &str, content: &Bytes) -> Vec<Statement> {
        let starts = (0..=content.len()).step_by(PART_BYTES);
        let parts = starts.map(|start| content.slice(start..content.len().min(start + PART_BYTES)));
        (0..).zip(parts).map(|(part, bytes)| self.insert_part(digest, part, bytes)).collect()
    }

    pub(crate) fn delete(self, digest: &str) -> Statement {
        let values = [self.as_str(), digest].map(|text| Value::Text(text.to_owned())).to_vec();
        Statement { sql: "DELETE FROM revision_file WHERE store = ? AND digest = ?", values }
    }

    /// The statement that deletes all files but these.
    pub fn keep_only(self, digests: &[&str]) -> Statement {
        let sql = "DELETE FROM revision_file WHERE store = ? AND digest NOT IN (SELECT value FROM json_each(?))";
        let values = vec![Value::Text(self.as_str().to_owned()), Value::Text(serde_json::json!(digests).to_string())];
        Statement { sql, values }
    }
}
