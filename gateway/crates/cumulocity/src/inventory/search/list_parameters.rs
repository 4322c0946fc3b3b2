//! The query parameters that filter and sort managed objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_base::json::InvalidInput;
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_core::devices::relation::{LinkKind, LinkSide, Relation};
use tidegate_core::fields::{parse_id, parse_ids};
use tidegate_core::parameters::{QueryParameters, flag, parameter};

use super::full_text::SearchTerms;
use super::property::{Property, PropertyValue};
use super::query_language::{Comparison, Expression, InventoryQuery, SortOrder};
use crate::device_data::list_parameters::text_parameter;

/// Selects and orders managed objects of a tenant.
#[derive(Clone, Debug, Default)]
pub(crate) struct InventoryFilter {
    /// The conditions that must all hold.
    pub(crate) conditions: Vec<Expression>,
    /// `onlyRoots`: only objects without a parent.
    pub(crate) only_roots: bool,
    /// The sort keys. Ties are broken by id.
    pub(crate) order: Vec<SortOrder>,
}

impl InventoryFilter {
    /// Parses the parameters. The first of a repeated parameter wins, and unknown parameters are ignored. As in
    /// Cumulocity, a query combines only with `text` and `onlyRoots`.
    ///
    /// # Errors
    /// Names the parameter with an invalid value.
    pub(crate) fn parse(query: &QueryParameters<'_>, inventory: &InventoryIndex) -> Result<Self, InvalidInput> {
        let mut filter = Self::parse_query(query, inventory)?;
        let terms = text_parameter(query, "text")?.map(|text| SearchTerms::parse(&text)).transpose()?;
        filter.conditions.extend(terms.map(Expression::TextSearch));
        filter.only_roots = flag(query, "onlyRoots");
        if parameter(query, "query").or(parameter(query, "q")).is_some() {
            return Ok(filter);
        }
        for name in ["type", "owner"] {
            let equals = |text: Box<str>| {
                Expression::Compare(
                    Property::from_path(name),
                    Comparison::Equal,
                    PropertyValue::Text(text.into_string().into()),
                )
            };
            filter.conditions.extend(text_parameter(query, name)?.map(equals));
        }
        filter.conditions.extend(text_parameter(query, "fragmentType")?.map(Expression::Has));
        if let Some(ids) = text_parameter(query, "ids")? {
            filter.restrict_to(parse_ids(&ids)?);
        }
        for kind in LinkKind::ALL {
            let name = kind.parent_query_parameter();
            if let Some(child) = text_parameter(query, name)? {
                let child =
                    parse_id(&child).ok_or_else(|| InvalidInput::new(name, "must be an id of decimal digits"))?;
                let parents = inventory.related(child, Relation { side: LinkSide::Parents, kind }, 0, usize::MAX);
                filter.restrict_to(parents.objects.into_iter().map(|(id, _)| id).collect());
            }
        }
        Ok(filter)
    }

    /// Parses the parameters that lists of children also accept: `query`, or else `q`, which matches only devices.
    ///
    /// # Errors
    /// Describes the syntax error and its position.
    pub(crate) fn parse_query(query: &QueryParameters<'_>, inventory: &InventoryIndex) -> Result<Self, InvalidInput> {
        let (text, only_devices) = match (parameter(query, "query"), parameter(query, "q")) {
            (Some(text), _) => (text, false),
            (None, Some(text)) => (text, true),
            (None, None) => return Ok(Self::default()),
        };
        let InventoryQuery { filter, order } = InventoryQuery::parse(text, inventory)?;
        let device_condition = only_devices.then(|| Expression::Has("c8y_IsDevice".into()));
        Ok(Self { conditions: device_condition.into_iter().chain(filter).collect(), order, ..Self::default() })
    }

    /// Restricts the result to these ids.
    pub(crate) fn restrict_to(&mut self, ids: BTreeSet<u64>) {
        self.conditions.push(Expression::IdIn(Arc::new(ids)));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn invalid_parameters_are_named() {
        let ids = (0..=tidegate_core::fields::MAX_IDS).map(|id| id.to_string()).collect::<Vec<_>>().join(",");
        for (query, reason) in [
            ("ids=1,x", "ids: must be ids of decimal digits, separated by commas"),
            (&format!("ids={ids}"), "ids: has more than 2000 ids"),
            ("type=", "type: must not be empty"),
            ("text=", "text: must not be empty"),
            ("childAssetId=x", "childAssetId: must be an id of decimal digits"),
            ("childDeviceId=x", "childDeviceId: must be an id of decimal digits"),
            ("query=name", "query: 'eq', 'gt', 'ge', 'lt' or 'le' is expected at character 5"),
        ] {
            let pairs: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
            let error = InventoryFilter::parse(&pairs, &InventoryIndex::default()).unwrap_err();
            assert_eq!(error.to_string(), reason, "{query}");
        }
    }

    #[test]
    fn invalid_query_errors_give_the_position() {
        for (query, reason) in [
            ("query=name+like+'x'", "'le' is expected at character 6"),
            ("query=name+ne+'x'", "at character 6"),
            ("query=name+eq+a+AND+name+eq+b", "at character 11"),
            ("query=c8y_Position/lng+gt+10", "at character 1"),
            ("query=c8y_Position[0]+gt+10", "at character 1"),
            ("query=a=b+eq+10", "at character 1"),
            ("query=name+EQ+'x'", "at character 6"),
            ("query=has()", "at character 5"),
            ("query=has(%22name%22)", "at character 5"),
            ("query=has(*)", "at character 5"),
            ("query=has(a+b)", "at character 7"),
            ("query=$orderby=name,", "at character 15"),
            ("query=$orderby=name+$orderby=type", "at character 15"),
            ("query=lastUpdated.date+gt+'2026-02-30T00:00:00Z'", "2026-02-30T00:00:00Z: "),
        ] {
            let pairs: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
            let error = InventoryFilter::parse(&pairs, &InventoryIndex::default()).unwrap_err();
            assert!(error.to_string().contains(reason), "{query}: {error}");
        }
    }
}
