//! Collects rows and groups them by expression, because the runner pays for each change of expression.

use std::ops::Range;
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;

use super::expression::Expression;
use crate::DeviceValue;

/// Rows to evaluate, for any mix of one tenant's expressions.
#[derive(Default, Debug)]
pub struct ExpressionBatch {
    pub(super) groups: Vec<RowGroup>,
    /// The index in `groups` for each [`Expression::identity`].
    group_indices: FastHashMap<usize, usize>,
    rows: usize,
    /// See [`ExpressionBatch::in_background`].
    pub(super) source: Option<Arc<str>>,
}

/// The rows of one expression.
#[derive(Debug)]
pub(super) struct RowGroup {
    pub(super) expression: Expression,
    /// The position of each row in the batch.
    pub(super) positions: Vec<usize>,
    /// Row after row.
    arguments: Vec<DeviceValue>,
}

impl ExpressionBatch {
    /// A batch that delays nobody else, so that it can have slow expressions. All its rows are about `source`, such as
    /// a device. An expression that exceeds a limit is suspended only for that source.
    #[must_use]
    pub fn in_background(source: Arc<str>) -> Self {
        Self { source: Some(source), ..Self::default() }
    }

    /// Adds a row.
    ///
    /// # Panics
    /// Unless there is one argument for each of the expression's names.
    pub fn push<'a>(&mut self, expression: &Expression, arguments: impl IntoIterator<Item = &'a DeviceValue>) {
        let index = *self.group_indices.entry(expression.identity()).or_insert(self.groups.len());
        if index == self.groups.len() {
            self.groups.push(RowGroup { expression: expression.clone(), positions: Vec::new(), arguments: Vec::new() });
        }
        let group = &mut self.groups[index];
        group.positions.push(self.rows);
        group.arguments.extend(arguments.into_iter().cloned());
        let expected = group.positions.len() * expression.parameter_count();
        assert_eq!(group.arguments.len(), expected, "invariant: a row has one argument for each name");
        self.rows += 1;
    }

    /// The number of rows.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.rows
    }

    /// Whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }
}

impl RowGroup {
    pub(super) fn arguments_of(&self, rows: &Range<usize>) -> &[DeviceValue] {
        let width = self.expression.parameter_count();
        &self.arguments[rows.start * width..rows.end * width]
    }
}
