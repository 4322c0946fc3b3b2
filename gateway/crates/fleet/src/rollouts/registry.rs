//! Stores revisions, and starts, promotes and stops roll-outs. The futures must run to completion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use parking_lot::RwLock;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::digest::sha256_hex;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::error::ApiError;
use tidegate_engine::audit::{self, Actor};
use tidegate_server::http::json_response::to_json;
use tidegate_store::{Statement, Value};
use tokio::sync::{Mutex, watch};

use super::files::{Manifest, RevisionFiles};
use super::messages::{AttemptState, RevisionOffer, RevisionReport, RolloutOptions};
use super::plan::{RevisionState, Rollout, RolloutPlan, SiteRevision};
use crate::sites::{Site, SiteStatus, Sites};

/// Beyond these limits, the oldest revisions that are not in use are deleted.
const MAX_REVISIONS: usize = 100;
const MAX_TOTAL_BYTES: u64 = 256 << 20;
const MAX_ROLLOUTS: usize = 1_000;
/// How far the numbers that sites report can move this gateway's own, so that a faulty site cannot exhaust them.
const MAX_NUMBER_LEAD: u32 = 10_000;
const MAX_ID_LEAD_MS: u64 = 3650 * 86_400_000;

/// A stored revision.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct Revision {
    /// Counts from 1.
    pub number: u32,
    /// The name of the site file.
    pub name: String,
    /// When it was stored.
    #[schemars(extend("format" = "date-time"))]
    pub created: String,
    /// The user who has stored it.
    pub by: String,
    /// The size of the site file with its plugins and tables.
    pub bytes: u64,
    /// Equal for revisions with the same contents.
    pub digest: String,
    /// The digests of its other files.
    #[serde(skip)]
    files: Vec<String>,
}

/// A site file that has been checked.
pub struct NewRevision {
    /// Its name.
    pub name: String,
    /// Its text.
    pub source: String,
    /// Its plugins, tables and register maps, by the paths that it has for them.
    pub files: BTreeMap<String, Bytes>,
}

#[derive(Clone, Default)]
struct RolloutState {
    revisions: BTreeMap<u32, Revision>,
    plan: RolloutPlan,
}

/// The revisions and roll-outs of this gateway. Most gateways have none.
pub struct Rollouts {
    sites: Arc<Sites>,
    state: RwLock<RolloutState>,
    change_lock: Mutex<()>,
    /// Signals each change of the plan.
    pub(crate) changed: watch::Sender<()>,
}

fn conflict(message: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "rollout/Conflict", message)
}

impl Rollouts {
    /// Reads the stored revisions and roll-outs.
    pub async fn load(sites: &Arc<Sites>) -> sqlx::Result<Arc<Self>> {
        let store = &sites.app.store;
        let query = sqlx::query_as("SELECT number, digest, name, created, user, bytes, files FROM revision");
        let rows: Vec<(u32, String, String, i64, String, u64, String)> = query.fetch_all(store).await?;
        let mut state = RolloutState::default();
        for (number, digest, name, created_ms, by, bytes, files) in rows {
            let files = serde_json::from_str(&files).unwrap_or_default();
            let created = format_ms(created_ms);
            state.revisions.insert(number, Revision { number, name, created, by, bytes, digest, files });
        }
        let rows: Vec<String> = sqlx::query_scalar("SELECT body FROM rollout ORDER BY id").fetch_all(store).await?;
        // A damaged row must not keep the centre from starting.
        state.plan.0 = rows.iter().filter_map(|body| serde_json::from_str(body).ok()).collect();
        let state = RwLock::new(state);
        Ok(Arc::new(Self {
            sites: sites.clone(),
            state,
            change_lock: Mutex::default(),
            changed: watch::Sender::default(),
        }))
    }

    /// All revisions, oldest first.
    pub fn revisions(&self) -> Vec<Revision> {
        self.state.read().revisions.values().cloned().collect()
    }

    /// The revisions from whose latest roll-out a site has gone back.
    pub fn failed_revisions(&self) -> BTreeSet<u32> {
        self.state.read().plan.failed_revisions()
    }

    /// Finds a revision by its number.
    pub fn require(&self, number: u32) -> Result<Revision, ApiError> {
        let unknown = || ApiError::not_found("revision", "There is no such revision. See `tidegate rollout list`.");
        self.state.read().revisions.get(&number).cloned().ok_or_else(unknown)
    }

    /// The newest roll-out.
    pub fn latest(&self) -> Option<Rollout> {
        self.state.read().plan.0.last().cloned()
    }

    /// Which revision a site runs, and why it is behind. Returns `None` if revisions do not concern it.
    pub fn progress(&self, site: &SiteStatus) -> Option<SiteRevision> {
        self.state.read().plan.progress(site)
    }

    /// Stores a revision, starts its roll-out at `first_sites`, and returns its number.
    pub async fn create(
        &self,
        new: NewRevision,
        first_sites: Vec<String>,
        options: RolloutOptions,
        by: &str,
    ) -> Result<u32, ApiError> {
        let NewRevision { name, source, files } = new;
        let bytes = source.len() + files.values().map(Bytes::len).sum::<usize>();
        if bytes > Manifest::MAX_REVISION_BYTES {
            let limit = Manifest::MAX_REVISION_BYTES >> 20;
            return Err(ApiError::unprocessable(format!(
                "A revision may have {limit} MiB with its plugins and tables."
            )));
        }
        let digests: BTreeMap<_, _> = files.iter().map(|(path, content)| (path.clone(), sha256_hex(content))).collect();
        let mut statements = Vec::new();
        for (content, digest) in files.values().zip(digests.values()) {
            statements.extend(RevisionFiles::Created.insert(digest, content));
        }
        let files: Vec<_> = digests.values().cloned().collect();
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let manifest = Bytes::from(to_json(&Manifest { name: name.clone(), source, files: digests, version }));
        let digest = sha256_hex(&manifest);
        statements.extend(RevisionFiles::Created.insert(&digest, &manifest));

        let _guard = self.change_lock.lock().await;
        let mut state = self.state.read().clone();
        let reports = self.reports();
        // A restored centre must not reuse a number that a site still runs.
        let last = state.revisions.keys().next_back().copied().unwrap_or(0);
        let reported = reports.iter().filter_map(|report| report.revision);
        let number = reported.filter(|number| *number <= last + MAX_NUMBER_LEAD).fold(last, u32::max) + 1;
        let now_ms = self.sites.app.clock.now_ms();
        let mut values = [number.into(), now_ms, bytes as i64].map(Value::Int).to_vec();
        values.extend([digest.clone(), name.clone(), by.to_owned(), json!(files).to_string()].map(Value::Text));
        let sql =
            "INSERT INTO revision(number, created, bytes, digest, name, user, files) VALUES (?, ?, ?, ?, ?, ?, ?)";
        statements.push(Statement { sql, values });
        let rollout = self.new_rollout(&state, number, first_sites, options, by)?;
        audit::action("create", "revision", &number.to_string(), || json!({"digest": digest, "rollout": rollout}));
        let created = format_ms(now_ms);
        let revision = Revision { number, name, created, by: by.to_owned(), bytes: bytes as u64, digest, files };
        state.revisions.insert(number, revision);
        statements.push(state.put(rollout));
        statements.extend(state.delete_oldest(&reports)?);
        self.sites.app.writer.commit_rows(statements).await?;
        self.activate(state);
        Ok(number)
    }

    /// Starts a roll-out of a stored revision at `first_sites`.
    pub async fn start(
        &self,
        revision: u32,
        first_sites: Vec<String>,
        options: RolloutOptions,
        by: &str,
    ) -> Result<(), ApiError> {
        let _guard = self.change_lock.lock().await;
        self.require(revision)?;
        let rollout = self.new_rollout(&self.state.read().clone(), revision, first_sites, options, by)?;
        self.save("start", rollout).await
    }

    /// Offers a revision to all sites: the one of the newest roll-out, or else an older one. `options` replace those of
    /// the roll-out. With `is_forced`, the revision need not have worked anywhere.
    pub async fn promote(
        &self,
        revision: Option<u32>,
        options: Option<RolloutOptions>,
        is_forced: bool,
        by: &str,
    ) -> Result<(), ApiError> {
        let _guard = self.change_lock.lock().await;
        let state = self.state.read().clone();
        let latest = self.require_latest()?;
        let revision = self.require(revision.unwrap_or(latest.revision))?.number;
        let mut rollout = if latest.revision == revision && latest.stopped.is_none() && !latest.is_promoted {
            if !is_forced {
                self.check_first_sites(&state, &latest)?;
            }
            latest
        } else if is_forced || state.plan.is_proven(revision) {
            self.new_rollout(&state, revision, Vec::new(), RolloutOptions::default(), by)?
        } else {
            let cause = match latest.stopped.filter(|_| latest.revision == revision) {
                Some(reason) => format!("The roll-out of revision {revision} has been stopped: {reason}."),
                None => format!("Revision {revision} has not run at all sites without a failure."),
            };
            return Err(conflict(format!(
                "{cause} Try it first with `tidegate rollout start {revision} --site NAME`, or add --force."
            )));
        };
        rollout.is_promoted = true;
        rollout.options = options.unwrap_or(rollout.options);
        by.clone_into(&mut rollout.by);
        self.save("promote", rollout).await
    }

    /// Offers the newest roll-out to no further site.
    pub async fn stop(&self, by: &str) -> Result<(), ApiError> {
        let _guard = self.change_lock.lock().await;
        let mut rollout = self.require_latest()?;
        rollout.stopped.get_or_insert_with(|| format!("{by} has stopped it"));
        self.save("stop", rollout).await
    }

    /// Takes note of a site's report, and returns the revision that it is to run.
    pub(crate) async fn handle_report(
        &self,
        site: &Site,
        report: &RevisionReport,
    ) -> Result<Option<RevisionOffer>, ApiError> {
        if let Some(attempt) = report.attempt.as_ref().filter(|attempt| attempt.state == AttemptState::Failed) {
            let _guard = self.change_lock.lock().await;
            let target = self.state.read().plan.offer(&site.name, report).cloned();
            if let Some(rollout) = target.filter(|target| target.id == attempt.rollout) {
                let cause = attempt.reasons.first().map_or("", String::as_str);
                let stopped = Some(format!("the site {} has gone back: {cause}", site.name));
                tracing::warn!(site = &*site.name, revision = rollout.revision, "a failure has stopped the roll-out");
                let saving = self.save("stop", Rollout { stopped, has_failed: true, ..rollout });
                self.sites.app.audited(Actor::gateway(&site.tenant), saving).await?;
            }
        }
        let state = self.state.read();
        let Some(rollout) = state.plan.offer(&site.name, report) else { return Ok(None) };
        Ok(state.revisions.get(&rollout.revision).map(|revision| RevisionOffer {
            rollout: rollout.id,
            revision: revision.number,
            digest: revision.digest.clone(),
            bytes: revision.bytes,
            by: rollout.by.clone(),
            options: rollout.options,
        }))
    }

    /// A part of a file. A site gets only the files of the revision that it is offered.
    pub(crate) async fn read_part(&self, site: &Site, digest: &str, part: u32) -> Result<Vec<u8>, ApiError> {
        let is_offered = {
            let state = self.state.read();
            let offered = state.plan.offer(&site.name, &RevisionReport::default());
            let revision = offered.and_then(|rollout| state.revisions.get(&rollout.revision));
            revision.is_some_and(|revision| revision.digests().any(|known| known == digest))
        };
        if !is_offered {
            return Err(conflict("The site is not offered this revision.".to_owned()));
        }
        let content = RevisionFiles::Created.read_part(&self.sites.app.store, digest, part).await?;
        content
            .ok_or_else(|| conflict("The central gateway has lost a file of the revision. Create it again.".to_owned()))
    }

    fn require_latest(&self) -> Result<Rollout, ApiError> {
        self.latest()
            .ok_or_else(|| ApiError::not_found("rollout", "There is no roll-out. Run `tidegate rollout create FILE`."))
    }

    fn reports(&self) -> Vec<RevisionReport> {
        self.sites.statuses().into_iter().filter_map(|site| site.report?.revisions).collect()
    }

    fn new_rollout(
        &self,
        state: &RolloutState,
        revision: u32,
        mut first_sites: Vec<String>,
        options: RolloutOptions,
        by: &str,
    ) -> Result<Rollout, ApiError> {
        first_sites.sort_unstable();
        first_sites.dedup();
        if let Some(unknown) = first_sites.iter().find(|name| self.sites.get(name).is_none()) {
            let unknown = tidegate_base::text::shorten(unknown, 64);
            return Err(ApiError::unprocessable(format!("There is no site '{unknown}'. See `tidegate site list`.")));
        }
        // The clock keeps ids rising across a restore, and the reports do so if the clock is wrong.
        let now_ms = self.sites.app.clock.now_ms().unsigned_abs();
        let reports = self.reports();
        let reported = reports.iter().map(|report| report.attempt.as_ref().map_or(report.rollout, |it| it.rollout));
        let last = state.plan.0.last().map_or(0, |last| last.id);
        let id = reported.filter(|id| *id <= now_ms + MAX_ID_LEAD_MS).fold(last.max(now_ms), u64::max) + 1;
        let by = by.to_owned();
        Ok(Rollout { id, revision, first_sites, is_promoted: false, stopped: None, has_failed: false, by, options })
    }

    fn check_first_sites(&self, state: &RolloutState, rollout: &Rollout) -> Result<(), ApiError> {
        for site in rollout.first_sites.iter().filter_map(|name| self.sites.get(name)) {
            let progress = state.plan.progress(&self.sites.status(&site));
            let Some(progress) = progress.filter(|progress| progress.state != RevisionState::Current) else { continue };
            let reason = progress.reasons.first().map(|reason| format!(": {reason}")).unwrap_or_default();
            return Err(conflict(format!(
                "The site {} has not passed the trial of revision {} ({}{reason}). Follow it with `tidegate rollout \
                 show --wait`, or add --force.",
                site.name, rollout.revision, progress.state
            )));
        }
        Ok(())
    }

    /// The caller holds `change_lock`. This also works in a full store, so that a fleet can always go back.
    async fn save(&self, action: &'static str, rollout: Rollout) -> Result<(), ApiError> {
        let mut state = self.state.read().clone();
        audit::action(action, "revision", &rollout.revision.to_string(), || json!({"rollout": rollout}));
        let mut statements = vec![state.put(rollout)];
        statements.extend(state.delete_oldest(&self.reports())?);
        self.sites.app.writer.commit_bookkeeping(statements).await?;
        self.activate(state);
        Ok(())
    }

    fn activate(&self, state: RolloutState) {
        *self.state.write() = state;
        self.changed.send_replace(());
    }
}

impl Revision {
    fn digests(&self) -> impl Iterator<Item = &str> {
        self.files.iter().chain([&self.digest]).map(String::as_str)
    }
}

impl RolloutState {
    /// Adds or replaces a roll-out.
    fn put(&mut self, rollout: Rollout) -> Statement {
        let values = vec![Value::Int(rollout.id.cast_signed()), Value::Text(json!(rollout).to_string())];
        match self.plan.0.iter_mut().find(|known| known.id == rollout.id) {
            Some(known) => *known = rollout,
            None => self.plan.0.push(rollout),
        }
        Statement { sql: "INSERT OR REPLACE INTO rollout(id, body) VALUES (?, ?)", values }
    }

    /// Deletes the oldest revisions and roll-outs that are beyond the limits.
    fn delete_oldest(&mut self, reports: &[RevisionReport]) -> Result<Vec<Statement>, ApiError> {
        let needed: BTreeSet<u64> = self.plan.in_use().map(|rollout| rollout.id).collect();
        let mut in_use: BTreeSet<u32> = self.plan.in_use().map(|rollout| rollout.revision).collect();
        in_use.extend(reports.iter().filter_map(|report| report.revision));
        let mut statements = Vec::new();
        while self.revisions.len() > MAX_REVISIONS
            || self.revisions.values().map(|revision| revision.bytes).sum::<u64>() > MAX_TOTAL_BYTES
        {
            let Some(number) = self.revisions.keys().copied().find(|number| !in_use.contains(number)) else {
                return Err(conflict(
                    "Sites run too many different revisions to store another. Promote one of them first.".to_owned(),
                ));
            };
            self.revisions.remove(&number);
            let values = vec![Value::Int(number.into())];
            statements.push(Statement { sql: "DELETE FROM revision WHERE number = ?", values });
        }
        if !statements.is_empty() {
            let kept: Vec<_> = self.revisions.values().flat_map(Revision::digests).collect();
            statements.push(RevisionFiles::Created.keep_only(&kept));
        }
        let oldest_kept = self.plan.0.iter().rev().nth(MAX_ROLLOUTS - 1).map_or(0, |rollout| rollout.id);
        let is_obsolete = |rollout: &mut Rollout| {
            !self.revisions.contains_key(&rollout.revision)
                || (rollout.id < oldest_kept && !needed.contains(&rollout.id))
        };
        for rollout in self.plan.0.extract_if(.., is_obsolete) {
            let values = vec![Value::Int(rollout.id.cast_signed())];
            statements.push(Statement { sql: "DELETE FROM rollout WHERE id = ?", values });
        }
        Ok(statements)
    }
}
