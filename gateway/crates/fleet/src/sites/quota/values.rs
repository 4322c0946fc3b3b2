//! Counts the distinct values of a site. The set has only hashes, and is rebuilt from the store, so it needs no writes.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use futures_util::TryStreamExt as _;
use tidegate_base::reading::ValueName;
use tidegate_core::App;
use tidegate_core::device_data::table_mapping::id_list;

const NAMES_SQL: &str = "WITH own AS (SELECT value FROM json_each(?))
    SELECT source, fragment, name FROM measurement_series WHERE source IN own
    UNION ALL SELECT source, name, name FROM discrete_value WHERE source IN own
    UNION ALL SELECT source, name, name FROM unavailable_value WHERE source IN own
    UNION ALL SELECT device, name, name FROM retained_value WHERE device IN own
    UNION ALL SELECT device, name, name FROM value_description WHERE device IN own";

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
        let ids = id_list(&devices);
        let current = Some((devices, app.current_values.removals()));
        if self.loaded_with == current {
            return Ok(());
        }
        let mut keys = HashSet::new();
        let mut rows = sqlx::query_as::<_, (u64, String, String)>(NAMES_SQL).bind(ids).fetch(&app.store);
        while let Some((device, fragment, series)) = rows.try_next().await? {
            keys.insert(self.key(device, ValueName { fragment: &fragment, series: &series }));
        }
        self.keys = keys;
        self.loaded_with = current;
        Ok(())
    }

    /// Makes the next [`KnownValues::refresh`] notice if this new device has been deleted again.
    pub(super) fn add_device(&mut self, device: u64) {
        if let Some((devices, _)) = &mut self.loaded_with {
            devices.push(device);
        }
    }
}
