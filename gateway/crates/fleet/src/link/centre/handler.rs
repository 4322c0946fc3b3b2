//! Answers the requests of sites.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tidegate_base::json::InvalidInput;
use tidegate_base::text::shorten;
use tidegate_core::error::ApiError;
use tidegate_engine::output::formats::tidegate::MAX_HEARTBEAT_SECONDS;
use tidegate_input::command::link::MAX_OPEN_COMMANDS;
use tidegate_server::http::compressed_body::read_text;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::problem::Problem;
use tokio::time::Instant;

use super::data::DataRequest;
use super::state::{Centre, Compared, LinkState};
use crate::link::wire::{
    AlarmComparison, Greeting, LINK_VERSION, LinkRequest, MAX_ITEMS, MAX_OPEN_ALARMS, STAMP_HEADER, Stamp,
};
use crate::sites::SiteRequest;

const MAX_ECHO_CHARS: usize = 200;

/// Answers a request of a site. The caller may drop the future when the site disconnects, and should.
pub(crate) fn handle_request(centre: Arc<Centre>, request: Request) -> BoxFuture<'static, Result<Response, ApiError>> {
    Box::pin(receive(centre, request))
}

async fn receive(centre: Arc<Centre>, request: Request) -> Result<Response, ApiError> {
    let received = Instant::now();
    let app = &centre.sites.app;
    let (mut parts, body) = request.into_parts();
    let sender = centre.sites.authenticate(&parts).await?;
    let (text, reservation) = read_text(app, &mut parts.headers, body, app.body_limit()).await?;
    let request = parse(&text)?;
    drop(text);
    let is_poll = matches!(request, LinkRequest::Poll(_));
    // A poll is held for long, and keeps little of its body.
    let reservation = (!is_poll).then_some(reservation);
    let respond = async move {
        let _reservation = reservation;
        let link = centre.link(&sender.site);
        let now = centre.stamp(&sender.site, &link);
        let response = match Stamp::from_headers(&parts.headers).filter(|sent| sent.epoch == now.epoch) {
            Some(sent) => centre.execute(&sender, &link, request, sent.ms.min(now.ms), received).await?,
            None => ignored(),
        };
        Ok(([(STAMP_HEADER, centre.stamp(&sender.site, &link).to_string())], response).into_response())
    };
    // A poll must end with its connection, or it would take commands for a site that is gone. The other requests
    // must run to completion.
    if is_poll {
        return respond.await;
    }
    tokio::spawn(respond).await.map_err(|_| Problem::internal("the request failed"))?
}

/// The response to a request that the site must repeat with a new stamp.
fn ignored() -> Response {
    (StatusCode::PRECONDITION_FAILED, ok(&Greeting { version: LINK_VERSION })).into_response()
}

fn parse(text: &[u8]) -> Result<LinkRequest, ApiError> {
    let request = serde_json::from_slice(text).map_err(|error| {
        let message = format!(
            "Invalid link request: {}. If the site has a newer version, upgrade the central gateway.",
            shorten(&error.to_string(), MAX_ECHO_CHARS)
        );
        ApiError::new(StatusCode::BAD_REQUEST, "link/Bad Request", message)
    })?;
    let (field, count, limit) = match &request {
        LinkRequest::Alarms(AlarmComparison { open: Some(open), .. }) if open.len() > MAX_OPEN_ALARMS => {
            ("open", open.len(), MAX_OPEN_ALARMS)
        }
        LinkRequest::Data { items, .. }
        | LinkRequest::Values { items, .. }
        | LinkRequest::Alarms(AlarmComparison { items, .. }) => ("items", items.len(), MAX_ITEMS),
        LinkRequest::Devices(profiles) => ("devices", profiles.len(), MAX_ITEMS),
        LinkRequest::Poll(poll) => ("open", poll.open.len(), MAX_OPEN_COMMANDS),
        LinkRequest::Results(results) => ("results", results.len(), MAX_OPEN_COMMANDS),
        LinkRequest::Existing(_)
        | LinkRequest::Inventory { .. }
        | LinkRequest::Report { .. }
        | LinkRequest::Resume { .. }
        | LinkRequest::Fetch { .. } => return Ok(request),
    };
    if count > limit {
        return Err(InvalidInput::new(field, format!("may have at most {limit} entries")).into());
    }
    Ok(request)
}

fn check_heartbeat(seconds: u32) -> Result<u32, InvalidInput> {
    if !(1..=MAX_HEARTBEAT_SECONDS).contains(&seconds) {
        return Err(InvalidInput::new("heartbeatSeconds", format!("must be from 1 to {MAX_HEARTBEAT_SECONDS}")));
    }
    Ok(seconds)
}

impl Centre {
    async fn execute(
        &self,
        sender: &SiteRequest,
        link: &LinkState,
        request: LinkRequest,
        sent_ms: u64,
        received: Instant,
    ) -> Result<Response, ApiError> {
        match request {
            LinkRequest::Data { output, items, can_wait, checkpoint, now_ms: site_ms } => {
                let mut progress = link.data.lock().await;
                // The site has given this request up, and its messages may be too old to be recognized.
                if sent_ms < progress.sent_ms {
                    return Ok(ignored());
                }
                progress.sent_ms = sent_ms;
                let transit_ms = link.now_ms() - sent_ms;
                if self.check_shared_key(&sender.site, link) {
                    // The ids of one gateway say nothing about the messages of another.
                    progress.compared = Compared::default();
                }
                let request = DataRequest { output, items, can_wait, checkpoint, site_ms, transit_ms };
                self.store_data(sender, &mut progress, &request).await?;
            }
            LinkRequest::Devices(profiles) => return Ok(ok(&self.store_profiles(sender, link, profiles).await?)),
            LinkRequest::Existing(existing) => self.compare_devices(sender, link, &existing, None).await?,
            LinkRequest::Inventory { existing, removed } => {
                self.compare_devices(sender, link, &existing, Some(&removed)).await?;
            }
            LinkRequest::Report { heartbeat_seconds, report } => {
                let report = report.within_limits();
                let revisions = report.revisions.clone();
                self.sites.record_heartbeat(sender, check_heartbeat(heartbeat_seconds)?, Some(report));
                if let Some(revisions) = revisions {
                    let is_shared = self.is_key_shared(sender, link, None).await;
                    let offer = self.rollouts.handle_report(&sender.site, &revisions).await?;
                    return Ok(ok(&offer.filter(|_| !is_shared)));
                }
            }
            LinkRequest::Poll(poll) => {
                check_heartbeat(poll.heartbeat_seconds)?;
                return Ok(ok(&self.hold_poll(sender, link, &poll, received).await?));
            }
            LinkRequest::Resume { instance, output } => {
                return Ok(ok(&self.resume(sender, link, instance, output).await?));
            }
            LinkRequest::Values { queued, items } => {
                self.compare_values(sender, link, queued, &items).await?;
                return Ok(StatusCode::OK.into_response());
            }
            LinkRequest::Alarms(comparison) => return Ok(ok(&self.compare_alarms(sender, link, comparison).await?)),
            LinkRequest::Fetch { digest, part } => {
                if self.is_key_shared(sender, link, None).await {
                    return Err(ApiError::new(
                        StatusCode::CONFLICT,
                        "link/Conflict",
                        "Several gateways use this site's key.",
                    ));
                }
                return Ok(self.rollouts.read_part(&sender.site, &digest, part).await?.into_response());
            }
            LinkRequest::Results(results) => {
                for (id, result) in results {
                    link.commands.finish(id, result);
                }
            }
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}
