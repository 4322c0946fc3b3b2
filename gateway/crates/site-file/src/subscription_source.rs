//! The fields `device`, `deviceIdType`, `source` and `sourceCreated` of a subscription in a site file.

use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::devices::address_rights::{Claimant, check_claim};
use tidegate_core::devices::creation::create_objects;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::devices::{external_id, managed_object};
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::subscriptions::subscription::Subscription;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields};
use tidegate_input::generated_device;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::plan::{Planner, SiteFileChange};

/// An export has this field beside `source`, because another gateway may have another object with the same id.
pub(super) const SOURCE_CREATED: &str = "sourceCreated";

/// Whose messages a subscription forwards.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SubscriptionSource {
    Tenant,
    /// A device that is created if it does not exist, because a new gateway has none.
    Device(ExternalId),
    /// A managed object without an external id. Its id means nothing to another gateway.
    Object(u64),
}

impl SubscriptionSource {
    /// Removes the source's fields from those of a subscription.
    pub(super) async fn take(
        planner: &mut Planner<'_>,
        path: &DocumentPath,
        fields: &mut Fields,
    ) -> Result<Self, ApiError> {
        let errors = &mut planner.errors;
        let [device, id_type, source, created] =
            ["device", "deviceIdType", "source", SOURCE_CREATED].map(|name| errors.take_string(path, fields, name));
        if id_type.is_some() && device.is_none() {
            errors.add(&path.join("deviceIdType"), "needs 'device'");
        }
        if created.is_some() && source.is_none() {
            errors.add(&path.join(SOURCE_CREATED), "needs 'source'");
        }
        Ok(match (device, source) {
            (None, None) => Self::Tenant,
            (Some(value), source) => {
                if source.is_some() {
                    errors.add(&path.join("source"), "cannot be combined with 'device'");
                }
                let kind = id_type.as_deref().unwrap_or(SERIAL_TYPE);
                if let Err(error) = ExternalId::new(kind, &value) {
                    errors.add(&path.join(if error.field == "type" { "deviceIdType" } else { "device" }), error.reason);
                }
                Self::Device(ExternalId { kind: kind.into(), value: value.into() })
            }
            (None, Some(id)) => {
                let id = parse_id(&id).filter(|id| planner.app.inventory.exists(planner.tenant, *id));
                let message = match (id, created) {
                    (Some(_), None) => None,
                    (Some(id), Some(created)) if created == creation_time(planner.app, planner.tenant, id).await? => {
                        None
                    }
                    (_, Some(_)) => Some(
                        "is a device of the gateway that exported the file, and has no external id by which this one \
                         could find it; replace 'source' and 'sourceCreated' with 'device' and an external id",
                    ),
                    (None, None) => {
                        Some("must be the id of a managed object of this gateway; prefer 'device' with an external id")
                    }
                };
                if let Some(message) = message {
                    errors.add(&path.join("source"), message);
                }
                Self::Object(id.unwrap_or_default())
            }
        })
    }

    /// The source of an existing subscription, by its serial number if it has one.
    pub(super) async fn of(app: &Gateway, subscription: &Subscription) -> Result<Self, ApiError> {
        let Some(id) = subscription.source else { return Ok(Self::Tenant) };
        let external_ids = external_id::list_for_object(&app.store, id).await?;
        Ok(external_ids.into_iter().min_by_key(|id| &*id.kind != SERIAL_TYPE).map_or(Self::Object(id), Self::Device))
    }

    /// The id of the managed object, unless the source is the tenant or a device that does not exist yet.
    pub(super) fn find(&self, app: &Gateway, tenant: &Tenant) -> Option<u64> {
        match self {
            Self::Tenant => None,
            Self::Device(id) => app.inventory.find_external_id(tenant, &id.kind, &id.value),
            Self::Object(id) => Some(*id),
        }
    }

    /// Checks that the caller can create the device, and notes it in the subscription's change.
    pub(super) async fn plan_creation(
        &self,
        planner: &mut Planner<'_>,
        path: &DocumentPath,
        change: &mut SiteFileChange,
    ) -> Result<(), ApiError> {
        planner.caller.require(Role::InventoryCreate).or_else(|_| planner.caller.require(Role::InventoryAdmin))?;
        let (app, limit) = (planner.app, planner.app.config.limits.objects_per_tenant);
        if let Self::Device(id) = self {
            check_claim(app, &planner.caller.principal, id, Claimant::Other).await?;
            planner.new_devices.insert(id.clone());
        }
        let count = app.inventory.used_or_reserved(planner.tenant) + planner.new_devices.len();
        planner.errors.check_limit(&path.join("device"), count, limit, "limits.objects_per_tenant");
        change.add_note("creates the device");
        Ok(())
    }

    pub(super) async fn find_or_create(&self, app: &Gateway, caller: &Caller) -> Result<Option<u64>, ApiError> {
        let found = self.find(app, &caller.principal.tenant);
        let (Self::Device(id), None) = (self, found) else { return Ok(found) };
        let (device, mode) = (generated_device(id, caller, &app.config)?, ProcessingOptions::skipping_full_topics());
        let (created, _) = create_objects(app, caller, mode, vec![device], |_| Vec::new()).await?;
        Ok(created.first().map(|device| device.id))
    }

    pub(super) async fn add_to(&self, app: &Gateway, tenant: &Tenant, fields: &mut Fields) -> Result<(), ApiError> {
        match self {
            Self::Tenant => {}
            Self::Device(ExternalId { kind, value }) => {
                fields.insert("device".to_owned(), value.to_string().into());
                if &**kind != SERIAL_TYPE {
                    fields.insert("deviceIdType".to_owned(), kind.to_string().into());
                }
            }
            Self::Object(id) => {
                fields.insert("source".to_owned(), id.to_string().into());
                fields.insert(SOURCE_CREATED.to_owned(), creation_time(app, tenant, *id).await?.into());
            }
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> Option<String> {
        match self {
            Self::Tenant => None,
            Self::Device(id) => Some(format!("device {}", id.value)),
            Self::Object(id) => Some(format!("source {id}")),
        }
    }
}

/// Is empty if the object has just been deleted.
async fn creation_time(app: &Gateway, tenant: &Tenant, id: u64) -> Result<String, ApiError> {
    let object = managed_object::get(&app.store, tenant.as_str(), id).await?;
    Ok(object.map(|object| format_ms(object.created_ms)).unwrap_or_default())
}
