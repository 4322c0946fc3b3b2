//! The query parameters that filter and sort managed objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::property::{Property, Value};
use super::query_language::{Comparison, Expression, Order, Query};
use super::text::Words;
use crate::base::json::InvalidInput;
use crate::cumulocity::device_data::filter::text_parameter;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::inventory::hierarchy::Sources;
use crate::cumulocity::inventory::relation::{Kind, Relation, Side};
use crate::cumulocity::paging as page;
use crate::cumulocity::paging::{flag, parameter};

/// Maximum number of ids in the `ids` parameter.
const MAX_IDS: usize = 2000;

/// Selects and orders managed objects of a tenant.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The conditions that must all hold.
    pub all: Vec<Expression>,
    /// `onlyRoots`: only objects without a parent.
    pub only_roots: bool,
    /// The sort keys. Ties are broken by id.
    pub order: Vec<Order>,
}

impl Filter {
    /// Selects all objects, newest first.
    #[must_use]
    pub fn newest_first() -> Self {
        Self { order: vec![Order { by: Property::Id, descending: true }], ..Self::default() }
    }

    /// Parses the parameters. The first of a repeated parameter wins, and unknown parameters are ignored. As in
    /// Cumulocity, a query combines only with `text` and `onlyRoots`.
    ///
    /// # Errors
    /// Names the parameter with an invalid value.
    pub fn parse(query: &page::Query<'_>, sources: &Sources) -> Result<Self, InvalidInput> {
        let mut filter = Self::parse_query(query, sources)?;
        let words = text_parameter(query, "text")?.map(|text| Words::parse(&text)).transpose()?;
        filter.all.extend(words.map(Expression::Contains));
        filter.only_roots = flag(query, "onlyRoots");
        if parameter(query, "query").or(parameter(query, "q")).is_some() {
            return Ok(filter);
        }
        for name in ["type", "owner"] {
            let is = |text: Box<str>| {
                Expression::Is(Property::named(name), Comparison::Equal, Value::Text(text.into_string().into()))
            };
            filter.all.extend(text_parameter(query, name)?.map(is));
        }
        filter.all.extend(text_parameter(query, "fragmentType")?.map(Expression::Has));
        if let Some(ids) = text_parameter(query, "ids")? {
            filter.narrow(parse_ids(&ids)?);
        }
        for kind in Kind::ALL {
            let name = kind.parameter();
            if let Some(child) = text_parameter(query, name)? {
                let child =
                    parse_id(&child).ok_or_else(|| InvalidInput::new(name, "must be an id of decimal digits"))?;
                let parents = sources.related(child, Relation { side: Side::Parents, kind }, 0, usize::MAX);
                filter.narrow(parents.objects.into_iter().map(|(id, _)| id).collect());
            }
        }
        Ok(filter)
    }

    /// Parses the parameters that lists of children also accept: `query`, or else `q`, which matches only devices.
    ///
    /// # Errors
    /// Describes the syntax error and its position.
    pub fn parse_query(query: &page::Query<'_>, sources: &Sources) -> Result<Self, InvalidInput> {
        let (text, devices) = match (parameter(query, "query"), parameter(query, "q")) {
            (Some(text), _) => (text, false),
            (None, Some(text)) => (text, true),
            (None, None) => return Ok(Self::default()),
        };
        let Query { filter, order } = Query::parse(text, sources)?;
        let devices = devices.then(|| Expression::Has("c8y_IsDevice".into()));
        Ok(Self { all: devices.into_iter().chain(filter).collect(), order, ..Self::default() })
    }

    /// Restricts the result to these ids.
    pub fn narrow(&mut self, ids: BTreeSet<u64>) {
        self.all.push(Expression::Among(Arc::new(ids)));
    }
}

/// Parses comma-separated ids.
pub(crate) fn parse_ids(text: &str) -> Result<BTreeSet<u64>, InvalidInput> {
    let mut ids = BTreeSet::new();
    for id in text.split(',') {
        ids.insert(
            parse_id(id.trim())
                .ok_or_else(|| InvalidInput::new("ids", "must be ids of decimal digits, separated by commas"))?,
        );
        if ids.len() > MAX_IDS {
            return Err(InvalidInput::new("ids", format!("names more than {MAX_IDS} objects")));
        }
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn bad_parameters_are_named() {
        let ids = (0..=MAX_IDS).map(|id| id.to_string()).collect::<Vec<_>>().join(",");
        for (query, reason) in [
            ("ids=1,x", "ids: must be ids of decimal digits, separated by commas"),
            (&format!("ids={ids}"), "ids: names more than 2000 objects"),
            ("type=", "type: must not be empty"),
            ("text=", "text: must not be empty"),
            ("childAssetId=x", "childAssetId: must be an id of decimal digits"),
            ("query=name", "query: 'eq', 'gt', 'ge', 'lt' or 'le' is expected at character 5"),
        ] {
            let pairs: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
            let refused = Filter::parse(&pairs, &Sources::default()).unwrap_err();
            assert_eq!(refused.to_string(), reason, "{query}");
        }
    }
}
