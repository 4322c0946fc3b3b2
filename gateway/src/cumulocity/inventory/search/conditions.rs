//! Pushes parts of a query down to SQL. The tables `managed_object_key` and `managed_object_shape` hold ids, times,
//! names, types, owners and the field names of each object. The rest of the query is evaluated on the objects that SQL
//! returns.

use sqlx::{QueryBuilder, Sqlite};

use super::property::{Property, Value};
use super::query_language::{Comparison, Expression, Order};
use crate::cumulocity::device_data::stored::id_list;

/// An expression split into two parts whose conjunction is equivalent to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Split {
    /// The part that SQL evaluates.
    pub stored: Option<Expression>,
    /// The part to evaluate on each object that SQL returns. It may overlap with `pushdown`.
    pub rest: Option<Expression>,
}

/// Splits an expression into the part for SQL and the rest.
#[must_use]
pub fn split(expression: &Expression) -> Split {
    let whole = || Some(expression.clone());
    let stored = |is_stored| {
        if is_stored { Split { stored: whole(), rest: None } } else { Split { stored: None, rest: whole() } }
    };
    let parts = |parts: &[Expression]| -> (Vec<Option<Expression>>, Vec<Option<Expression>>) {
        parts.iter().map(split).map(|part| (part.stored, part.rest)).unzip()
    };
    match expression {
        Expression::And(all) => {
            let (stored, rest) = parts(all);
            let rest: Vec<_> = rest.into_iter().flatten().collect();
            let stored = Some(Expression::And(stored.into_iter().flatten().collect()));
            Split { stored, rest: (!rest.is_empty()).then_some(Expression::And(rest)) }
        }
        Expression::Or(any) => {
            let (stored, rest) = parts(any);
            let is_whole = rest.iter().all(Option::is_none);
            let stored = stored.into_iter().collect::<Option<_>>().map(Expression::Or);
            Split { stored, rest: if is_whole { None } else { whole() } }
        }
        Expression::Not(one) => stored(split(one).rest.is_none()),
        Expression::Is(property, ..) => stored(column(property).is_some()),
        Expression::Matches(property, wildcard) => match column(property) {
            Some(_) if !wildcard.is_like() => Split { stored: whole(), rest: whole() },
            column => stored(column.is_some()),
        },
        Expression::Has(path) => stored(!path.contains('.')),
        Expression::Contains(_) | Expression::Among(_) => stored(true),
    }
}

/// Returns the property as SQL over `managed_object_key AS key`, if it is available in SQL.
#[must_use]
pub fn column(property: &Property) -> Option<&'static str> {
    match property {
        Property::Id => Some("key.id"),
        Property::Created => Some("(SELECT created FROM managed_object WHERE id = key.id)"),
        Property::Updated => Some("(SELECT updated FROM managed_object WHERE id = key.id)"),
        Property::At(path) => match &**path {
            "name" => Some("key.name"),
            "type" => Some("key.type"),
            "owner" => Some("key.owner"),
            _ => None,
        },
    }
}

/// Appends a condition on the tenant's objects. `expression` must be the `pushdown` part from [`split`].
pub fn push_condition(expression: &Expression, tenant: &str, sql: &mut QueryBuilder<Sqlite>) {
    match expression {
        Expression::And(all) => push_chain(all, (" AND ", "1"), tenant, sql),
        Expression::Or(any) => push_chain(any, (" OR ", "0"), tenant, sql),
        Expression::Not(one) => {
            sql.push("(");
            push_condition(one, tenant, sql);
            // A comparison with a missing property is NULL, which a plain NOT would leave NULL.
            sql.push(") IS NOT TRUE");
        }
        Expression::Is(property, comparison, value) => push_comparison(property, *comparison, value, sql),
        Expression::Matches(property, wildcard) => match (property, column(property)) {
            (Property::Id | Property::At(_), Some(column)) => {
                sql.push(column).push(" LIKE ").push_bind(wildcard.like()).push(r" ESCAPE '\'");
            }
            _ => _ = sql.push("0"),
        },
        Expression::Has(name) => {
            sql.push("key.shape IN (SELECT id FROM managed_object_shape WHERE tenant = ").push_bind(tenant.to_owned());
            sql.push(" AND instr(names, json_quote(").push_bind(name.to_string()).push(")) > 0)");
        }
        Expression::Contains(words) => match words.query() {
            None => _ = sql.push("0"),
            Some(query) => {
                sql.push("key.id IN (SELECT rowid FROM managed_object_text WHERE managed_object_text MATCH ");
                sql.push_bind(query).push(")");
            }
        },
        Expression::Among(ids) => {
            sql.push("key.id IN (SELECT value FROM json_each(").push_bind(id_list(&**ids)).push("))");
        }
    }
}

fn push_chain(parts: &[Expression], (word, none): (&str, &str), tenant: &str, sql: &mut QueryBuilder<Sqlite>) {
    sql.push(if parts.is_empty() { none } else { "" });
    for (at, part) in parts.iter().enumerate() {
        sql.push(if at > 0 { word } else { "" }).push("(");
        push_condition(part, tenant, sql);
        sql.push(")");
    }
}

fn push_comparison(property: &Property, comparison: Comparison, value: &Value<'_>, sql: &mut QueryBuilder<Sqlite>) {
    let operator = match comparison {
        Comparison::Equal => " = ",
        Comparison::Greater => " > ",
        Comparison::GreaterOrEqual => " >= ",
        Comparison::Less => " < ",
        Comparison::LessOrEqual => " <= ",
    };
    let column = column(property).unwrap_or("NULL");
    match (property, value) {
        (Property::Id, Value::Number(id)) => {
            sql.push(column).push(operator).push_bind(id.id());
        }
        (Property::Created | Property::Updated, Value::Time(ms)) => {
            sql.push(column).push(operator).push_bind(*ms);
        }
        (Property::At(_), Value::Text(text)) => {
            sql.push(column).push(operator).push_bind(text.to_string());
        }
        // The types differ.
        _ => _ = sql.push("0"),
    }
}

/// Appends ORDER BY. All properties must be available in SQL.
pub fn push_order(order: &[Order], sql: &mut QueryBuilder<Sqlite>) {
    sql.push(" ORDER BY ");
    for Order { by, descending } in order {
        sql.push(column(by).unwrap_or("NULL")).push(if *descending { " DESC" } else { "" });
        if *by == Property::Id {
            return;
        }
        sql.push(", ");
    }
    sql.push("key.id");
}
