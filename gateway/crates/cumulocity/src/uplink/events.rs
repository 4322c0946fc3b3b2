//! Forwards events and their updates.

use hyper::Method;

use super::cloud_client::{CloudClient, CloudId, CloudObject, UplinkResult, if_found};
use super::item::{Item, Marker};
use super::mappings::{Mapping, MappingKind, MappingStore, SentState};

const PATH: &str = "/event/events";
/// Cumulocity refuses an update that contains these fields.
pub(super) const IMMUTABLE_FIELDS: [&str; 2] = ["type", "time"];

/// Creates or updates an event. An update of an event that the cloud does not have creates it.
pub(super) async fn forward(
    cloud: &CloudClient,
    mappings: &MappingStore,
    device: &CloudId,
    item: &Item<'_>,
    marker: Marker<'_>,
    is_update: bool,
) -> UplinkResult<()> {
    let (local, revision) = (item.local_id(marker.message_id), item.revision(marker.message_id));
    let sent = SentState { revision, fields: item.hashes(), ..SentState::default() };
    if let Some(mapping) = mappings.get(MappingKind::Event, local).await? {
        if mapping.sent.revision.includes(&sent.revision) {
            return Ok(());
        }
        // A topic gets an event twice if two of its subscriptions match. An update can also undo one that has become a
        // dead letter, whose retry must then have no effect.
        if mapping.sent.fields == sent.fields {
            return mappings.save(MappingKind::Event, &Mapping { sent, ..mapping }).await;
        }
        // Otherwise a plugin has made several events with the same id.
        if is_update {
            let changes = item.changes_since(&mapping.sent.fields, &IMMUTABLE_FIELDS).with_marker(marker);
            let path = format!("{PATH}/{}", mapping.cloud.0);
            if if_found(cloud.write(Method::PUT, &path, changes.finish()).await)?.is_some() {
                return mappings.save(MappingKind::Event, &Mapping { sent, ..mapping }).await;
            }
        }
    }
    let body = item.to_body(&[]).with_source(device).with_marker(marker).finish();
    let created: CloudObject = cloud.exchange(Method::POST, PATH, body).await?;
    mappings.save(MappingKind::Event, &Mapping { local, cloud: created.id, sent }).await
}
