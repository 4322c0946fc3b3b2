//! Reads the blocks of one stored or computed series, casts their columns, and applies the condition.

use super::groups::{Group, GroupScan, Member, Origin};
use super::rows::{Row, Rows};
use crate::budget::{Budget, Reservation};
use crate::plan::condition::{NAME_TAG, Predicate};
use crate::plan::schema::{DataType, Variable, intern};
use crate::plan::select::Measurement;
use crate::storage::{
    Block, BlockCursor, Column, Direction, FieldKey, FieldType, PointBlock, Result, ScanRequest, SeriesKey,
};
use crate::value::{Value, with_values};

/// An estimate for the state of an idle cursor.
const CURSOR_BYTES: usize = 512;
/// A condition may skip many points before the first one that is wanted.
const MIN_FILTERED_ROWS: usize = 256;

/// Where the values of a variable are.
#[derive(Clone, Debug)]
pub(super) enum Binding {
    Column(usize),
    Constant(Value),
}

impl Binding {
    #[inline]
    pub(super) fn value(&self, block: &PointBlock, index: usize) -> Value {
        match self {
            Self::Column(column) => block.columns[*column].value(index),
            Self::Constant(value) => value.clone(),
        }
    }

    pub(super) fn column(&self) -> Option<usize> {
        if let Self::Column(column) = self { Some(*column) } else { None }
    }
}

#[derive(Clone, Copy)]
pub(super) struct ReadRequest<'r> {
    pub(super) variables: &'r [&'r Variable],
    /// How many of the variables, from the first, make a point worth reading.
    pub(super) primary: usize,
    pub(super) direction: Direction,
    /// The number of points that the caller expects to need.
    pub(super) rows: usize,
}

pub(super) struct SeriesReader<'a> {
    cursor: Option<Box<dyn BlockCursor + 'a>>,
    /// One for each requested variable, and then for each input of the predicate.
    bindings: Vec<Binding>,
    requested: usize,
    /// Columns to append to each block.
    casts: Vec<(usize, FieldType)>,
    predicate: Option<&'a Predicate>,
    can_summarize: bool,
    budget: &'a Budget<'a>,
    /// Includes the block that was returned last.
    memory: Reservation<'a>,
}

impl<'a> SeriesReader<'a> {
    pub(super) fn open(scan: GroupScan<'a>, member: &'a Member<'a>, request: ReadRequest<'_>) -> Result<Self> {
        scan.budget.storage.check()?;
        let mut reader = Self {
            cursor: None,
            bindings: Vec::new(),
            requested: request.variables.len(),
            casts: Vec::new(),
            predicate: Some(member.predicate).filter(|predicate| !matches!(predicate, Predicate::Constant(true))),
            can_summarize: false,
            budget: scan.budget,
            memory: scan.budget.reservation(),
        };
        let mut variables = request.variables.to_vec();
        let mut rows = request.rows;
        if reader.predicate.is_some() {
            variables.extend(&member.table.condition.variables);
            rows = rows.max(MIN_FILTERED_ROWS);
        }
        let rows = rows.min(scan.block_rows(size_of::<Value>() * (variables.len() + 1)));
        let request = ReadRequest { variables: &variables, rows, ..request };
        match &member.origin {
            Origin::Stored(measurement, series) => reader.open_stored(scan, member, measurement, series, request)?,
            Origin::Subquery(group) => reader.open_subquery(GroupScan { group, ..scan }, request)?,
        }
        reader.account(&PointBlock::default())?;
        Ok(reader)
    }

    fn open_stored(
        &mut self,
        scan: GroupScan<'a>,
        member: &Member<'_>,
        measurement: &Measurement,
        series: &SeriesKey,
        request: ReadRequest<'_>,
    ) -> Result<()> {
        let mut fields = Vec::new();
        for (index, Variable { name, data_type }) in request.variables.iter().enumerate() {
            let is_condition = index >= self.requested;
            self.bindings.push(match (*data_type, member.table.schema.fields.get(name)) {
                (DataType::Field(wanted), Some(&DataType::Field(field_type)))
                    if wanted == field_type || wanted.is_numeric() && field_type.is_numeric() =>
                {
                    Binding::Column(intern(&mut fields, FieldKey { name: name.clone(), field_type })?)
                }
                (DataType::Tag, _) if is_condition && name == NAME_TAG => {
                    Binding::Constant(Value::text(&measurement.name))
                }
                (DataType::Tag, _) => {
                    Binding::Constant(series.tag(name).or(is_condition.then_some("")).map_or(Value::Null, Value::text))
                }
                _ => Binding::Constant(Value::Null),
            });
        }
        for (binding, variable) in self.bindings.iter_mut().zip(request.variables) {
            let wanted = variable.data_type.column_type();
            if let Binding::Column(column) = binding
                && fields[*column].field_type != wanted
            {
                *column = fields.len() + intern(&mut self.casts, (*column, wanted))?;
            }
        }
        let is_numeric = fields.iter().all(|field| field.field_type.is_numeric());
        self.can_summarize = is_numeric && self.casts.is_empty() && self.predicate.is_none();
        let range = scan.range.intersect(scan.outer_range);
        if self.has_columns(request.primary) && !range.is_empty() {
            self.cursor = Some(scan.budget.storage.scan(&ScanRequest {
                database: &measurement.database,
                measurement: &measurement.name,
                series,
                fields: &fields,
                range: range.start..=range.end,
                direction: request.direction,
                size_hint: request.rows,
            })?);
        }
        Ok(())
    }

    /// The tags of a subquery become columns too, because functions can read them.
    fn open_subquery(&mut self, scan: GroupScan<'a>, request: ReadRequest<'_>) -> Result<()> {
        let mut columns = Vec::new();
        for (index, variable) in request.variables.iter().enumerate() {
            if let Some(source) = subquery_binding(scan.group, variable) {
                self.bindings.push(Binding::Column(columns.len()));
                columns.push((source, variable.data_type.column_type()));
            } else if index >= self.requested && variable.data_type == DataType::Tag {
                let value = if variable.name == NAME_TAG { scan.group.name } else { "" };
                self.bindings.push(Binding::Constant(Value::text(value)));
            } else {
                self.bindings.push(Binding::Constant(Value::Null));
            }
        }
        if self.has_columns(request.primary) {
            let input = (scan.open_subquery)(scan)?;
            self.cursor = Some(Box::new(SubqueryCursor { input, columns, block_rows: request.rows }));
        }
        Ok(())
    }

    fn has_columns(&self, variables: usize) -> bool {
        self.bindings[..variables].iter().any(|binding| binding.column().is_some())
    }

    /// One for each requested variable.
    pub(super) fn bindings(&self) -> &[Binding] {
        &self.bindings[..self.requested]
    }

    /// Unlike those of a stored series, the times of a subquery may repeat.
    pub(super) fn next_block(&mut self, is_one_bucket: Option<&dyn Fn(i64, i64) -> bool>) -> Result<Option<Block>> {
        let Some(cursor) = &mut self.cursor else { return Ok(None) };
        self.budget.storage.check()?;
        let mut block = cursor.next_block(is_one_bucket.filter(|_| self.can_summarize))?;
        match &mut block {
            Some(Block::Points(points)) => {
                self.cast(points);
                self.account(points)?;
                self.filter(points)?;
            }
            Some(Block::Summary(_)) => {}
            None => self.close(&PointBlock::default())?,
        }
        Ok(block)
    }

    /// Releases the cursor, and the memory of everything but `kept`.
    pub(super) fn close(&mut self, kept: &PointBlock) -> Result<()> {
        self.cursor = None;
        self.account(kept)
    }

    fn account(&mut self, block: &PointBlock) -> Result<()> {
        let columns: usize = block.columns.iter().map(Column::heap_bytes).sum();
        self.memory.resize(CURSOR_BYTES + size_of_val(&*self.bindings) + size_of_val(&*block.times) + columns)
    }

    fn cast(&self, block: &mut PointBlock) {
        for &(source, target) in &self.casts {
            let mut column = Column::empty(target);
            for index in 0..block.times.len() {
                column.push_value(block.columns[source].value(index).cast(target));
            }
            block.columns.push(column);
        }
    }

    fn filter(&self, block: &mut PointBlock) -> Result<()> {
        let Some(predicate) = self.predicate else { return Ok(()) };
        let bindings = &self.bindings[self.requested..];
        let mut inputs = vec![Value::Null; bindings.len()];
        let mut keep = Vec::with_capacity(block.times.len());
        for index in 0..block.times.len() {
            self.budget.spend(1)?;
            for (input, binding) in inputs.iter_mut().zip(bindings) {
                if index == 0 || binding.column().is_some() {
                    *input = binding.value(block, index);
                }
            }
            keep.push(predicate.test(&inputs, self.budget)?);
        }
        retain_points(block, &keep);
        Ok(())
    }
}

/// Keeps the points whose flag is true. Those beyond the flags are removed.
pub(super) fn retain_points(block: &mut PointBlock, keep: &[bool]) {
    fn retain<T>(values: &mut Vec<T>, keep: &[bool]) {
        let mut flags = keep.iter();
        values.truncate(keep.len());
        values.retain(|_| flags.next() == Some(&true));
        values.shrink_to_fit();
    }
    if keep.len() < block.times.len() || keep.contains(&false) {
        retain(&mut block.times, keep);
        for column in &mut block.columns {
            with_values!(column, values => retain(values, keep));
        }
    }
}

fn subquery_binding(group: &Group<'_>, variable: &Variable) -> Option<Binding> {
    if variable.data_type == DataType::Unknown {
        return None;
    }
    match group.plan.projection.columns.iter().position(|column| column.name == variable.name) {
        Some(index) => Some(Binding::Column(index)),
        None => group.tag(&variable.name).map(|value| Binding::Constant(Value::text(value))),
    }
}

struct SubqueryCursor<'a> {
    input: Rows<'a>,
    /// The bindings refer to the values of the input's rows.
    columns: Vec<(Binding, FieldType)>,
    block_rows: usize,
}

impl BlockCursor for SubqueryCursor<'_> {
    fn next_block(&mut self, _: Option<&dyn Fn(i64, i64) -> bool>) -> Result<Option<Block>> {
        const MAX_TEXT_BYTES: usize = 256 << 10;
        let mut times = Vec::new();
        let mut columns: Vec<_> = self.columns.iter().map(|column| Column::empty(column.1)).collect();
        let mut row = Row::default();
        let mut text_bytes = 0;
        while times.len() < self.block_rows && text_bytes < MAX_TEXT_BYTES && self.input.next(&mut row)? {
            times.push(row.time);
            for (column, (binding, field_type)) in columns.iter_mut().zip(&self.columns) {
                let value = match binding {
                    Binding::Column(index) => &row.values[*index],
                    Binding::Constant(value) => value,
                };
                text_bytes += value.heap_bytes();
                column.push_value(value.cast(*field_type));
            }
        }
        Ok((!times.is_empty()).then_some(Block::Points(PointBlock { times, columns })))
    }
}
