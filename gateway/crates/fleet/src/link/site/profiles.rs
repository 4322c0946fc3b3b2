//! Keeps the centre's descriptions of the devices up to date.
//!
//! Many things change a description: decoders, announcements, settings, the passing of time. So the link reads what
//! the console would show every few seconds, and sends what differs from its last request.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use tidegate_base::reading::{DiscreteValue, Quality};
use tidegate_base::text::shorten;
use tidegate_client::failure::ClientFailure;
use tidegate_core::current_values::quality::Staleness;
use tidegate_core::current_values::{CurrentValue, ValueData};
use tidegate_core::devices::descriptions::ValueDescription;
use tidegate_core::devices::hardware_changes;
use tidegate_core::devices::listing::{self, DeviceEntry, DeviceFilter};
use tidegate_core::devices::status::{self, DeviceStatus};
use tidegate_core::paging::PageRequest;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_input::command::link::SiteSettable;
use tidegate_server::access::{Role, Roles};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::to_json;
use tokio::time::{Instant, sleep, timeout};

use super::client::{local_failure, parse_response};
use super::current_values::{derived_online, is_ready};
use super::state::SiteLink;
use crate::link::wire::{DeviceProfile, INVENTORY_VERSION, LinkRequest, Refusals};

const MAX_DEVICES: u32 = 10_000;
/// Few enough for the limit on the values of one read.
const DEVICES_PER_READ: usize = 16;
/// How often to look for a reason to scan, such as a new device.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// After a scan, the link rests this long for each device and value, which bounds its CPU time.
const REST_PER_ITEM: Duration = Duration::from_millis(4);
/// After this many heartbeats, refused devices are offered again, in case a quota was raised, and the states that the
/// queue has dropped are made up for.
const HEARTBEATS_PER_REPAIR: u32 = 5;
const MAX_REASON_CHARS: usize = 300;

/// What the centre has got in one epoch.
#[derive(Default)]
struct SentDevices {
    epoch: u64,
    /// By address.
    fingerprints: HashMap<String, u64>,
    refusals: Refusals,
    /// Whether the centre knows that no other devices exist.
    has_sent_list: bool,
    /// The devices for which a derived availability was sent last. This outlasts the epoch, like the centre's values.
    derived_online: HashSet<u64>,
}

impl SiteLink {
    pub(super) async fn describe_devices(&self) {
        let mut epochs = self.epoch.subscribe();
        let mut sent = SentDevices::default();
        let mut scanned = None;
        let mut next_scan = Instant::now();
        let mut next_repair = Instant::now();
        let mut dropped = 0;
        loop {
            let _ = timeout(CHECK_INTERVAL, epochs.changed()).await;
            let Some(epoch) = *epochs.borrow_and_update() else { continue };
            let situation = Some((epoch, self.app.inventory.revision()));
            if situation == scanned && Instant::now() < next_scan {
                continue;
            }
            let dropped_before = dropped;
            if Instant::now() >= next_repair {
                next_repair = Instant::now() + self.heartbeat() * HEARTBEATS_PER_REPAIR;
                sent.fingerprints.retain(|address, _| !sent.refusals.contains_key(address));
                dropped = self.queue().map_or(0, |queue| queue.dropped_count());
            }
            if sent.epoch != epoch || dropped != dropped_before {
                sent = SentDevices { epoch, derived_online: sent.derived_online, ..SentDevices::default() };
            }
            let (rest, error) = match self.scan(&mut sent).await {
                Ok(items) => (REST_PER_ITEM * items, describe_refusals(&sent.refusals)),
                Err(failure) => (self.heartbeat() / 2, Some(failure.reason)),
            };
            *self.device_error.lock() = error;
            scanned = situation;
            next_scan = Instant::now() + self.heartbeat().min(MAX_SCAN_INTERVAL);
            sleep(rest).await;
        }
    }

    /// Also returns whether the site has no further devices.
    pub(super) async fn list_devices(&self) -> Result<(Vec<DeviceEntry>, bool), ClientFailure> {
        let filter = DeviceFilter { search: "", ids: None, excluded: &[], announced_areas: &BTreeMap::new() };
        let page = PageRequest { current: 1, size: MAX_DEVICES, with_total_pages: false, with_total_elements: false };
        let mut entries = listing::list(&self.app, &self.tenant, &filter, page).await.map_err(local_failure)?.objects;
        let is_complete = entries.len() < MAX_DEVICES as usize;
        entries.retain(|entry| self.options.sends_series || !self.app.inventory.is_series(entry.id));
        // Equipment gets its place at the centre first.
        entries.sort_by_key(|entry| self.app.inventory.is_series(entry.id));
        Ok((entries, is_complete))
    }

    /// Takes the first few of `entries`, and returns those that the link includes, with the addresses that it uses.
    pub(super) async fn next_devices(
        &self,
        entries: &mut Vec<DeviceEntry>,
    ) -> Result<Vec<DeviceStatus>, ClientFailure> {
        let mut caller = Caller::internal(&self.tenant, "");
        caller.principal.roles = Roles::from_iter([Role::MeasurementRead]);
        let page = entries.drain(..entries.len().min(DEVICES_PER_READ)).collect();
        let mut devices = status::load(&self.app, &caller, page).await.map_err(local_failure)?;
        devices.retain(|device| self.includes(device.id, &device.address));
        for device in &mut devices {
            device.address = self.address_of(device.id).await.map_err(local_failure)?;
        }
        Ok(devices)
    }

    /// Returns the number of devices and values.
    async fn scan(&self, sent: &mut SentDevices) -> Result<u32, ClientFailure> {
        // The comparison takes saved addresses as a sign of an earlier connection, so it must come first.
        drop(self.compare_if_needed().await?);
        let (mut entries, is_complete) = self.list_devices().await?;
        let mut existing = BTreeSet::new();
        let mut items = entries.len();
        while !entries.is_empty() {
            let mut devices = self.next_devices(&mut entries).await?;
            items += devices.iter().map(|device| values_of(device).len()).sum::<usize>();
            existing.extend(devices.iter().map(|device| device.address.clone()));
            devices.retain(is_ready);
            self.send_changes(&devices, sent).await?;
        }
        self.end_alarms_of_deleted_devices().await?;
        if !sent.has_sent_list || !sent.fingerprints.keys().all(|address| existing.contains(address)) {
            sent.has_sent_list = false;
            let gone = sent.fingerprints.extract_if(|address, _| !existing.contains(address));
            let gone = gone.map(|(address, _)| address).collect();
            // The centre would show the devices beyond the list as offline.
            if is_complete {
                self.send_list(&existing, gone).await?;
            }
            sent.has_sent_list = true;
        }
        sent.refusals.retain(|address, _| existing.contains(address));
        Ok(items.try_into().unwrap_or(u32::MAX))
    }

    /// `removed` has the addresses that have gone since the last list.
    async fn send_list(&self, existing: &BTreeSet<String>, mut removed: BTreeSet<String>) -> Result<(), ClientFailure> {
        let addresses = existing.iter().cloned().collect();
        let request = if self.client.centre_version() >= INVENTORY_VERSION {
            // The saved addresses outlast an outage and a restart, but a restore takes them back with the devices.
            let known = self.known_addresses().await.map_err(local_failure)?;
            removed.extend(known.saved.values().filter(|address| !existing.contains(*address)).cloned());
            LinkRequest::Inventory { existing: addresses, removed }
        } else {
            LinkRequest::Existing(addresses)
        };
        self.client.send(&request).await.map(drop)
    }

    async fn send_changes(&self, devices: &[DeviceStatus], sent: &mut SentDevices) -> Result<(), ClientFailure> {
        let mut changed = Vec::new();
        let mut profiles = Vec::new();
        for device in devices {
            let profile = self.profile_of(device).await?;
            let fingerprint = fingerprint(&profile, device);
            if sent.fingerprints.get(&device.address) != Some(&fingerprint) {
                changed.push((device, fingerprint));
                profiles.push(profile);
            }
        }
        if changed.is_empty() {
            return Ok(());
        }
        let mut refusals = self.send_profiles(profiles).await?;
        let mut accepted: Vec<_> = changed.iter().map(|(device, _)| *device).collect();
        // The centre takes a device's alarms only after this step, so a failing store must not hold it up.
        let admission = StoreAdmission::despite_faults();
        admission.enter(self.save_addresses(&accepted)).await.map_err(local_failure)?;
        accepted.retain(|device| !refusals.contains_key(&device.address));
        admission.enter(self.queue_current_values(&accepted, &mut sent.derived_online)).await.map_err(local_failure)?;
        for (DeviceStatus { address, .. }, fingerprint) in changed {
            sent.fingerprints.insert(address.clone(), fingerprint);
            sent.refusals.remove(address);
            if let Some(reason) = refusals.remove(address) {
                sent.refusals.insert(address.clone(), shorten(&reason, MAX_REASON_CHARS).into_owned());
            }
        }
        Ok(())
    }

    /// If the centre refuses the whole request, as for its size, each device gets its own.
    async fn send_profiles(&self, profiles: Vec<DeviceProfile>) -> Result<Refusals, ClientFailure> {
        let mut refusals = Refusals::new();
        let mut waiting = vec![profiles];
        while let Some(mut profiles) = waiting.pop() {
            match self.client.send(&LinkRequest::Devices(profiles.clone())).await {
                Ok(body) => refusals.append(&mut parse_response(&body)?),
                Err(failure) if !failure.is_message_specific => return Err(failure),
                Err(_) if profiles.len() > 1 => waiting.extend(profiles.into_iter().map(|profile| vec![profile])),
                Err(failure) => {
                    refusals.insert(profiles.swap_remove(0).address, failure.reason);
                }
            }
        }
        Ok(refusals)
    }

    async fn profile_of(&self, device: &DeviceStatus) -> Result<DeviceProfile, ClientFailure> {
        let mut settable = None;
        let retired = self.known_addresses().await.map_err(local_failure)?.retired.contains(&device.id);
        if retired {
            // At the site, its address now means the device that has taken over its hardware.
            settable = Some(Vec::new());
        } else if self.options.sets_values {
            let routes = self.inputs.settables(&self.tenant, device.id).await.map_err(local_failure)?;
            let offered = routes.into_iter().map(|it| SiteSettable { has_driver: it.has_driver(), value: it.settable });
            settable = Some(offered.collect());
        }
        let mut staleness = Staleness::default();
        if values_of(device).iter().any(|value| value.quality == Quality::Stale) {
            staleness = Staleness::load(&self.app, &[device.id], &[]).await.map_err(local_failure)?;
        }
        Ok(DeviceProfile {
            address: device.address.clone(),
            name: device.name.clone(),
            model: device.description.model.clone(),
            manufacturer: device.description.manufacturer.clone(),
            descriptions: descriptions_of(device, &staleness),
            settable,
            series: self.app.inventory.is_series(device.id),
            retired,
            hardware_changes: hardware_changes::load(&self.app, &self.tenant, device.id)
                .await
                .map_err(local_failure)?,
        })
    }
}

fn values_of(device: &DeviceStatus) -> &[CurrentValue] {
    device.values.as_deref().unwrap_or_default()
}

/// Gives the centre the site's verdict on each value. The centre does not get the repetitions of states, nor the readings
/// that a filter has dropped.
fn descriptions_of(device: &DeviceStatus, staleness: &Staleness) -> BTreeMap<String, ValueDescription> {
    let mut descriptions = device.description.values.clone();
    for value in values_of(device) {
        if let Some(max_age_ms) = staleness.learned_max_age_ms(device.id, value) {
            let unannounced = || ValueDescription { is_unannounced: true, ..ValueDescription::default() };
            let described = descriptions.entry(value.name().to_string()).or_insert_with(unannounced);
            described.max_age_seconds = described.max_age_seconds.or(u32::try_from(max_age_ms / 1000).ok());
        }
        let ValueData::Discrete(state) = &value.data else { continue };
        let name = value.name().to_string();
        if let Some(described) = descriptions.get_mut(&name) {
            // At the centre, a state is as old as its last change.
            described.max_age_seconds.take_if(|_| value.quality != Quality::Stale);
        } else if matches!(state, DiscreteValue::OnOff(_)) {
            // Only a described on/off value keeps its type when its copy as a number is newer.
            descriptions.insert(name, ValueDescription { is_unannounced: true, ..ValueDescription::default() });
        }
    }
    descriptions
}

/// Covers everything about a device that can change without a message in the queue.
fn fingerprint(profile: &DeviceProfile, device: &DeviceStatus) -> u64 {
    let mut hasher = DefaultHasher::new();
    device.id.hash(&mut hasher);
    to_json(profile).hash(&mut hasher);
    derived_online(device).hash(&mut hasher);
    for value in values_of(device).iter().filter(|value| value.is_retained) {
        (value.name(), to_json(&value.data)).hash(&mut hasher);
    }
    hasher.finish()
}

fn describe_refusals(refusals: &Refusals) -> Option<String> {
    let (address, reason) = refusals.first_key_value()?;
    let others = if refusals.len() > 1 { format!(" and {} more", refusals.len() - 1) } else { String::new() };
    Some(format!("the central gateway refuses the device '{}'{others}: {reason}", address.escape_debug()))
}
