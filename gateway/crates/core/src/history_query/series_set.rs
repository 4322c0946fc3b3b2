//! The series of one device that a query reads.

use tidegate_base::reading::{NamedValue, ValueName, for_each_value};
use tidegate_store::{Snapshot, StoreError};

use crate::history::rows::MeasurementRef;

/// An owned [`ValueName`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesName {
    /// The measurement's top-level field, such as `c8y_Temperature`.
    pub fragment: String,
    /// The field within the fragment, such as `T`.
    pub series: String,
}

impl SeriesName {
    /// The series of a device that are displayed as `name`. Dots in fragments and series can give several that name.
    pub fn find(snapshot: &Snapshot, device: u64, name: &str) -> Result<Vec<Self>, StoreError> {
        let sql = "SELECT 1 FROM measurement_series WHERE source = ? AND fragment = ? AND name = ?";
        let mut statement = snapshot.prepare_cached(sql)?;
        let splits = name.match_indices('.').map(|(dot, _)| (&name[..dot], &name[dot + 1..]));
        let mut found = Vec::new();
        for (fragment, series) in splits.filter(|(fragment, series)| fragment != series).chain([(name, name)]) {
            if statement.exists((device.cast_signed(), fragment, series))? {
                found.push(Self { fragment: fragment.to_owned(), series: series.to_owned() });
            }
        }
        Ok(found)
    }

    /// The same name, without ownership.
    pub fn borrowed(&self) -> ValueName<'_> {
        ValueName { fragment: &self.fragment, series: &self.series }
    }
}

/// Sorted names, each with the index of its value in the query. A name can occur more than once.
#[derive(Default)]
pub struct SeriesSet(Vec<(SeriesName, usize)>);

impl SeriesSet {
    pub(super) fn of(name: SeriesName, value: usize) -> Self {
        Self(vec![(name, value)])
    }

    /// Adds `name` for the query's value at index `value`.
    pub fn insert(&mut self, name: SeriesName, value: usize) {
        let index = self.0.partition_point(|(other, _)| *other <= name);
        self.0.insert(index, (name, value));
    }

    pub(super) fn entries(&self) -> &[(SeriesName, usize)] {
        &self.0
    }

    /// The values of the query that read this series.
    pub(super) fn values_of(&self, name: ValueName<'_>) -> impl Iterator<Item = usize> {
        let key = (name.fragment, name.series);
        let start = self.0.partition_point(|(other, _)| (&*other.fragment, &*other.series) < key);
        self.0[start..].iter().take_while(move |(other, _)| other.borrowed() == name).map(|(_, value)| *value)
    }

    pub(super) fn for_each_reading(&self, row: &MeasurementRef<'_>, visit: &mut dyn FnMut(usize, &NamedValue<'_>)) {
        // Bodies were validated when they were stored.
        let _ = for_each_value(&row.json(), |reading| {
            for value in self.values_of(reading.name) {
                visit(value, &reading);
            }
            Ok(())
        });
    }
}
