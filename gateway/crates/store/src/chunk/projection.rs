//! Reads chosen JSON values of a chunk's rows, and decodes only their columns.

use std::ops::Range;

use tidegate_base::json;

use super::column::ColumnCell;
use super::decimal::PlainDecimal;
use super::decoder::Chunk;
use super::shape::RowShape;
use super::wire::ChunkError;

/// Finds the wanted values in the JSON object of a measurement, and returns each as a slice of it, with an index of the
/// caller's choice. It may depend only on names, and on whether a value is a number.
pub type ValueLocator<'l> = dyn for<'o> Fn(&'o str) -> Vec<(usize, &'o str)> + 'l;

/// A JSON value from a chunk or from a row.
#[derive(Clone, Copy, Debug)]
pub struct StoredValue<'a>(ValueForm<'a>);

#[derive(Clone, Copy, Debug)]
enum ValueForm<'a> {
    Decimal(PlainDecimal),
    Json(&'a str),
}

impl<'a> StoredValue<'a> {
    /// Wraps the text of a value.
    #[inline]
    pub fn from_json(raw: &'a str) -> Self {
        Self(ValueForm::Json(raw))
    }

    /// The nearest float, if this is a finite number.
    #[inline]
    pub fn to_f64(self) -> Option<f64> {
        match self.0 {
            ValueForm::Decimal(number) => Some(number.to_f64()),
            ValueForm::Json(raw) => json::number(raw, "").ok(),
        }
    }

    /// The exact number, if it is written without decimals or an exponent.
    #[inline]
    pub fn to_integer(self) -> Option<i128> {
        match self.0 {
            ValueForm::Decimal(number) => (number.decimals == 0).then_some(number.digits.into()),
            ValueForm::Json(raw) => raw.parse().ok(),
        }
    }

    /// The JSON text. Only a number may lack it.
    #[inline]
    pub fn json(self) -> Option<&'a str> {
        match self.0 {
            ValueForm::Decimal(_) => None,
            ValueForm::Json(raw) => Some(raw),
        }
    }
}

/// How to read the rows of one shape.
struct ShapePlan {
    /// The column of each cell, and the locator's index if the cell is wanted.
    cells: Vec<(usize, Option<usize>)>,
    /// Whether a wanted value is not a cell, such as a string that starts with its row's time.
    needs_body: bool,
}

impl ShapePlan {
    fn new(shape: &RowShape, kind: &str, locate: &ValueLocator<'_>) -> Self {
        let mut plan = Self { cells: shape.columns.iter().map(|column| (*column, None)).collect(), needs_body: false };
        if *shape.kind != *kind {
            return plan;
        }
        let (object, cell_offsets) = shape.example();
        for (index, raw) in locate(&object) {
            match cell_offsets.binary_search(&raw.as_ptr().addr().wrapping_sub(object.as_ptr().addr())) {
                Ok(cell) => plan.cells[cell].1 = Some(index),
                Err(_) => plan.needs_body = true,
            }
        }
        plan
    }
}

impl Chunk {
    /// Calls `visit` with the row, the locator's index and the value, for those of `rows` that have the type `kind`.
    pub fn project(
        &self,
        kind: &str,
        rows: Range<usize>,
        locate: &ValueLocator<'_>,
        mut visit: impl FnMut(usize, usize, StoredValue<'_>),
    ) -> Result<(), ChunkError> {
        let layout = self.layout()?;
        let mut plans: Vec<_> = layout.shapes.iter().map(|shape| ShapePlan::new(shape, kind, locate)).collect();
        let mut columns = vec![None; layout.column_count()];
        for &(column, index) in plans.iter().flat_map(|plan| &plan.cells) {
            if index.is_some() && columns[column].is_none() {
                columns[column] = Some(self.decode_column(layout, column)?);
            }
        }
        // The unwanted cells of a decoded column stay in the plan, because they must be skipped.
        for plan in &mut plans {
            plan.cells.retain(|(column, _)| columns[*column].is_some());
        }
        for (row, shape) in layout.shape_numbers.iter().enumerate().take(rows.end) {
            let plan = &plans[*shape];
            for &(column, index) in &plan.cells {
                let cell = columns[column].as_mut().and_then(Iterator::next).ok_or(ChunkError::Malformed)?;
                let Some(index) = index.filter(|_| row >= rows.start && !plan.needs_body) else { continue };
                let form = match cell {
                    ColumnCell::Number { digits, decimals } => ValueForm::Decimal(PlainDecimal { digits, decimals }),
                    ColumnCell::Text(text) => ValueForm::Json(&layout.texts[text]),
                };
                visit(row, index, StoredValue(form));
            }
            if plan.needs_body && row >= rows.start {
                let object = ["{", &String::from_utf8_lossy(&self.row(row)?.body), "}"].concat();
                for (index, raw) in locate(&object) {
                    visit(row, index, StoredValue::from_json(raw));
                }
            }
        }
        Ok(())
    }

    /// The type and a JSON object for each distinct structure of the rows. Numbers are 0, and other cells are null.
    pub fn examples(&self) -> Result<impl Iterator<Item = (&str, String)>, ChunkError> {
        Ok(self.layout()?.shapes.iter().map(|shape| (&*shape.kind, shape.example().0)))
    }
}
