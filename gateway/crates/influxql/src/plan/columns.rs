//! The columns of a `SELECT`: wildcards, names, and which functions may be combined.

use std::collections::BTreeMap;

use super::calls::{Call, CallCompiler, Collect, Reduction, Selector, accepts_type};
use super::formula::{Formula, expression_bytes};
use super::schema::{DataType, Schema, Variable, check_column_count, intern};
use crate::budget::Budget;
use crate::storage::{Result, bail};
use crate::syntax::ast::{Cast, Expr, Fill, Select, SelectField};

#[derive(Debug)]
pub(crate) struct OutputColumn {
    /// Without the suffix that makes it unique in a response.
    pub(crate) name: String,
    is_alias: bool,
    pub(crate) formula: Formula,
    pub(super) data_type: DataType,
}

/// How a row of the result is computed. The formulas' inputs are the results of the calls, and then the variables.
#[derive(Debug, Default)]
pub(crate) struct Projection {
    time_alias: Option<String>,
    pub(crate) columns: Vec<OutputColumn>,
    pub(crate) calls: Vec<Call>,
    /// The fields and tags outside of calls. If there are any, the only possible call is one selector.
    pub(crate) variables: Vec<Variable>,
}

impl Projection {
    /// `tags` are those that a wildcard selects.
    pub(super) fn compile(
        select: &Select,
        compiler: &CallCompiler<'_>,
        tags: &[&String],
        budget: &Budget<'_>,
    ) -> Result<Self> {
        let mut projection = Self::default();
        let mut fields = Vec::new();
        for field in &select.fields {
            if is_time_column(field) {
                projection.time_alias.clone_from(&field.alias);
            } else {
                let expanded = expand(field, compiler.schema, tags, budget)?;
                if expanded.is_empty() {
                    // The functions must be valid even if the wildcard selects nothing.
                    let mut field = field.clone();
                    *innermost_mut(&mut field.expr) = Expr::Name(String::new(), None);
                    Self::default().add(&field, compiler)?;
                }
                fields.extend(expanded);
                check_column_count(fields.len())?;
            }
        }
        // The first pass finds the calls, whose number is the index of the first variable.
        for _ in 0..2 {
            projection.columns.clear();
            for field in &fields {
                budget.spend(fields.len())?;
                projection.add(field, compiler)?;
            }
        }
        projection.validate(select, compiler.has_own_interval)?;
        Ok(projection)
    }

    fn add(&mut self, field: &SelectField, compiler: &CallCompiler<'_>) -> Result<()> {
        let (formula, data_type) = Formula::compile(&field.expr, &mut |expr| match expr {
            Expr::Name(name, cast) => self.variable(compiler.schema.variable(name, *cast)),
            Expr::Call(name, arguments) => {
                let index = intern(&mut self.calls, compiler.compile(name, arguments)?)?;
                Ok((Formula::Input(index), self.calls[index].data_type))
            }
            _ => bail!("unsupported expression with wildcard"),
        })?;
        if !formula.reads(&|_| true) {
            bail!("field must contain at least one variable");
        }
        let keys = match self.calls.first().map(|call| &call.reduction) {
            Some(Reduction::Collect(Collect::Extremes { keys, .. })) => keys.clone(),
            _ => Vec::new(),
        };
        let shows_keys = matches!(&field.expr, Expr::Call(name, _) if name == "top" || name == "bottom");
        self.columns.push(OutputColumn { name: name(field), is_alias: field.alias.is_some(), formula, data_type });
        for key in keys {
            let name = key.name.clone();
            let (formula, data_type) = self.variable(key)?;
            if shows_keys {
                self.columns.push(OutputColumn { name, is_alias: false, formula, data_type });
            }
        }
        check_column_count(self.columns.len())
    }

    fn variable(&mut self, variable: Variable) -> Result<(Formula, DataType)> {
        let data_type = variable.data_type;
        Ok((Formula::Input(self.calls.len() + intern(&mut self.variables, variable)?), data_type))
    }

    fn validate(&self, select: &Select, has_own_interval: bool) -> Result<()> {
        if select.fields.iter().all(is_time_column) {
            bail!("at least 1 non-time field must be queried");
        }
        if self.calls.is_empty() && !self.columns.is_empty() {
            match select.fill {
                Fill::None => bail!("fill(none) must be used with a function"),
                Fill::Linear => bail!("fill(linear) must be used with a function"),
                _ if has_own_interval => bail!("GROUP BY requires at least one aggregate function"),
                _ => {}
            }
        }
        for call in &self.calls {
            match call.reduction {
                Reduction::Collect(Collect::Distinct) if self.calls.len() + self.variables.len() > 1 => {
                    bail!("aggregate function distinct() cannot be combined with other functions or fields");
                }
                Reduction::Collect(Collect::Extremes { selector, count, .. }) => {
                    let name = if selector == Selector::Max { "top" } else { "bottom" };
                    let limit = select.rows.limit;
                    if self.calls.len() > 1 {
                        bail!("selector function {name}() cannot be combined with other functions");
                    } else if count > limit {
                        bail!(
                            "limit ({count}) in {name} function can not be larger than the LIMIT ({limit}) in the \
                             select statement"
                        );
                    }
                }
                _ => {}
            }
        }
        if !self.variables.is_empty() {
            if !self.calls.iter().all(Call::is_selector) {
                bail!("mixing aggregate and non-aggregate queries is not supported");
            } else if self.calls.len() > 1 {
                bail!("mixing multiple selector functions with tags or fields is not supported");
            }
        }
        Ok(())
    }

    /// The names in a response, starting with the time. Repeated names are numbered, unless they are aliases.
    pub(crate) fn headers(&self) -> Vec<String> {
        let aliases = self.columns.iter().filter(|column| column.is_alias);
        let mut last_suffixes: BTreeMap<_, _> = aliases.map(|column| (column.name.clone(), 0)).collect();
        let mut headers = vec![self.time_alias.as_deref().unwrap_or("time").to_owned()];
        for column in &self.columns {
            let mut header = column.name.clone();
            while !column.is_alias && last_suffixes.contains_key(&header) {
                let suffix = last_suffixes.entry(column.name.clone()).or_default();
                *suffix += 1;
                header = format!("{}_{suffix}", column.name);
            }
            last_suffixes.entry(header.clone()).or_default();
            headers.push(header);
        }
        headers
    }
}

fn is_time_column(field: &SelectField) -> bool {
    matches!(&field.expr, Expr::Name(name, _) if name == "time")
}

fn name(field: &SelectField) -> String {
    fn parts(expr: &Expr) -> Vec<&str> {
        match expr {
            Expr::Name(name, _) | Expr::Call(name, _) => vec![name],
            _ => expr.children().into_iter().flat_map(parts).collect(),
        }
    }
    field.alias.clone().unwrap_or_else(|| parts(&field.expr).join("_"))
}

pub(super) fn is_wildcard(expr: &Expr) -> bool {
    matches!(expr, Expr::Wildcard(_) | Expr::Regex(_))
}

/// Repeats a field for each name that its wildcard or regular expression selects.
fn expand(field: &SelectField, schema: &Schema, tags: &[&String], budget: &Budget<'_>) -> Result<Vec<SelectField>> {
    let mut function = None;
    let mut innermost = &field.expr;
    while let Expr::Call(name, arguments) = innermost
        && let Some(first) = arguments.first()
    {
        function = Some(name);
        innermost = first;
    }
    if !is_wildcard(innermost) {
        if field.expr.find(&is_wildcard).is_some() {
            bail!("unsupported expression with wildcard or regular expression: {}; name each field", name(field));
        }
        return Ok(vec![field.clone()]);
    }
    if let (Some(function), Expr::Wildcard(Some(Cast::Tag))) = (function, innermost) {
        bail!("unable to use tag wildcard in {function}()");
    }
    let mut candidates: Vec<_> = schema.fields.iter().map(|(name, data_type)| (name, *data_type)).collect();
    candidates.extend(tags.iter().map(|name| (*name, DataType::Tag)));
    candidates.sort_by_key(|candidate| candidate.0);
    budget.spend(candidates.len())?;
    let mut fields = Vec::new();
    for (candidate, data_type) in candidates {
        let cast = if data_type == DataType::Tag { Cast::Tag } else { Cast::Field };
        let is_selected = match innermost {
            Expr::Regex(pattern) => pattern.is_match(candidate, budget)?,
            Expr::Wildcard(Some(wanted)) => *wanted == cast,
            _ => true,
        };
        let is_accepted = match (function, data_type) {
            (Some(function), DataType::Field(field_type)) => accepts_type(function, field_type),
            (_, DataType::Unknown) => false,
            _ => function.is_none(),
        };
        if is_selected && is_accepted {
            let mut expr = field.expr.clone();
            *innermost_mut(&mut expr) = Expr::Name(candidate.clone(), Some(cast));
            let alias = function.map(|_| format!("{}_{candidate}", name(field)));
            // The formula and the headers copy both once more.
            budget.allocate(3 * (expression_bytes(&expr) + alias.as_ref().map_or(0, String::len)))?;
            fields.push(SelectField { expr, alias });
        }
    }
    Ok(fields)
}

fn innermost_mut(expr: &mut Expr) -> &mut Expr {
    match expr {
        Expr::Call(_, arguments) => innermost_mut(&mut arguments[0]),
        _ => expr,
    }
}
