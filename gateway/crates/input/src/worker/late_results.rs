//! Keeps a message that was set aside from undoing what has happened since it arrived.
//!
//! Measurements and events have their own times, and are stored as they are. Inventory updates and the clearing of
//! alarms replace the current state, so they are skipped if that state is newer.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, write_field};
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::devices::storage;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_server::http::request::json_limits;

/// A decoded message that had been set aside.
pub(crate) struct LateMessage {
    /// Its objects among those of the batch.
    pub(crate) objects: Range<usize>,
    /// When it failed. Earlier messages may have updated the device until then, although it had already arrived.
    pub(crate) failed_ms: i64,
    pub(crate) is_overtaken: bool,
}

/// When devices were last updated before a release began. The release's own updates are not newer data.
#[derive(Default)]
pub(crate) struct DeviceUpdateTimes(HashMap<u64, i64>);

impl DeviceUpdateTimes {
    pub(crate) fn add_new_devices(&mut self, ids: Range<u64>) {
        self.0.extend(ids.map(|id| (id, i64::MIN)));
    }

    /// Removes from the objects of late messages what newer data has superseded.
    pub(crate) async fn remove_superseded(
        &mut self,
        app: &App,
        tenant: &Tenant,
        objects: &mut Vec<(u64, ParsedObject)>,
        late_messages: &[LateMessage],
    ) -> Result<(), ApiError> {
        let mut superseded = HashSet::new();
        for late in late_messages {
            for index in late.objects.clone() {
                match &mut objects[index] {
                    (_, ParsedObject::Alarm(alarm)) if late.is_overtaken && alarm.is_cleared() => {
                        superseded.insert(index);
                    }
                    (id, ParsedObject::Update(patch)) => {
                        let device = storage::load(app, tenant, Some(*id)).await?;
                        let updated_ms = *self.0.entry(*id).or_insert(device.updated_ms);
                        if late.is_overtaken || updated_ms > late.failed_ms {
                            *patch = only_new_fields(patch, &device.body, &json_limits(&app.config))?;
                        }
                    }
                    _ => {}
                }
            }
        }
        if !superseded.is_empty() {
            let kept = std::mem::take(objects).into_iter().enumerate().filter(|(index, _)| !superseded.contains(index));
            objects.extend(kept.map(|(_, object)| object));
        }
        Ok(())
    }
}

/// The patch without the fields that the device already has. `stored` is an object without its braces.
fn only_new_fields(patch: &str, stored: &[u8], limits: &JsonLimits) -> Result<String, InvalidInput> {
    let stored = [b"{", stored, b"}"].concat();
    let stored = JsonFields::parse(&stored, limits)?;
    let mut kept = Vec::new();
    for field in JsonFields::parse(patch.as_bytes(), limits)?.iter() {
        if stored.get(&field.name).is_none() {
            write_field(&field.name, field.raw, &mut kept);
        }
    }
    Ok(format!("{{{}}}", String::from_utf8_lossy(&kept)))
}
