//! Aggregates, selectors and transformations: their arguments and types.

use super::formula::{check_argument_count, constant, constant_duration, is_math_function};
use super::schema::{DataType, Schema, Variable};
use crate::storage::{FieldType, Result, bail};
use crate::syntax::ast::Expr;
use crate::value::Value;

const SECOND: i64 = 1_000_000_000;
const UNSUPPORTED: [&str; 10] = [
    "chande_momentum_oscillator",
    "double_exponential_moving_average",
    "exponential_moving_average",
    "holt_winters",
    "holt_winters_with_fit",
    "kaufmans_adaptive_moving_average",
    "kaufmans_efficiency_ratio",
    "relative_strength_index",
    "triple_exponential_derivative",
    "triple_exponential_moving_average",
];

/// A function whose state has a fixed size, and which takes points in any order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fold {
    Count,
    Sum,
    Mean,
    Spread,
    Stddev,
    Select(Selector),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Selector {
    Min,
    Max,
    First,
    Last,
}

/// A function that keeps many values of a bucket.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Collect {
    Median,
    Percentile(f64),
    Mode,
    Distinct,
    CountDistinct,
    /// `top` or `bottom`, with at most one point for each combination of the values of `keys`.
    Extremes {
        selector: Selector,
        count: usize,
        keys: Vec<Variable>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reduction {
    /// The points go to the transformations as they are.
    None,
    Fold(Fold),
    Collect(Collect),
    Integral {
        unit: i64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Transform {
    /// A derivative if it has a unit, and otherwise a difference.
    Change {
        unit: Option<i64>,
        is_non_negative: bool,
    },
    Elapsed {
        unit: i64,
    },
    MovingAverage(usize),
    CumulativeSum,
}

/// Nested functions of one field.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Call {
    pub(crate) argument: Variable,
    pub(crate) reduction: Reduction,
    /// The innermost comes first.
    pub(crate) transforms: Vec<Transform>,
    pub(crate) data_type: DataType,
}

impl Call {
    /// Whether the results are points of the source, which have a time and other fields.
    pub(crate) fn is_selector(&self) -> bool {
        let selects = matches!(
            self.reduction,
            Reduction::Fold(Fold::Select(_)) | Reduction::Collect(Collect::Percentile(_) | Collect::Extremes { .. })
        );
        selects && self.transforms.is_empty()
    }

    /// How many buckets before the time range are read. InfluxDB reads only one for a moving average of any length.
    pub(crate) fn leading_buckets(&self) -> i64 {
        self.transforms.iter().filter(|transform| **transform != Transform::CumulativeSum).count() as i64
    }
}

pub(super) fn accepts_type(function: &str, field_type: FieldType) -> bool {
    match function {
        "count" | "distinct" | "elapsed" | "first" | "last" | "mode" => true,
        "min" | "max" => field_type != FieldType::String,
        _ => field_type.is_numeric(),
    }
}

pub(super) struct CallCompiler<'a> {
    pub(super) schema: &'a Schema,
    /// Of `GROUP BY time`, which a subquery may inherit.
    pub(super) interval: Option<i64>,
    pub(super) has_own_interval: bool,
}

impl CallCompiler<'_> {
    pub(super) fn compile(&self, name: &str, arguments: &[Expr]) -> Result<Call> {
        let Some(transform) = self.transform(name, arguments)? else { return self.aggregate(name, arguments) };
        let mut call = match &arguments[0] {
            Expr::Call(..) if self.interval.is_none() => bail!("{name} aggregate requires a GROUP BY interval"),
            Expr::Call(inner, arguments) => self.compile(inner, arguments)?,
            _ if self.has_own_interval => bail!("aggregate function required inside the call to {name}"),
            field => self.field(name, field)?,
        };
        check_type(name, &call)?;
        call.transforms.push(transform);
        match transform {
            Transform::Change { unit: Some(_), .. } | Transform::MovingAverage(_) => call.data_type = DataType::FLOAT,
            Transform::Elapsed { .. } => call.data_type = DataType::INTEGER,
            Transform::Change { unit: None, .. } | Transform::CumulativeSum => {}
        }
        Ok(call)
    }

    fn field(&self, function: &str, argument: &Expr) -> Result<Call> {
        let Expr::Name(name, cast) = argument else { bail!("expected field argument in {function}()") };
        let argument = self.schema.variable(name, *cast);
        Ok(Call { data_type: argument.data_type, argument, reduction: Reduction::None, transforms: Vec::new() })
    }

    fn transform(&self, name: &str, arguments: &[Expr]) -> Result<Option<Transform>> {
        let is_non_negative = name.starts_with("non_negative_");
        Ok(Some(match name {
            "derivative" | "non_negative_derivative" => {
                let unit = unit(name, arguments)?.or(self.interval).unwrap_or(SECOND);
                Transform::Change { unit: Some(unit), is_non_negative }
            }
            "difference" | "non_negative_difference" => {
                check_argument_count(name, arguments, 1, 1)?;
                Transform::Change { unit: None, is_non_negative }
            }
            "elapsed" => Transform::Elapsed { unit: unit(name, arguments)?.unwrap_or(1) },
            "cumulative_sum" => {
                check_argument_count(name, arguments, 1, 1)?;
                Transform::CumulativeSum
            }
            "moving_average" => {
                check_argument_count(name, arguments, 2, 2)?;
                Transform::MovingAverage(count(name, &arguments[1], 2)?)
            }
            _ => return Ok(None),
        }))
    }

    fn aggregate(&self, name: &str, arguments: &[Expr]) -> Result<Call> {
        let (reduction, field) = match (name, arguments) {
            ("count", [Expr::Call(inner, arguments)]) if inner == "distinct" => {
                check_argument_count(inner, arguments, 1, 1)?;
                (Reduction::Collect(Collect::CountDistinct), &arguments[0])
            }
            _ => (self.reduction(name, arguments)?, &arguments[0]),
        };
        let mut call = self.field(name, field)?;
        check_type(name, &call)?;
        call.reduction = reduction;
        match name {
            "count" => call.data_type = DataType::INTEGER,
            "mean" | "median" | "stddev" | "integral" => call.data_type = DataType::FLOAT,
            _ => {}
        }
        Ok(call)
    }

    fn reduction(&self, name: &str, arguments: &[Expr]) -> Result<Reduction> {
        let reduction = match name {
            "count" => Reduction::Fold(Fold::Count),
            "sum" => Reduction::Fold(Fold::Sum),
            "mean" => Reduction::Fold(Fold::Mean),
            "spread" => Reduction::Fold(Fold::Spread),
            "stddev" => Reduction::Fold(Fold::Stddev),
            "min" => Reduction::Fold(Fold::Select(Selector::Min)),
            "max" => Reduction::Fold(Fold::Select(Selector::Max)),
            "first" => Reduction::Fold(Fold::Select(Selector::First)),
            "last" => Reduction::Fold(Fold::Select(Selector::Last)),
            "median" => Reduction::Collect(Collect::Median),
            "mode" => Reduction::Collect(Collect::Mode),
            "distinct" => Reduction::Collect(Collect::Distinct),
            "integral" => return Ok(Reduction::Integral { unit: unit(name, arguments)?.unwrap_or(SECOND) }),
            "percentile" => return percentile(arguments).map(Reduction::Collect),
            "top" | "bottom" => return self.extremes(name, arguments).map(Reduction::Collect),
            "sample" => bail!("sample() is not supported; thin out points with first() and GROUP BY time()"),
            _ if UNSUPPORTED.contains(&name) => bail!(
                "{name}() is not supported; smooth values with moving_average(), or export them with \
                 `tidegate history` for other analyses"
            ),
            _ if is_math_function(name) => bail!("{name}() is not supported inside a transformation; use a subquery"),
            _ => bail!("undefined function {name}()"),
        };
        check_argument_count(name, arguments, 1, 1)?;
        Ok(reduction)
    }

    fn extremes(&self, name: &str, arguments: &[Expr]) -> Result<Collect> {
        check_argument_count(name, arguments, 2, usize::MAX)?;
        let last = arguments.len() - 1;
        let mut keys = Vec::new();
        for key in &arguments[1..last] {
            keys.push(self.field(name, key)?.argument);
        }
        let selector = if name == "top" { Selector::Max } else { Selector::Min };
        Ok(Collect::Extremes { selector, count: count(name, &arguments[last], 1)?, keys })
    }
}

fn check_type(function: &str, input: &Call) -> Result<()> {
    match input.data_type {
        DataType::Field(field_type) if !accepts_type(function, field_type) => {
            bail!("{function}() does not support the {} field {:?}", field_type.name(), input.argument.name)
        }
        _ => Ok(()),
    }
}

fn percentile(arguments: &[Expr]) -> Result<Collect> {
    check_argument_count("percentile", arguments, 2, 2)?;
    match constant(&arguments[1]).as_float() {
        Some(percent) if percent.is_finite() => Ok(Collect::Percentile(percent)),
        _ => bail!("expected float argument in percentile()"),
    }
}

fn unit(function: &str, arguments: &[Expr]) -> Result<Option<i64>> {
    check_argument_count(function, arguments, 1, 2)?;
    match arguments.get(1).map(constant_duration) {
        None => Ok(None),
        Some(Some(unit @ 1..)) => Ok(Some(unit)),
        Some(_) => bail!("second argument to {function} must be a positive duration"),
    }
}

fn count(function: &str, argument: &Expr, min: i64) -> Result<usize> {
    match constant(argument) {
        Value::Integer(count) if count >= min => Ok(count.try_into().unwrap_or(usize::MAX)),
        _ => bail!("last argument to {function} must be an integer of at least {min}"),
    }
}
