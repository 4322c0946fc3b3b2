//! Pushes parts of a query down to SQL. SQL can evaluate text searches and conditions on an object's id, creation and
//! update times, name, type, owner and top-level field names. The rest of the query is evaluated on the objects that
//! SQL returns.
//!
//! Triggers maintain small search tables for this (`migrations/0013_search.sql`), so filtering reads no JSON bodies.

use sqlx::{QueryBuilder, Sqlite};
use tidegate_core::device_data::table_mapping::id_list;

use super::property::{Property, PropertyValue};
use super::query_language::{Comparison, Expression, SortOrder};

/// An expression split into two parts whose conjunction is equivalent to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SplitExpression {
    /// The part that SQL evaluates.
    pub(crate) pushdown: Option<Expression>,
    /// The part to evaluate on each object that SQL returns. It may overlap with `pushdown`.
    pub(crate) residual: Option<Expression>,
}

/// Splits an expression into the part for SQL and the rest.
#[must_use]
pub(crate) fn split(expression: &Expression) -> SplitExpression {
    let whole = || Some(expression.clone());
    let push_down_if = |is_in_sql| {
        if is_in_sql {
            SplitExpression { pushdown: whole(), residual: None }
        } else {
            SplitExpression { pushdown: None, residual: whole() }
        }
    };
    let parts = |parts: &[Expression]| -> (Vec<Option<Expression>>, Vec<Option<Expression>>) {
        parts.iter().map(split).map(|part| (part.pushdown, part.residual)).unzip()
    };
    match expression {
        Expression::And(operands) => {
            let (pushdown, residual) = parts(operands);
            let residual: Vec<_> = residual.into_iter().flatten().collect();
            let pushdown = Some(Expression::And(pushdown.into_iter().flatten().collect()));
            SplitExpression { pushdown, residual: (!residual.is_empty()).then_some(Expression::And(residual)) }
        }
        Expression::Or(operands) => {
            let (pushdown, residual) = parts(operands);
            let is_all_in_sql = residual.iter().all(Option::is_none);
            let pushdown = pushdown.into_iter().collect::<Option<_>>().map(Expression::Or);
            SplitExpression { pushdown, residual: if is_all_in_sql { None } else { whole() } }
        }
        Expression::Not(inner) => push_down_if(split(inner).residual.is_none()),
        Expression::Compare(property, ..) => push_down_if(column(property).is_some()),
        Expression::Matches(property, wildcard) => match column(property) {
            Some(_) if !wildcard.is_like_exact() => SplitExpression { pushdown: whole(), residual: whole() },
            column => push_down_if(column.is_some()),
        },
        Expression::Has(path) => push_down_if(!path.contains('.')),
        Expression::TextSearch(_) | Expression::IdIn(_) => push_down_if(true),
    }
}

/// Returns the property as SQL over `managed_object_key AS key`, if it is available in SQL.
#[must_use]
pub(crate) fn column(property: &Property) -> Option<&'static str> {
    match property {
        Property::Id => Some("key.id"),
        Property::Created => Some("(SELECT created FROM managed_object WHERE id = key.id)"),
        Property::Updated => Some("(SELECT updated FROM managed_object WHERE id = key.id)"),
        Property::Path(path) => match &**path {
            "name" => Some("key.name"),
            "type" => Some("key.type"),
            "owner" => Some("key.owner"),
            _ => None,
        },
    }
}

/// Appends a condition on the tenant's objects. `expression` must be the `pushdown` part from [`split`].
pub(crate) fn push_condition(expression: &Expression, tenant: &str, sql: &mut QueryBuilder<Sqlite>) {
    match expression {
        Expression::And(operands) => push_chain(operands, (" AND ", "1"), tenant, sql),
        Expression::Or(operands) => push_chain(operands, (" OR ", "0"), tenant, sql),
        Expression::Not(inner) => {
            sql.push("(");
            push_condition(inner, tenant, sql);
            // A comparison with a missing property is NULL, which a plain NOT would leave NULL.
            sql.push(") IS NOT TRUE");
        }
        Expression::Compare(property, comparison, value) => push_comparison(property, *comparison, value, sql),
        Expression::Matches(property, wildcard) => match (property, column(property)) {
            (Property::Id | Property::Path(_), Some(column)) => {
                sql.push(column).push(" LIKE ").push_bind(wildcard.to_like_pattern()).push(r" ESCAPE '\'");
            }
            _ => _ = sql.push("0"),
        },
        Expression::Has(name) => {
            sql.push("key.shape IN (SELECT id FROM managed_object_shape WHERE tenant = ").push_bind(tenant.to_owned());
            sql.push(" AND instr(names, json_quote(").push_bind(name.to_string()).push(")) > 0)");
        }
        Expression::TextSearch(terms) => match terms.to_fts_query() {
            None => _ = sql.push("0"),
            Some(query) => {
                sql.push("key.id IN (SELECT rowid FROM managed_object_text WHERE managed_object_text MATCH ");
                sql.push_bind(query).push(")");
            }
        },
        Expression::IdIn(ids) => {
            sql.push("key.id IN (SELECT value FROM json_each(").push_bind(id_list(&**ids)).push("))");
        }
    }
}

fn push_chain(parts: &[Expression], (separator, if_empty): (&str, &str), tenant: &str, sql: &mut QueryBuilder<Sqlite>) {
    sql.push(if parts.is_empty() { if_empty } else { "" });
    for (index, part) in parts.iter().enumerate() {
        sql.push(if index > 0 { separator } else { "" }).push("(");
        push_condition(part, tenant, sql);
        sql.push(")");
    }
}

fn push_comparison(
    property: &Property,
    comparison: Comparison,
    value: &PropertyValue<'_>,
    sql: &mut QueryBuilder<Sqlite>,
) {
    let operator = match comparison {
        Comparison::Equal => " = ",
        Comparison::Greater => " > ",
        Comparison::GreaterOrEqual => " >= ",
        Comparison::Less => " < ",
        Comparison::LessOrEqual => " <= ",
    };
    let column = column(property).unwrap_or("NULL");
    match (property, value) {
        (Property::Id, PropertyValue::JsonNumber(id)) => {
            sql.push(column).push(operator).push_bind(id.to_id());
        }
        (Property::Created | Property::Updated, PropertyValue::Time(ms)) => {
            sql.push(column).push(operator).push_bind(*ms);
        }
        (Property::Path(_), PropertyValue::Text(text)) => {
            sql.push(column).push(operator).push_bind(text.to_string());
        }
        // The types differ.
        _ => _ = sql.push("0"),
    }
}

/// Appends ORDER BY. All properties must be available in SQL.
pub(crate) fn push_order(order: &[SortOrder], sql: &mut QueryBuilder<Sqlite>) {
    sql.push(" ORDER BY ");
    for SortOrder { property, descending } in order {
        sql.push(column(property).unwrap_or("NULL")).push(if *descending { " DESC" } else { "" });
        if *property == Property::Id {
            return;
        }
        sql.push(", ");
    }
    sql.push("key.id");
}
