//! Arithmetic and math functions on the values of one row.

use super::schema::DataType;
use crate::storage::{FieldType, Result, bail};
use crate::syntax::ast::{Expr, Operator};
use crate::value::Value;

#[derive(Clone, Copy, Debug)]
pub(crate) enum MathFunction {
    Absolute,
    /// Leaves integers as they are.
    Rounding(fn(f64) -> f64),
    Unary(fn(f64) -> f64),
    Binary(fn(f64, f64) -> f64),
}

impl MathFunction {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "abs" => Self::Absolute,
            "ceil" => Self::Rounding(f64::ceil),
            "floor" => Self::Rounding(f64::floor),
            "round" => Self::Rounding(f64::round),
            "sin" => Self::Unary(f64::sin),
            "cos" => Self::Unary(f64::cos),
            "tan" => Self::Unary(f64::tan),
            "asin" => Self::Unary(f64::asin),
            "acos" => Self::Unary(f64::acos),
            "atan" => Self::Unary(f64::atan),
            "exp" => Self::Unary(f64::exp),
            "ln" => Self::Unary(f64::ln),
            "log2" => Self::Unary(f64::log2),
            "log10" => Self::Unary(f64::log10),
            "sqrt" => Self::Unary(f64::sqrt),
            "atan2" => Self::Binary(f64::atan2),
            "log" => Self::Binary(f64::log),
            "pow" => Self::Binary(f64::powf),
            _ => return None,
        })
    }

    fn apply(self, first: Value, second: &Value) -> Option<Value> {
        Some(match (self, &first) {
            (Self::Absolute, Value::Integer(number)) => Value::Integer(number.checked_abs()?),
            (Self::Absolute | Self::Rounding(_), Value::Integer(_) | Value::Unsigned(_)) => first,
            (Self::Absolute, _) => Value::Float(first.as_float()?.abs()),
            (Self::Rounding(function) | Self::Unary(function), _) => Value::Float(function(first.as_float()?)),
            (Self::Binary(function), _) => Value::Float(function(first.as_float()?, second.as_float()?)),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Formula {
    Constant(Value),
    /// An index into the values that the formula is evaluated with.
    Input(usize),
    Math(MathFunction, Vec<Formula>),
    Chain(Box<Formula>, Vec<(Operator, Formula)>),
}

/// Compiles the names, wildcards and calls of other than math functions in an expression.
pub(super) type Resolver<'a> = dyn FnMut(&Expr) -> Result<(Formula, DataType)> + 'a;

impl Formula {
    pub(super) fn compile(expr: &Expr, resolve: &mut Resolver<'_>) -> Result<(Self, DataType)> {
        match expr {
            Expr::Literal(value) => {
                Ok((Self::Constant(value.clone()), value.field_type().map_or(DataType::Unknown, DataType::Field)))
            }
            // In InfluxDB, a duration is not a number.
            Expr::Duration(_) => Ok((Self::Constant(Value::Null), DataType::Unknown)),
            Expr::Call(name, arguments) if let Some(function) = MathFunction::named(name) => {
                let count = if matches!(function, MathFunction::Binary(_)) { 2 } else { 1 };
                check_argument_count(name, arguments, count, count)?;
                let mut formulas = Vec::with_capacity(count);
                let mut data_type = DataType::FLOAT;
                for argument in arguments {
                    let (formula, argument_type) = Self::compile(argument, resolve)?;
                    formulas.push(formula);
                    if matches!(function, MathFunction::Absolute | MathFunction::Rounding(_)) {
                        data_type = argument_type;
                    }
                }
                Ok((Self::Math(function, formulas), data_type))
            }
            Expr::Chain(first, rest) => {
                let (first, mut data_type) = Self::compile(first, resolve)?;
                let mut links = Vec::with_capacity(rest.len());
                for (operator, operand) in rest {
                    let (operand, operand_type) = Self::compile(operand, resolve)?;
                    data_type = result_type(data_type, *operator, operand_type)?;
                    links.push((*operator, operand));
                }
                Ok((Self::Chain(Box::new(first), links), data_type))
            }
            _ => resolve(expr),
        }
    }

    pub(crate) fn evaluate(&self, inputs: &[Value]) -> Value {
        match self {
            Self::Constant(value) => value.clone(),
            Self::Input(index) => inputs[*index].clone(),
            Self::Math(function, arguments) => {
                let second = arguments.get(1).map_or(Value::Null, |argument| argument.evaluate(inputs));
                function.apply(arguments[0].evaluate(inputs), &second).unwrap_or_default()
            }
            Self::Chain(first, rest) => rest.iter().fold(first.evaluate(inputs), |left, (operator, right)| {
                calculate(&left, *operator, &right.evaluate(inputs))
            }),
        }
    }

    /// Whether the formula has an input that passes `test`.
    pub(super) fn reads(&self, test: &dyn Fn(usize) -> bool) -> bool {
        match self {
            Self::Constant(_) => false,
            Self::Input(index) => test(*index),
            Self::Math(_, arguments) => arguments.iter().any(|argument| argument.reads(test)),
            Self::Chain(first, rest) => first.reads(test) || rest.iter().any(|link| link.1.reads(test)),
        }
    }
}

/// The value of a literal, or of arithmetic on literals.
pub(super) fn constant(expr: &Expr) -> Value {
    Formula::compile(expr, &mut |_| bail!("not a constant")).map_or(Value::Null, |(formula, _)| formula.evaluate(&[]))
}

/// The nanoseconds of a duration, or of arithmetic such as `10s * 2 + 1m`.
pub(super) fn constant_duration(expr: &Expr) -> Option<i64> {
    let factor = |expr| i64::try_from(constant(expr).as_integer()?).ok();
    match expr {
        Expr::Duration(duration) => Some(*duration),
        Expr::Chain(first, rest) => rest.iter().try_fold(constant_duration(first)?, |left, link| match link {
            (Operator::Add, right) => left.checked_add(constant_duration(right)?),
            (Operator::Subtract, right) => left.checked_sub(constant_duration(right)?),
            (Operator::Multiply, right) => left.checked_mul(factor(right)?),
            (Operator::Divide, right) => left.checked_div(factor(right)?),
            _ => None,
        }),
        _ => None,
    }
}

pub(super) fn is_math_function(name: &str) -> bool {
    MathFunction::named(name).is_some()
}

pub(super) fn check_argument_count(name: &str, arguments: &[Expr], min: usize, max: usize) -> Result<()> {
    let expected = match max {
        _ if (min..=max).contains(&arguments.len()) => return Ok(()),
        _ if min == max => min.to_string(),
        usize::MAX => format!("at least {min}"),
        _ => format!("at least {min} but no more than {max}"),
    };
    bail!("invalid number of arguments for {name}, expected {expected}, got {}", arguments.len())
}

/// An upper bound of the memory for a copy of an expression, or for what it is compiled to.
pub(super) fn expression_bytes(expr: &Expr) -> usize {
    let name_bytes = if let Expr::Name(name, _) | Expr::Call(name, _) = expr { name.len() } else { 0 };
    size_of::<(Operator, Expr)>() + name_bytes + expr.children().into_iter().map(expression_bytes).sum::<usize>()
}

fn result_type(left: DataType, operator: Operator, right: DataType) -> Result<DataType> {
    use FieldType::{Boolean, Float, Integer, Unsigned};
    if !operator.is_arithmetic() {
        bail!("the result of {} cannot be used as a value", operator.symbol());
    }
    if left == DataType::Unknown || right == DataType::Unknown {
        return Ok(if left == DataType::Unknown { right } else { left });
    }
    let is_bitwise = matches!(operator, Operator::BitAnd | Operator::BitOr | Operator::BitXor);
    Ok(DataType::Field(match (left.column_type(), right.column_type()) {
        (Boolean, Boolean) if is_bitwise => Boolean,
        (Integer, Integer) if operator == Operator::Divide => Float,
        (Integer, Integer) => Integer,
        (Integer | Unsigned, Integer | Unsigned) => Unsigned,
        (Float | Integer | Unsigned, Float | Integer | Unsigned) if !is_bitwise => Float,
        _ => bail!("type error: incompatible types for {}: {} and {}", operator.symbol(), left.name(), right.name()),
    }))
}

/// As in InfluxDB, integers wrap around, and a division by zero gives zero.
pub(crate) fn calculate(left: &Value, operator: Operator, right: &Value) -> Value {
    let integers = || calculate_integers(left.as_integer()?, operator, right.as_integer()?);
    let floats = || calculate_floats(left.as_float()?, operator, right.as_float()?).map(Value::Float);
    let result = match (left, right) {
        (Value::Float(_), _) | (_, Value::Float(_)) => floats(),
        (Value::Integer(_), Value::Integer(_)) if operator == Operator::Divide => floats(),
        (Value::Integer(_), Value::Integer(_)) => integers().map(|number| Value::Integer(number as i64)),
        (Value::Boolean(_), Value::Boolean(_) | Value::Null) | (Value::Null, Value::Boolean(_)) => {
            let bit = |value: &Value| i128::from(matches!(value, Value::Boolean(true)));
            calculate_integers(bit(left), operator, bit(right)).map(|bit| Value::Boolean(bit != 0))
        }
        _ => integers().map(|number| Value::Unsigned(number as u64)),
    };
    result.unwrap_or_default()
}

fn calculate_floats(left: f64, operator: Operator, right: f64) -> Option<f64> {
    Some(match operator {
        Operator::Add => left + right,
        Operator::Subtract => left - right,
        Operator::Multiply => left * right,
        Operator::Divide if right == 0.0 => 0.0,
        Operator::Divide => left / right,
        Operator::Remainder => left % right,
        _ => return None,
    })
}

fn calculate_integers(left: i128, operator: Operator, right: i128) -> Option<i128> {
    Some(match operator {
        Operator::Add => left + right,
        Operator::Subtract => left - right,
        Operator::Multiply => left.wrapping_mul(right),
        Operator::Divide => left.checked_div(right).unwrap_or(0),
        Operator::Remainder => left.checked_rem(right).unwrap_or(0),
        Operator::BitAnd => left & right,
        Operator::BitOr => left | right,
        Operator::BitXor => left ^ right,
        _ => return None,
    })
}
