//! Joins the streams of a group by time, and computes the columns of the result.

use std::collections::BTreeSet;

use super::functions::open_calls;
use super::groups::{GroupScan, groups};
use super::merge::raw_rows;
use super::rows::{Lookahead, Row, RowStream, Rows};
use crate::budget::{Budget, Reservation};
use crate::options::QueryOptions;
use crate::plan::schema::DataType;
use crate::plan::select::Plan;
use crate::plan::time_range::TimeRange;
use crate::response::{ResponseWriter, SeriesHeader};
use crate::storage::Result;
use crate::syntax::ast::{Fill, Page, Select};
use crate::value::Value;

/// An estimate for the fixed state of one stage of a stream.
const STAGE_BYTES: usize = 256;

pub(super) fn run(
    select: &Select,
    options: &QueryOptions,
    budget: &Budget<'_>,
    out: &mut ResponseWriter<'_>,
) -> Result<()> {
    let plan = Plan::new(select, None, options, budget)?;
    let headers = plan.projection.headers();
    let columns: Vec<_> = headers.iter().map(String::as_str).collect();
    let mut row = Row::default();
    out.zone.clone_from(&plan.timing.zone);
    for group in &groups(&plan, &BTreeSet::new(), budget)? {
        let range = TimeRange::ALL;
        let mut rows =
            open(GroupScan { group, range, outer_range: range, budget, concurrency: 1, open_subquery: open })?;
        let mut header = SeriesHeader::new(group.name, &group.tags, &columns);
        while rows.next(&mut row)? {
            out.row(&mut header, Some(row.time), &row.values)?;
        }
    }
    Ok(())
}

fn open(mut scan: GroupScan<'_>) -> Result<Rows<'_>> {
    let projection = &scan.group.plan.projection;
    let width = projection.calls.len() + projection.variables.len();
    let stages: usize = projection.calls.iter().map(|call| 3 + call.transforms.len()).sum();
    let mut memory = scan.budget.reservation();
    memory.grow((1 + stages) * STAGE_BYTES + 3 * width * size_of::<Value>())?;
    scan.outer_range = scan.outer_range.intersect(scan.range);
    scan.range = scan.range.intersect(scan.timing().range);
    let streams = if projection.calls.is_empty() { vec![raw_rows(scan)?] } else { open_calls(scan)? };
    let streams = streams.into_iter().map(|rows| Lookahead::new(limit(rows, scan.group.plan.rows))).collect();
    let defaults = defaults(scan.group.plan);
    Ok(Box::new(ResultRows { scan, streams, inputs: defaults.clone(), defaults, _memory: memory }))
}

/// The statement's fill also applies to the inputs that a row lacks.
fn defaults(plan: &Plan) -> Vec<Value> {
    let call_types = plan.projection.calls.iter().map(|call| call.data_type);
    let variable_types = plan.projection.variables.iter().map(|variable| variable.data_type);
    let default = |data_type| match (&plan.fill, data_type) {
        (Fill::Number(number), DataType::Field(field_type)) if field_type.is_numeric() => number.cast(field_type),
        (Fill::Number(number), _) => number.clone(),
        _ => Value::Null,
    };
    call_types.chain(variable_types).map(default).collect()
}

/// As in InfluxDB, `LIMIT` and `OFFSET` count the values of each function separately.
fn limit(input: Rows<'_>, page: Page) -> Rows<'_> {
    if page == Page::ALL { input } else { Box::new(LimitedRows { input, page, count: 0 }) }
}

struct LimitedRows<'a> {
    input: Rows<'a>,
    page: Page,
    count: usize,
}

impl RowStream for LimitedRows<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        while self.count < self.page.end() && self.input.next(row)? {
            self.count += 1;
            if self.count > self.page.offset {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

struct ResultRows<'a> {
    scan: GroupScan<'a>,
    /// Either one stream provides all inputs, or each provides one.
    streams: Vec<Lookahead<'a>>,
    inputs: Vec<Value>,
    defaults: Vec<Value>,
    _memory: Reservation<'a>,
}

impl RowStream for ResultRows<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        let Some(time) = self.next_time()? else { return Ok(false) };
        self.scan.budget.spend(1)?;
        self.read_inputs(time)?;
        let columns = &self.scan.group.plan.projection.columns;
        row.time = time;
        row.values.clear();
        row.values.extend(columns.iter().map(|column| column.formula.evaluate(&self.inputs)));
        Ok(true)
    }
}

impl ResultRows<'_> {
    fn next_time(&mut self) -> Result<Option<i64>> {
        let direction = self.scan.timing().direction;
        let mut next = None;
        for stream in &mut self.streams {
            if let Some(row) = stream.peek()?
                && next.is_none_or(|next| direction.position(row.time) < direction.position(next))
            {
                next = Some(row.time);
            }
        }
        Ok(next)
    }

    fn read_inputs(&mut self, time: i64) -> Result<()> {
        if self.scan.group.plan.fill != Fill::Previous {
            self.inputs.clone_from_slice(&self.defaults);
        }
        for (index, stream) in self.streams.iter_mut().enumerate() {
            let Some(row) = stream.peek()?.filter(|row| row.time == time) else { continue };
            for (input, value) in self.inputs[index..].iter_mut().zip(&mut row.values) {
                if !value.is_null() {
                    std::mem::swap(input, value);
                }
            }
            stream.consume();
        }
        Ok(())
    }
}
