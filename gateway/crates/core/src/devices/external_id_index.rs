//! The external ids of all managed objects in memory, because inputs look one up for every message.

use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;

/// The type of external id that identifies a device, unless a client says otherwise.
pub const SERIAL_TYPE: &str = "c8y_Serial";
/// The type of the device that stands for an InfluxDB series, and of its external id. With a serial number, an input
/// could reach that device.
pub const SERIES_ID_TYPE: &str = "influx_Series";

/// The type of the external id with which a device keeps its usual address after its hardware has been replaced.
pub(super) const ADDRESS_TYPE: &str = "tidegate_Address";

/// Tenant, type and value, separated by NUL, which none of them can contain.
type IndexKey = Arc<str>;

#[derive(Debug, Default)]
pub(super) struct ExternalIdIndex {
    objects: FastHashMap<IndexKey, u64>,
    by_object: FastHashMap<u64, Vec<IndexKey>>,
    /// The devices that have kept a shared address, by address, each with its tenant. See `kept_addresses.rs`.
    keepers: FastHashMap<Box<str>, Vec<(Tenant, u64)>>,
}

fn index_key(tenant: &Tenant, kind: &str, value: &str) -> String {
    [tenant.as_str(), kind, value].join("\0")
}

/// The type and value of a key.
fn split_key(key: &str) -> Option<(&str, &str)> {
    key.split_once('\0')?.1.split_once('\0')
}

/// Sorts the ids of one object, so that the one that is its usual address comes first.
pub(super) fn precedence<'a>((kind, value): (&'a str, &'a str)) -> impl Ord + 'a {
    (kind != ADDRESS_TYPE, kind != SERIAL_TYPE, kind, value)
}

impl ExternalIdIndex {
    pub(super) fn bind(&mut self, tenant: &Tenant, kind: &str, value: &str, object: u64) {
        let key = IndexKey::from(index_key(tenant, kind, value));
        self.by_object.entry(object).or_insert_with(|| Vec::with_capacity(1)).push(key.clone());
        self.objects.insert(key, object);
    }

    pub(super) fn unbind(&mut self, tenant: &Tenant, kind: &str, value: &str) {
        if let Some((key, object)) = self.objects.remove_entry(index_key(tenant, kind, value).as_str())
            && let Some(keys) = self.by_object.get_mut(&object)
        {
            keys.retain(|other| *other != key);
            self.release(value, object);
        }
    }

    /// Does nothing if the object has lost that external id, or if the address already has a keeper.
    pub(super) fn keep(&mut self, tenant: &Tenant, address: &str, object: u64) {
        if self.ids_of(object).any(|(_, value)| value == address) && self.keeper(tenant, address).is_none() {
            self.keepers.entry(address.into()).or_default().push((tenant.clone(), object));
        }
    }

    fn release(&mut self, address: &str, object: u64) {
        let Some(keepers) = self.keepers.get_mut(address) else { return };
        keepers.retain(|(_, keeper)| *keeper != object);
        if keepers.is_empty() {
            self.keepers.remove(address);
        }
    }

    fn keeper(&self, tenant: &Tenant, address: &str) -> Option<u64> {
        self.keepers.get(address)?.iter().find(|(own, _)| own == tenant).map(|(_, keeper)| *keeper)
    }

    /// The object that has kept the address, or else the one with that serial number.
    pub(super) fn preferred(&self, tenant: &Tenant, address: &str) -> Option<u64> {
        self.keeper(tenant, address).or_else(|| self.find(tenant, SERIAL_TYPE, address))
    }

    pub(super) fn remove_object(&mut self, object: u64) {
        for key in self.by_object.remove(&object).unwrap_or_default() {
            if let Some((_, value)) = split_key(&key) {
                self.release(value, object);
            }
            // The id may already have been bound to another object.
            if self.objects.get(&key) == Some(&object) {
                self.objects.remove(&key);
            }
        }
    }

    pub(super) fn find(&self, tenant: &Tenant, kind: &str, value: &str) -> Option<u64> {
        self.objects.get(index_key(tenant, kind, value).as_str()).copied()
    }

    /// The value of the object's first id by [`precedence`], among those that no other object has kept. Outputs name the
    /// object by it.
    pub(super) fn main_id(&self, tenant: &Tenant, object: u64) -> Option<&str> {
        let own =
            self.ids_of(object).filter(|(_, value)| self.keeper(tenant, value).is_none_or(|keeper| keeper == object));
        own.min_by_key(|id| precedence(*id)).map(|(_, value)| value)
    }

    /// Tries `lookup` on the object's ids in the order of [`Self::main_id`], except those that mean another object.
    pub(super) fn find_by_address<T>(
        &self,
        tenant: &Tenant,
        object: u64,
        lookup: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let found = self.ids_of(object).filter_map(|id| Some((id, lookup(id.1)?)));
        let is_own = |kind: &str, value: &str| {
            (kind == SERIAL_TYPE && self.keepers.is_empty())
                || self.preferred(tenant, value).is_none_or(|id| id == object)
        };
        let addresses = found.filter(|((kind, value), _)| is_own(kind, value));
        addresses.min_by_key(|(id, _)| precedence(*id)).map(|(_, result)| result)
    }

    /// The type and value of each of the object's ids.
    pub(super) fn ids_of(&self, object: u64) -> impl Iterator<Item = (&str, &str)> {
        let keys = self.by_object.get(&object).into_iter().flatten();
        keys.filter_map(|key| split_key(key))
    }
}
