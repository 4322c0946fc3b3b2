//! The `WHERE` clause, apart from its time range.
//!
//! A condition is first tested with the tags of a series. Its points are tested only if that leaves the result open.

use std::cmp::Ordering;
use std::sync::Arc;

use super::formula::Formula;
use super::schema::{DataType, Schema, Variable, intern};
use crate::budget::Budget;
use crate::storage::{Result, SeriesKey, bail};
use crate::syntax::ast::{Cast, Expr, Operator};
use crate::syntax::pattern::Pattern;
use crate::value::Value;

/// The name of the measurement, as a tag.
pub(crate) const NAME_TAG: &str = "_name";
/// In `SHOW TAG VALUES`, the name of the value that is listed.
pub(crate) const LISTED_VALUE: &str = "value";

#[derive(Clone, Debug)]
pub(crate) enum Predicate {
    Constant(bool),
    Compare(Arc<(Formula, Operator, Formula)>),
    Match {
        text: Arc<Formula>,
        pattern: Arc<Pattern>,
        is_negated: bool,
    },
    /// `OR` if `decisive` is true, and otherwise `AND`: one operand with that result decides.
    Junction {
        decisive: bool,
        operands: Vec<Predicate>,
    },
}

#[derive(Debug)]
pub(crate) struct Condition {
    pub(crate) predicate: Predicate,
    /// The inputs of the predicate.
    pub(crate) variables: Vec<Variable>,
}

impl Condition {
    /// A name that the schema lacks is a tag.
    pub(crate) fn compile(expr: Option<&Expr>, schema: &Schema) -> Result<Self> {
        let mut condition = Self { predicate: Predicate::Constant(true), variables: Vec::new() };
        if let Some(expr) = expr
            && let Some(predicate) = condition.predicate(expr, schema)?
        {
            condition.predicate = predicate;
        }
        Ok(condition)
    }

    /// Returns `None` if the expression is only about time.
    fn predicate(&mut self, expr: &Expr, schema: &Schema) -> Result<Option<Predicate>> {
        if let Some(operator @ (Operator::And | Operator::Or)) = expr.operator() {
            let mut operands = Vec::new();
            for operand in expr.children() {
                operands.extend(self.predicate(operand, schema)?);
            }
            return Ok(Predicate::junction(operator == Operator::Or, operands));
        }
        Ok(Some(match (expr.as_comparison(), expr) {
            (Some((left, _, right)), _) if left.is_time() || right.is_time() => return Ok(None),
            (Some((left, operator @ (Operator::Matches | Operator::NotMatches), Expr::Regex(pattern))), _) => {
                let text = Arc::new(self.formula(left, schema)?);
                Predicate::Match { text, pattern: pattern.clone(), is_negated: operator == Operator::NotMatches }
            }
            (Some((left, operator, right)), _) => {
                Predicate::Compare(Arc::new((self.formula(left, schema)?, operator, self.formula(right, schema)?)))
            }
            (None, Expr::Literal(Value::Boolean(value))) => Predicate::Constant(*value),
            (None, Expr::Name(name, _)) => bail!("invalid condition expression: {name}"),
            (None, _) => bail!("invalid condition expression: expected one comparison on each side of AND and OR"),
        }))
    }

    fn formula(&mut self, expr: &Expr, schema: &Schema) -> Result<Formula> {
        let mut resolve = |expr: &Expr| match expr {
            _ if expr.is_time() => bail!("time must stand alone on its side of a comparison"),
            Expr::Name(name, cast) => {
                let mut variable = schema.variable(name, *cast);
                if variable.data_type == DataType::Unknown && *cast != Some(Cast::Field) {
                    variable.data_type = DataType::Tag;
                }
                // Types that do not fit make a comparison false, not invalid.
                Ok((Formula::Input(intern(&mut self.variables, variable)?), DataType::Unknown))
            }
            Expr::Call(name, _) => bail!("invalid function call in condition: {name}()"),
            _ => bail!("invalid condition expression: a regular expression needs =~ or !~, and * is not allowed"),
        };
        Ok(Formula::compile(expr, &mut resolve)?.0)
    }

    /// The inputs for a series. A missing tag is empty, and all fields are null.
    fn tag_values(&self, measurement: &str, series: &SeriesKey) -> Vec<Value> {
        let value = |variable: &Variable| match variable.data_type {
            DataType::Tag if variable.name == NAME_TAG => Value::text(measurement),
            DataType::Tag => Value::text(series.tag(&variable.name).unwrap_or_default()),
            _ => Value::Null,
        };
        self.variables.iter().map(value).collect()
    }

    /// What remains to be tested for each point of a series.
    pub(crate) fn for_series(&self, measurement: &str, series: &SeriesKey, budget: &Budget<'_>) -> Result<Predicate> {
        self.predicate.simplify(&self.tag_values(measurement, series), budget)
    }

    /// Whether a series meets a condition on tags. If `listed` is given, it is the input called [`LISTED_VALUE`].
    pub(crate) fn selects(
        &self,
        measurement: &str,
        series: &SeriesKey,
        listed: Option<&str>,
        budget: &Budget<'_>,
    ) -> Result<bool> {
        let mut inputs = self.tag_values(measurement, series);
        if let Some(listed) = listed
            && let Some(index) = self.variables.iter().position(|variable| variable.name == LISTED_VALUE)
        {
            inputs[index] = Value::text(listed);
        }
        Ok(matches!(self.predicate.simplify(&inputs, budget)?, Predicate::Constant(true)))
    }
}

impl Predicate {
    fn junction(decisive: bool, mut operands: Vec<Self>) -> Option<Self> {
        if operands.len() > 1 { Some(Self::Junction { decisive, operands }) } else { operands.pop() }
    }

    /// Decides the parts that read no null input.
    fn simplify(&self, inputs: &[Value], budget: &Budget<'_>) -> Result<Self> {
        budget.spend(1)?;
        let is_open = |formula: &Formula| formula.reads(&|index| inputs[index].is_null());
        match self {
            Self::Junction { decisive, operands } => {
                let mut open = Vec::new();
                for operand in operands {
                    match operand.simplify(inputs, budget)? {
                        Self::Constant(result) if result == *decisive => return Ok(Self::Constant(result)),
                        Self::Constant(_) => {}
                        operand => open.push(operand),
                    }
                }
                Ok(Self::junction(*decisive, open).unwrap_or(Self::Constant(!decisive)))
            }
            Self::Compare(parts) if is_open(&parts.0) || is_open(&parts.2) => Ok(self.clone()),
            Self::Match { text, .. } if is_open(text) => Ok(self.clone()),
            _ => self.test(inputs, budget).map(Self::Constant),
        }
    }

    pub(crate) fn test(&self, inputs: &[Value], budget: &Budget<'_>) -> Result<bool> {
        match self {
            Self::Constant(result) => Ok(*result),
            Self::Compare(parts) => Ok(compare(&parts.0.evaluate(inputs), parts.1, &parts.2.evaluate(inputs))),
            Self::Match { text, pattern, is_negated } => match text.evaluate(inputs) {
                Value::String(text) => Ok(pattern.is_match(&text, budget)? != *is_negated),
                _ => Ok(false),
            },
            Self::Junction { decisive, operands } => {
                for operand in operands {
                    if operand.test(inputs, budget)? == *decisive {
                        return Ok(*decisive);
                    }
                }
                Ok(!decisive)
            }
        }
    }

    /// The memory of a copy, which shares the formulas.
    pub(crate) fn bytes(&self) -> usize {
        let operands = if let Self::Junction { operands, .. } = self { operands.as_slice() } else { &[] };
        size_of::<Self>() + operands.iter().map(Self::bytes).sum::<usize>()
    }
}

/// Only numbers have an order. Any comparison with null or with another kind of value is false.
fn compare(left: &Value, operator: Operator, right: &Value) -> bool {
    let ordering = match (left, right) {
        (Value::String(_), Value::String(_)) | (Value::Boolean(_), Value::Boolean(_)) => {
            return operator == if left == right { Operator::Equal } else { Operator::NotEqual };
        }
        (Value::Float(_), _) | (_, Value::Float(_)) => {
            left.as_float().zip(right.as_float()).and_then(|(left, right)| left.partial_cmp(&right))
        }
        _ => left.as_integer().zip(right.as_integer()).map(|(left, right)| left.cmp(&right)),
    };
    match ordering {
        Some(Ordering::Less) => matches!(operator, Operator::Less | Operator::LessOrEqual | Operator::NotEqual),
        Some(Ordering::Equal) => matches!(operator, Operator::Equal | Operator::LessOrEqual | Operator::GreaterOrEqual),
        Some(Ordering::Greater) => {
            matches!(operator, Operator::Greater | Operator::GreaterOrEqual | Operator::NotEqual)
        }
        None => false,
    }
}
