//! Counts the distinct values of a site. The set has only hashes, and is rebuilt from the store, so it needs no writes.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use tidegate_base::reading::ValueName;
use tidegate_core::App;
use tidegate_core::current_values::value_names;

#[derive(Default)]
pub(crate) struct KnownValues {
    /// Secret keys, so that a site cannot make many names count as one.
    hasher: RandomState,
    pub(super) keys: HashSet<u64>,
    /// The site's devices and the gateway's count of removed values at the last load.
    loaded_with: Option<(Vec<u64>, u64)>,
}

impl KnownValues {
    /// A number and its description have the same key, although the description's name is not split.
    pub(super) fn key(&self, device: u64, name: ValueName<'_>) -> u64 {
        // `a` with `b.c`, and `a.b` with `c`, are displayed alike but stored separately.
        let is_ambiguous = name.fragment != name.series && name.fragment.contains('.');
        self.hasher.hash_one((device, name.displayed(), is_ambiguous.then_some(name.fragment.len())))
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.loaded_with.is_some()
    }

    /// Loads the set, unless no device or value can have been deleted since the last time.
    pub(super) async fn refresh(&mut self, app: &App, devices: Vec<u64>) -> sqlx::Result<()> {
        let removals = app.current_values.removals();
        if self.loaded_with.as_ref().is_some_and(|loaded| loaded.0 == devices && loaded.1 == removals) {
            return Ok(());
        }
        let mut keys = HashSet::new();
        value_names::for_each(app, &devices, |device, name| {
            keys.insert(self.key(device, name));
        })
        .await?;
        self.keys = keys;
        self.loaded_with = Some((devices, removals));
        Ok(())
    }

    /// Makes the next [`KnownValues::refresh`] notice if this new device has been deleted again.
    pub(super) fn add_device(&mut self, device: u64) {
        if let Some((devices, _)) = &mut self.loaded_with {
            devices.push(device);
        }
    }
}
