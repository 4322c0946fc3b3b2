//! Translates between the ids of devices and the addresses that rules use.

use std::collections::hash_map::Entry;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::current_values::source_clocks::time_for_rules;
use tidegate_core::devices::address::{address_of, ambiguous_address, candidates};
use tidegate_core::devices::creation::store_new_objects;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::error::ApiError;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::reported::{Timing, ValueReport};
use tidegate_input::generated_device;
use tidegate_server::http::caller::Caller;

use crate::logic::{Freshness, Report};
use crate::spec::Name;

/// The devices whose values a tenant's rules have seen.
#[derive(Default)]
pub(super) struct KnownDevices {
    by_id: FastHashMap<u64, Addresses>,
    /// The revision of the inventory at the last search for changes.
    revision: u64,
}

struct Addresses {
    usual: Name,
    others: Vec<Name>,
    /// What the addresses were derived from.
    external_ids: Vec<Name>,
}

impl Addresses {
    async fn load(app: &App, tenant: &Tenant, id: u64) -> sqlx::Result<Self> {
        let external_ids = external_ids(app, id);
        let usual = Name::from(address_of(app, tenant, id).await?);
        let mut others = Vec::new();
        for address in [vec![format!("id:{id}").into()], external_ids.clone()].concat() {
            if address != usual && !others.contains(&address) && candidates(app, tenant, &address).await? == [id] {
                others.push(address);
            }
        }
        Ok(Self { usual, others, external_ids })
    }
}

fn external_ids(app: &App, id: u64) -> Vec<Name> {
    let mut values = Vec::new();
    app.inventory.for_each_external_id(id, |value| values.push(value.into()));
    values
}

impl KnownDevices {
    async fn addresses(&mut self, app: &App, tenant: &Tenant, id: u64) -> sqlx::Result<&Addresses> {
        Ok(match self.by_id.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Addresses::load(app, tenant, id).await?),
        })
    }

    pub(super) async fn all_addresses(
        &mut self,
        app: &App,
        tenant: &Tenant,
        id: u64,
    ) -> sqlx::Result<impl Iterator<Item = &Name> + use<'_>> {
        let Addresses { usual, others, .. } = self.addresses(app, tenant, id).await?;
        Ok(std::iter::once(usual).chain(others))
    }

    /// Converts a report for the rules' logic.
    pub(super) async fn address_report(
        &mut self,
        app: &App,
        tenant: &Tenant,
        ValueReport { device, time_ms, mut readings, arrival }: ValueReport,
        origin: Freshness,
    ) -> sqlx::Result<Report> {
        let Addresses { usual, others, .. } = self.addresses(app, tenant, device).await?;
        let mut has_assumed_unit = false;
        if let Some(settings) = app.device_settings.of_device(tenant, device) {
            for reading in &mut readings {
                let declared = reading.unit.as_deref().unwrap_or_default();
                let unit = settings.value(&reading.name).unit_of(declared);
                if unit != declared {
                    reading.unit = Some(unit.into());
                    has_assumed_unit |= origin == Freshness::Stored && reading.value.is_some();
                }
            }
        }
        let max_delay_ms = if arrival.max_delay_ms == u32::MAX { i64::MAX } else { arrival.max_delay_ms.into() };
        let report = Report::new(usual.clone(), Vec::new(), time_for_rules(time_ms, &arrival), origin);
        let clock_error_ms = if let Timing::Corrected { ahead_ms } = arrival.timing { ahead_ms } else { 0 };
        Ok(Report {
            other_addresses: others.clone(),
            readings,
            max_delay_ms,
            clock_error_ms,
            has_assumed_unit,
            ..report
        })
    }

    /// Whether this is still the usual address of a device.
    pub(super) async fn is_current(&mut self, app: &App, tenant: &Tenant, address: &str) -> sqlx::Result<bool> {
        let [id] = candidates(app, tenant, address).await?[..] else { return Ok(false) };
        Ok(&*self.addresses(app, tenant, id).await?.usual == address)
    }

    /// Returns the addresses that have ended since the last call, because a device was deleted or got other ids.
    pub(super) async fn take_removed(&mut self, app: &App, tenant: &Tenant) -> sqlx::Result<Vec<Name>> {
        let mut removed = Vec::new();
        let revision = app.inventory.revision();
        if revision == self.revision {
            return Ok(removed);
        }
        self.revision = revision;
        let has_changed = |id: &u64, known: &mut Addresses| {
            !app.inventory.exists(tenant, *id) || external_ids(app, *id) != known.external_ids
        };
        let changed: Vec<_> = self.by_id.extract_if(has_changed).collect();
        for (_, Addresses { usual, others, .. }) in changed {
            if !self.is_current(app, tenant, &usual).await? {
                removed.push(usual);
            }
            for address in others {
                if candidates(app, tenant, &address).await?.is_empty() {
                    removed.push(address);
                }
            }
        }
        Ok(removed)
    }
}

/// Returns the device with this address, if there is one.
pub(super) async fn find(app: &App, tenant: &Tenant, address: &str) -> Result<Option<u64>, ApiError> {
    let ids = candidates(app, tenant, address).await?;
    if ids.len() > 1 { Err(ambiguous_address(&ids)) } else { Ok(ids.first().copied()) }
}

pub(super) fn missing_device(address: &str) -> ApiError {
    ApiError::not_found("device", format!("There is no device '{address}'."))
}

/// Like [`find`], and creates a missing device as an input would.
pub(super) async fn find_or_create(app: &App, caller: &Caller, address: &str) -> Result<u64, ApiError> {
    let tenant = &caller.principal.tenant;
    if let Some(id) = find(app, tenant, address).await? {
        return Ok(id);
    }
    if address.starts_with("id:") {
        return Err(missing_device(address));
    }
    let device = generated_device(&ExternalId::new(SERIAL_TYPE, address)?, caller, &app.config)?;
    let mode = ProcessingOptions::skipping_full_topics();
    match store_new_objects(app, caller, mode, vec![device], |_| Vec::new()).await {
        Ok((created, _)) => Ok(created[0].id),
        // An input may have been faster.
        Err(error) => find(app, tenant, address).await?.ok_or(error),
    }
}
