//! Selects measurements, events, alarms or operations. `filter_sql.rs` translates a filter to SQL, and
//! `history/selection.rs` to a selection of measurements.

use tidegate_base::json::InvalidInput;
use tidegate_store::chunk::Position;

use crate::devices::hierarchy::{InventoryIndex, TraversalLimitExceeded};
use crate::devices::relation::LinkKind;

/// An id that no object has. Malformed ids map to it, so they match nothing.
pub const NO_OBJECT: u64 = 0;

/// Selects objects of a tenant. Each API parses only the parameters that it documents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectFilter {
    /// The source device.
    pub source: Option<u64>,
    /// Also include the descendants of `source` over these kinds of links.
    pub child_kinds: Vec<LinkKind>,
    /// The descendants of `source`, set by [`ObjectFilter::resolve_descendants`].
    pub descendants: Vec<u64>,
    /// The accepted types. Empty means any.
    pub kinds: Vec<Box<str>>,
    /// The accepted statuses of alarms and operations. Empty means any.
    pub statuses: Vec<Box<str>>,
    /// The accepted severities of alarms. Empty means any.
    pub severities: Vec<Box<str>>,
    /// Selects only cleared alarms (`true`) or only open ones (`false`).
    pub resolved: Option<bool>,
    /// `dateFrom` and `dateTo`: the object's own time.
    pub time: TimeRange,
    /// `createdFrom` and `createdTo`.
    pub created: TimeRange,
    /// `lastUpdatedFrom` and `lastUpdatedTo`.
    pub updated: TimeRange,
    /// A fragment that the object must have.
    pub fragment: Option<Box<str>>,
    /// The string value that `fragment` must have.
    pub fragment_value: Option<Box<str>>,
    /// A series that a measurement must have, in `fragment` if that is set, otherwise in any fragment.
    pub series: Option<Box<str>>,
    /// `revert`: reverses the order.
    pub revert: bool,
    /// `after`: only the measurements that follow this position in the list.
    pub after: Option<Position>,
}

/// A time range in milliseconds. The end is exclusive, so adjacent ranges do not overlap. As an exception, a range
/// whose end equals its start matches that instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeRange {
    /// The inclusive start.
    pub from_ms: Option<i64>,
    /// The exclusive end.
    pub to_ms: Option<i64>,
}

impl TimeRange {
    /// Whether it has at least one bound.
    pub fn is_set(self) -> bool {
        self.from_ms.is_some() || self.to_ms.is_some()
    }
}

impl ObjectFilter {
    /// A filter with an empty result, because its source cannot exist.
    pub fn match_nothing() -> Self {
        Self { source: Some(NO_OBJECT), ..Self::default() }
    }

    /// The devices that the filter names, if any.
    pub fn sources(&self) -> impl Iterator<Item = u64> {
        self.source.into_iter().chain(self.descendants.iter().copied())
    }

    /// Looks up the descendants of the source over the links in `child_kinds`.
    ///
    /// # Errors
    /// If there are more than `max_descendants`.
    pub fn resolve_descendants(
        mut self,
        inventory: &InventoryIndex,
        max_descendants: usize,
    ) -> Result<Self, InvalidInput> {
        if let Some(source) = self.source
            && !self.child_kinds.is_empty()
        {
            let too_many = |TraversalLimitExceeded| {
                InvalidInput::new("", format!("object '{source}' has more than {max_descendants} descendants"))
            };
            self.descendants =
                inventory.descendant_ids(source, &self.child_kinds, max_descendants).map_err(too_many)?;
        }
        Ok(self)
    }

    /// Whether any of the time ranges is set.
    pub fn has_range(&self) -> bool {
        self.time.is_set() || self.created.is_set() || self.updated.is_set()
    }
}
