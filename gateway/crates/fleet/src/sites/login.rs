//! Authenticates the requests of sites.
//!
//! A key is too long to guess, so one SHA-256 protects it, and a correct one is never delayed. Hundreds of sites can
//! therefore connect at once, also from an address that they share with a box whose key is outdated.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use tidegate_core::error::ApiError;
use tidegate_server::access::limits::ConnectionOwner;
use tidegate_server::access::{decode_basic, split_login};
use tidegate_server::http::caller::client_connection;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use super::presence::SiteState;
use super::registry::Sites;
use super::site::{MAX_REQUESTS, Site};
use crate::report::SiteHealth;

/// A request whose key is valid.
pub struct SiteRequest {
    /// The sender.
    pub site: Arc<Site>,
    /// Cancelled when the key is revoked or replaced, or the site is removed.
    pub revoked: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

impl SiteRequest {
    /// The key can have been revoked while the body arrived.
    pub(super) fn check_not_revoked(&self) -> Result<(), ApiError> {
        if self.revoked.is_cancelled() { Err(revoked(&self.site)) } else { Ok(()) }
    }
}

pub(super) fn hash_key(key: &str) -> Vec<u8> {
    digest(&SHA256, key.as_bytes()).as_ref().to_vec()
}

fn revoked(site: &Site) -> ApiError {
    let message =
        format!("This key was revoked. On the central gateway, run `tidegate site create {} --replace`.", site.name);
    Problem::new(ProblemKind::Forbidden, message).into()
}

impl Sites {
    /// Checks the Basic credentials `SITE:KEY`, and counts the request as a contact.
    pub async fn authenticate(&self, parts: &Parts) -> Result<SiteRequest, ApiError> {
        let peer = client_connection(&parts.extensions)?;
        let Some(request) = self.verify(parts) else {
            self.app.refused_logins.count_and_delay(peer, "api_key").await;
            let message = "The central gateway has no site with this name and key. If it has lost its data, restore its \
                           backup. Otherwise run `tidegate site create` there, with --replace if the site exists, and \
                           give this gateway the new key.";
            let problem = Problem::new(ProblemKind::Unauthorized, message);
            return Err(problem.with_challenge("Basic realm=\"Tidegate sites\"").into());
        };
        let request = request?;
        peer.log_in(|| ConnectionOwner::Site(request.site.name.clone()), false);
        self.app.refused_logins.record_login(peer, None, "");
        Ok(request)
    }

    /// Returns `None` for wrong credentials.
    fn verify(&self, parts: &Parts) -> Option<Result<SiteRequest, ApiError>> {
        let (login, key) = decode_basic(parts.headers.get(AUTHORIZATION)?.as_bytes())?;
        let key_hash = hash_key(&key);
        let (tenant, name) = split_login(&login);
        let site = self.get(name).filter(|site| site.tenant.as_str() == tenant)?;
        let mut record = site.record.lock();
        if record.key_hash != key_hash {
            return None;
        }
        if record.state() == SiteState::Revoked {
            return Some(Err(revoked(&site)));
        }
        record.snapshot.presence.record_contact(&self.app.clock);
        record.set_state(SiteState::Connected, &self.app);
        let Ok(permit) = site.requests.clone().try_acquire_owned() else {
            let message = format!("A site may have {MAX_REQUESTS} requests at once. Give each gateway its own key.");
            return Some(Err(Problem::new(ProblemKind::TooManyRequests, message).into()));
        };
        Some(Ok(SiteRequest { site: site.clone(), revoked: record.revoked.clone(), _permit: permit }))
    }

    /// Notes the instance of a poll, to detect a second gateway with the same key.
    pub fn record_instance(&self, request: &SiteRequest, instance: u32, heartbeat_seconds: u32) {
        request.site.record.lock().instances.record(instance, heartbeat_seconds, self.app.clock.monotonic_ms());
    }

    /// How many gateways use a site's key at present.
    pub fn gateway_count(&self, site: &Site) -> usize {
        let mut record = site.record.lock();
        let count = record.instances.gateway_count(self.app.clock.monotonic_ms());
        record.needs_save |= record.snapshot.is_key_shared != (count > 1);
        record.snapshot.is_key_shared = count > 1;
        count
    }

    /// Notes the interval of a site's heartbeats, and its report.
    pub fn record_heartbeat(&self, request: &SiteRequest, seconds: u32, report: Option<SiteHealth>) {
        let mut record = request.site.record.lock();
        if request.revoked.is_cancelled() {
            return;
        }
        let previous = record.snapshot.presence.heartbeat_seconds.replace(seconds);
        record.needs_save |= previous != Some(seconds);
        if let Some(report) = report {
            record.set_report(report, &self.app);
        }
    }
}
