//! An in-memory index of managed objects, their names, external ids and links. Every measurement and event consults it,
//! so it must not wait for the disk.
//!
//! A link joins a parent and a child, and has one of three kinds. Links may form cycles, so every traversal tracks
//! visited objects and has a limit.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::{SourceId, Tenant};
use tidegate_plugin::SourceDirectory;

use super::external_id::ExternalId;
use super::external_id_index::{ExternalIdIndex, precedence};
use super::former_addresses::FormerAddresses;
use super::object_shares::ObjectShares;
use super::relation::{LinkKind, LinkSide, Relation};
use super::site_prefixes::SitePrefixes;

/// The index of all managed objects. It takes about 100 bytes per object plus its name, 150 bytes per external id, and
/// 40 bytes per link.
#[derive(Debug, Default)]
pub struct InventoryIndex {
    state: RwLock<IndexState>,
    shares: ObjectShares,
    site_prefixes: SitePrefixes,
    pub(super) former_addresses: FormerAddresses,
}

#[derive(Debug, Default)]
struct IndexState {
    by_id: FastHashMap<u64, IndexEntry>,
    counts: FastHashMap<Tenant, InventoryCounts>,
    external_ids: ExternalIdIndex,
    revision: u64,
}

#[derive(Debug)]
struct IndexEntry {
    tenant: Tenant,
    name: Option<Arc<str>>,
    /// Whether the object has a group type.
    is_group: bool,
    /// Counts the updates since the object was added to the index.
    version: u32,
    /// Boxed because most objects have no links.
    links: Option<Box<ObjectLinks>>,
}

#[derive(Debug, Default)]
struct ObjectLinks {
    children: BTreeSet<(LinkKind, u64)>,
    parents: BTreeSet<(LinkKind, u64)>,
}

/// The size of a tenant's inventory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InventoryCounts {
    /// The number of managed objects.
    pub objects: usize,
    /// The number of links between them.
    pub(crate) links: usize,
}

/// A traversal reached more objects than its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraversalLimitExceeded;

/// One page of the objects that are linked to an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelatedObjects {
    /// Ids in ascending order, with names.
    pub objects: Vec<(u64, Option<Arc<str>>)>,
    /// The total number of linked objects.
    pub total: usize,
}

/// An ancestor of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ancestor {
    /// The kind of the link from the ancestor to its child.
    pub kind: LinkKind,
    /// The ancestor's id.
    pub id: u64,
    /// The ancestor's name, if any.
    pub name: Option<Arc<str>>,
}

impl InventoryIndex {
    /// Whether the tenant has this object.
    #[must_use]
    pub fn exists(&self, tenant: &Tenant, id: u64) -> bool {
        self.read().by_id.get(&id).is_some_and(|object| object.tenant == *tenant)
    }

    /// The name of an object, if it has one.
    #[must_use]
    pub fn name(&self, id: u64) -> Option<Arc<str>> {
        self.read().by_id.get(&id)?.name.clone()
    }

    /// The name of a device in the audit log: its external id, which still means something after its deletion.
    pub fn audit_name(&self, id: u64) -> String {
        let state = self.read();
        let main_id = state.by_id.get(&id).and_then(|object| state.external_ids.main_id(&object.tenant, id));
        main_id.map_or_else(|| format!("id:{id}"), str::to_owned)
    }

    /// Returns the number of objects and links of a tenant.
    #[must_use]
    pub fn counts(&self, tenant: &Tenant) -> InventoryCounts {
        self.read().counts.get(tenant).copied().unwrap_or_default()
    }

    /// The tenant's objects, and those that are reserved for its sites. Only the rest of the limit is free for others.
    #[must_use]
    pub fn used_or_reserved(&self, tenant: &Tenant) -> usize {
        self.counts(tenant).objects + self.site_prefixes.unused_quota(tenant)
    }

    /// How many objects each user has created.
    pub fn shares(&self) -> &ObjectShares {
        &self.shares
    }

    /// The external ids that only sites may use.
    pub fn site_prefixes(&self) -> &SitePrefixes {
        &self.site_prefixes
    }

    /// A number that changes whenever an external id is bound or unbound or an object is removed, in any tenant.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.read().revision
    }

    /// A number that changes whenever the object is updated. `None` if the tenant has no such object.
    pub(crate) fn version(&self, tenant: &Tenant, id: u64) -> Option<u32> {
        self.read().by_id.get(&id).filter(|object| object.tenant == *tenant).map(|object| object.version)
    }

    /// Adds an object, or updates its name and its version. Call it after each commit of a client's fields.
    pub fn insert(&self, tenant: &Tenant, id: u64, name: Option<&str>) {
        let name = name.map(Arc::from);
        let state = &mut *self.write();
        if let Some(object) = state.by_id.get_mut(&id) {
            object.name = name;
            object.version = object.version.wrapping_add(1);
        } else {
            let entry = IndexEntry { tenant: tenant.clone(), name, is_group: false, version: 0, links: None };
            state.by_id.insert(id, entry);
            state.counts.entry(tenant.clone()).or_default().objects += 1;
        }
    }

    /// The object that has this external id.
    #[must_use]
    pub fn find_external_id(&self, tenant: &Tenant, kind: &str, value: &str) -> Option<u64> {
        self.read().external_ids.find(tenant, kind, value)
    }

    /// The object that has kept an address, or else the one with that serial number.
    pub(crate) fn preferred_object(&self, tenant: &Tenant, address: &str) -> Option<u64> {
        self.read().external_ids.preferred(tenant, address)
    }

    /// Makes an address mean this object, for as long as the object has that external id.
    pub(super) fn keep_address(&self, tenant: &Tenant, address: &str, id: u64) {
        self.write().external_ids.keep(tenant, address, id);
    }

    /// Calls `visit` with the value of each of the object's external ids, while the index is locked.
    pub fn for_each_external_id(&self, id: u64, visit: impl FnMut(&str)) {
        self.read().external_ids.ids_of(id).map(|(_, value)| value).for_each(visit);
    }

    /// The object's external ids, starting with the one that is its usual address.
    pub fn external_ids(&self, id: u64) -> Vec<ExternalId> {
        let state = self.read();
        let mut ids: Vec<_> = state.external_ids.ids_of(id).collect();
        ids.sort_by_key(|id| precedence(*id));
        ids.into_iter().map(|(kind, value)| ExternalId { kind: kind.into(), value: value.into() }).collect()
    }

    /// Whether the object is a series of InfluxDB's API.
    pub fn is_series(&self, id: u64) -> bool {
        self.read().external_ids.ids_of(id).any(|(kind, _)| kind == super::external_id_index::SERIES_ID_TYPE)
    }

    /// Whether the object has an external id with this value, and that address does not mean another object.
    pub fn has_address(&self, tenant: &Tenant, id: u64, address: &str) -> bool {
        self.find_by_address(tenant, id, |own| (own == address).then_some(())).is_some()
    }

    /// Replaces the external ids of objects at once, so that no input finds one unbound.
    pub(super) fn set_external_ids(&self, tenant: &Tenant, objects: &[(u64, &[ExternalId])], kept: (u64, &[Box<str>])) {
        let mut state = self.write();
        for &(id, _) in objects {
            state.external_ids.remove_object(id);
        }
        for &(id, external_ids) in objects {
            external_ids.iter().for_each(|new| state.external_ids.bind(tenant, &new.kind, &new.value, id));
        }
        let (keeper, addresses) = kept;
        addresses.iter().for_each(|address| state.external_ids.keep(tenant, address, keeper));
        state.revision += 1;
    }

    /// Returns the first result of `lookup` for an external id that addresses the object, while the index is locked.
    pub(crate) fn find_by_address<T>(&self, tenant: &Tenant, id: u64, lookup: impl Fn(&str) -> Option<T>) -> Option<T> {
        self.read().external_ids.find_by_address(tenant, id, lookup)
    }

    /// Adds an external id to an object.
    pub fn bind_external_id(&self, tenant: &Tenant, kind: &str, value: &str, id: u64) {
        let mut state = self.write();
        state.external_ids.bind(tenant, kind, value, id);
        state.revision += 1;
    }

    /// Removes an external id.
    pub(crate) fn unbind_external_id(&self, tenant: &Tenant, kind: &str, value: &str) {
        let mut state = self.write();
        state.external_ids.unbind(tenant, kind, value);
        state.revision += 1;
    }

    /// Sets whether an object has a group type.
    pub(crate) fn set_group(&self, id: u64, is_group: bool) {
        if let Some(object) = self.write().by_id.get_mut(&id) {
            object.is_group = is_group;
        }
    }

    /// Removes an object with its links and external ids.
    pub fn remove(&self, id: u64) {
        self.site_prefixes.remove_device(id);
        let state = &mut *self.write();
        state.revision += 1;
        state.external_ids.remove_object(id);
        let links = state.links(id);
        let children: Vec<_> = links.map_or_else(Vec::new, |links| links.children.iter().copied().collect());
        let parents: Vec<_> = links.map_or_else(Vec::new, |links| links.parents.iter().copied().collect());
        for (kind, child) in children {
            state.unlink(kind, id, child);
        }
        for (kind, parent) in parents {
            state.unlink(kind, parent, id);
        }
        if let Some(object) = state.by_id.remove(&id)
            && let Some(counts) = state.counts.get_mut(&object.tenant)
        {
            counts.objects -= 1;
            if counts.objects == 0 {
                state.counts.remove(&object.tenant);
            }
        }
    }

    /// Adds a link, unless it already exists. Both objects must exist and belong to the same tenant.
    pub fn link(&self, kind: LinkKind, parent: u64, child: u64) {
        let state = &mut *self.write();
        if let Some(links) = state.links_mut(parent)
            && links.children.insert((kind, child))
        {
            state.adjust_link_count(parent, 1);
            if let Some(links) = state.links_mut(child) {
                links.parents.insert((kind, parent));
            }
        }
    }

    /// Removes a link.
    pub(crate) fn unlink(&self, kind: LinkKind, parent: u64, child: u64) {
        self.write().unlink(kind, parent, child);
    }

    /// Whether `child` is a child of this kind.
    #[must_use]
    pub(crate) fn is_child(&self, kind: LinkKind, parent: u64, child: u64) -> bool {
        self.read().links(parent).is_some_and(|links| links.children.contains(&(kind, child)))
    }

    /// Returns the number of an object's children of all kinds.
    #[must_use]
    pub(crate) fn child_count(&self, parent: u64) -> usize {
        self.read().links(parent).map_or(0, |links| links.children.len())
    }

    /// Returns up to `take` objects that have this relation to `id`, after skipping `skip`.
    #[must_use]
    pub fn related(&self, id: u64, relation: Relation, skip: usize, take: usize) -> RelatedObjects {
        let state = self.read();
        let Some(links) = state.links(id) else { return RelatedObjects::default() };
        let linked = match relation.side {
            LinkSide::Children => &links.children,
            LinkSide::Parents => &links.parents,
        };
        let ids = || linked.range((relation.kind, 0)..=(relation.kind, u64::MAX)).map(|(_, id)| *id);
        let name = |id: u64| state.by_id.get(&id).and_then(|object| object.name.clone());
        RelatedObjects { objects: ids().skip(skip).take(take).map(|id| (id, name(id))).collect(), total: ids().count() }
    }

    /// Returns up to `limit` groups that have `id` as a direct child asset.
    #[must_use]
    pub fn parent_groups(&self, id: u64, limit: usize) -> Vec<Ancestor> {
        let state = self.read();
        let parents = state.links(id).into_iter().flat_map(|links| &links.parents);
        let groups = parents.filter_map(|(kind, id)| {
            let parent = state.by_id.get(id).filter(|parent| *kind == LinkKind::Assets && parent.is_group)?;
            Some(Ancestor { kind: *kind, id: *id, name: parent.name.clone() })
        });
        groups.take(limit).collect()
    }

    /// Returns up to `limit` ancestors of `id`, nearest first. An ancestor that is reached over several kinds of links
    /// appears once per kind.
    #[must_use]
    pub fn ancestors(&self, id: u64, limit: usize) -> Vec<Ancestor> {
        let state = self.read();
        let (mut visited, mut reported) = (HashSet::from([id]), HashSet::new());
        let (mut queue, mut found) = (VecDeque::from([id]), Vec::new());
        while let Some(child) = queue.pop_front() {
            for (kind, parent) in state.links(child).into_iter().flat_map(|links| &links.parents) {
                if found.len() == limit {
                    return found;
                }
                if *parent != id && reported.insert((*kind, *parent)) {
                    let name = state.by_id.get(parent).and_then(|object| object.name.clone());
                    found.push(Ancestor { kind: *kind, id: *parent, name });
                }
                if visited.insert(*parent) {
                    queue.push_back(*parent);
                }
            }
        }
        found
    }

    /// Returns the ids of all ancestors over all kinds of links, without duplicates and without `id` itself.
    ///
    /// # Errors
    /// If there are more than `limit`.
    pub fn ancestor_ids(&self, id: u64, limit: usize) -> Result<Vec<u64>, TraversalLimitExceeded> {
        self.read().traverse(id, &LinkKind::ALL, limit, &[], |links| &links.parents)
    }

    /// Returns the ids of all descendants over these kinds of links, without duplicates and without `id` itself.
    ///
    /// # Errors
    /// If there are more than `limit`.
    pub fn descendant_ids(
        &self,
        id: u64,
        kinds: &[LinkKind],
        limit: usize,
    ) -> Result<Vec<u64>, TraversalLimitExceeded> {
        self.read().traverse(id, kinds, limit, &[], |links| &links.children)
    }

    /// Like [`InventoryIndex::descendant_ids`] for all kinds of links, but skips `excluded` and objects that are only
    /// reachable through them.
    ///
    /// # Errors
    /// If there are more than `limit`.
    pub fn descendant_ids_except(
        &self,
        id: u64,
        excluded: &[u64],
        limit: usize,
    ) -> Result<Vec<u64>, TraversalLimitExceeded> {
        self.read().traverse(id, &LinkKind::ALL, limit, excluded, |links| &links.children)
    }

    fn read(&self) -> RwLockReadGuard<'_, IndexState> {
        self.state.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, IndexState> {
        self.state.write()
    }

    /// Returns a check whether a message's source is the id of an object that does not exist.
    pub fn deleted_source_check(self: &Arc<Self>) -> impl Fn(&Tenant, &SourceId) -> bool + use<> {
        let index = self.clone();
        move |tenant: &Tenant, source: &SourceId| source.as_str().parse().is_ok_and(|id| !index.exists(tenant, id))
    }
}

impl SourceDirectory for InventoryIndex {
    fn external_id(&self, tenant: &Tenant, source: &str) -> Option<String> {
        let id = source.parse().ok().filter(|id| self.exists(tenant, *id))?;
        self.read().external_ids.main_id(tenant, id).map(str::to_owned)
    }

    fn name(&self, tenant: &Tenant, source: &str) -> Option<String> {
        let id = source.parse().ok().filter(|id| self.exists(tenant, *id))?;
        Self::name(self, id).map(|name| name.to_string())
    }

    fn former_external_id(&self, tenant: &Tenant, source: &str, message_id: Option<u64>) -> Option<String> {
        self.former_addresses.find(tenant, source.parse().ok()?, message_id)
    }

    fn site(&self, tenant: &Tenant, external_id: &str) -> Option<String> {
        self.site_prefixes.site_of(tenant, external_id).map(str::to_owned)
    }
}

impl IndexState {
    fn links(&self, id: u64) -> Option<&ObjectLinks> {
        self.by_id.get(&id)?.links.as_deref()
    }

    fn links_mut(&mut self, id: u64) -> Option<&mut ObjectLinks> {
        Some(self.by_id.get_mut(&id)?.links.get_or_insert_default())
    }

    fn adjust_link_count(&mut self, id: u64, delta: isize) {
        if let Some(object) = self.by_id.get(&id)
            && let Some(counts) = self.counts.get_mut(&object.tenant)
        {
            counts.links = counts.links.saturating_add_signed(delta);
        }
    }

    fn unlink(&mut self, kind: LinkKind, parent: u64, child: u64) {
        if self.links_mut(parent).is_some_and(|links| links.children.remove(&(kind, child))) {
            self.adjust_link_count(parent, -1);
        }
        if let Some(links) = self.links_mut(child) {
            links.parents.remove(&(kind, parent));
        }
        for id in [parent, child] {
            if let Some(object) = self.by_id.get_mut(&id) {
                object.links.take_if(|links| links.children.is_empty() && links.parents.is_empty());
            }
        }
    }

    fn traverse(
        &self,
        from: u64,
        kinds: &[LinkKind],
        limit: usize,
        excluded: &[u64],
        neighbors: impl Fn(&ObjectLinks) -> &BTreeSet<(LinkKind, u64)>,
    ) -> Result<Vec<u64>, TraversalLimitExceeded> {
        let Some(links) = self.links(from) else { return Ok(Vec::new()) };
        let mut seen = HashSet::from([from]);
        seen.extend(excluded);
        let mut found = Vec::new();
        let mut cursor = 0;
        let mut links = Some(links);
        loop {
            for (kind, id) in links.into_iter().flat_map(&neighbors) {
                if kinds.contains(kind) && seen.insert(*id) {
                    if found.len() == limit {
                        return Err(TraversalLimitExceeded);
                    }
                    found.push(*id);
                }
            }
            let Some(id) = found.get(cursor) else { return Ok(found) };
            links = self.links(*id);
            cursor += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    fn build_index(count: u64) -> InventoryIndex {
        let inventory = InventoryIndex::default();
        for id in 1..=count {
            inventory.insert(&"t".into(), id, Some(&format!("object {id}")));
        }
        inventory
    }

    fn sorted(mut ids: Vec<u64>) -> Vec<u64> {
        ids.sort_unstable();
        ids
    }

    #[test]
    fn objects_belong_to_one_tenant() {
        let inventory = build_index(1);
        inventory.insert(&"u".into(), 2, None);
        assert!(
            inventory.exists(&"t".into(), 1) && !inventory.exists(&"u".into(), 1) && inventory.exists(&"u".into(), 2)
        );
        assert_eq!(
            (inventory.name(1).as_deref(), inventory.name(2), inventory.name(3)),
            (Some("object 1"), None, None)
        );
        inventory.insert(&"t".into(), 1, Some("new"));
        assert_eq!(inventory.name(1).as_deref(), Some("new"));
        assert_eq!(inventory.counts(&"t".into()), InventoryCounts { objects: 1, links: 0 });
        inventory.remove(1);
        assert!(!inventory.exists(&"t".into(), 1));
        assert_eq!(inventory.counts(&"t".into()), InventoryCounts::default());
    }

    #[test]
    fn relations_are_paged_by_kind() {
        let inventory = build_index(5);
        for (kind, child) in
            [(LinkKind::Assets, 5), (LinkKind::Devices, 3), (LinkKind::Assets, 4), (LinkKind::Assets, 2)]
        {
            inventory.link(kind, 1, child);
            inventory.link(kind, 1, child);
        }
        let relation = |side, kind| Relation { side, kind };
        let named = |ids: &[u64]| ids.iter().map(|id| (*id, Some(format!("object {id}").into()))).collect();
        let assets = relation(LinkSide::Children, LinkKind::Assets);
        assert_eq!(inventory.related(1, assets, 1, 1), RelatedObjects { objects: named(&[4]), total: 3 });
        assert_eq!(inventory.related(1, assets, 0, 9), RelatedObjects { objects: named(&[2, 4, 5]), total: 3 });
        assert_eq!(inventory.related(3, relation(LinkSide::Parents, LinkKind::Devices), 0, 9).objects, named(&[1]));
        assert_eq!(
            inventory.related(3, relation(LinkSide::Parents, LinkKind::Assets), 0, 9),
            RelatedObjects::default()
        );
        assert_eq!((inventory.child_count(1), inventory.counts(&"t".into()).links), (4, 4));
        inventory.unlink(LinkKind::Assets, 1, 4);
        inventory.unlink(LinkKind::Assets, 1, 3);
        assert!(!inventory.is_child(LinkKind::Assets, 1, 4) && inventory.is_child(LinkKind::Devices, 1, 3));
        assert_eq!((inventory.child_count(1), inventory.counts(&"t".into()).links), (3, 3));
    }

    #[test]
    fn ancestors_carry_the_link_kind() {
        let inventory = build_index(5);
        // 5 > 4 (asset) > 3 (device) > 1 (device). 1 is also an asset of 4, and 2 is an addition of 1.
        for (kind, parent, child) in [
            (LinkKind::Assets, 5, 4),
            (LinkKind::Devices, 4, 3),
            (LinkKind::Devices, 3, 1),
            (LinkKind::Assets, 4, 1),
            (LinkKind::Additions, 1, 2),
        ] {
            inventory.link(kind, parent, child);
        }
        let ids = |found: Vec<Ancestor>| found.iter().map(|ancestor| (ancestor.kind, ancestor.id)).collect::<Vec<_>>();
        let all = [(LinkKind::Devices, 3), (LinkKind::Assets, 4), (LinkKind::Devices, 4), (LinkKind::Assets, 5)];
        assert_eq!(ids(inventory.ancestors(1, 9)), all);
        assert_eq!(ids(inventory.ancestors(1, 2)), all[..2]);
        assert_eq!(inventory.ancestors(1, 1)[0].name.as_deref(), Some("object 3"));
        inventory.link(LinkKind::Devices, 1, 5);
        assert_eq!(ids(inventory.ancestors(1, 9)), all, "a cycle does not make it its own ancestor");
        assert_eq!(inventory.parent_groups(1, 9), []);
        for id in [3, 4] {
            inventory.set_group(id, true);
        }
        assert_eq!(ids(inventory.parent_groups(1, 9)), [(LinkKind::Assets, 4)], "only asset links count for groups");
    }

    #[test]
    fn traversals_are_limited() {
        let inventory = build_index(1000);
        for id in 1..1000 {
            inventory.link(LinkKind::Additions, id, id + 1);
        }
        assert_eq!(inventory.ancestor_ids(1000, 999).map(|ids| ids.len()), Ok(999));
        assert_eq!(inventory.ancestor_ids(1000, 998), Err(TraversalLimitExceeded));
        assert_eq!(inventory.descendant_ids(1, &LinkKind::ALL, 999).map(|ids| ids.len()), Ok(999));
        assert_eq!(inventory.descendant_ids(1, &LinkKind::ALL, 998), Err(TraversalLimitExceeded));
        assert_eq!(inventory.descendant_ids(1, &[LinkKind::Devices, LinkKind::Assets], 998), Ok(vec![]));
        inventory.link(LinkKind::Devices, 1000, 1);
        assert_eq!(inventory.ancestor_ids(1, 999).map(sorted), Ok((2..=1000).collect()), "a cycle ends where it began");
        inventory.link(LinkKind::Assets, 3, 9);
        assert_eq!(
            inventory.descendant_ids_except(1, &[5, 7], 999).map(sorted),
            Ok([&[2, 3, 4][..], &(9..=1000).collect::<Vec<_>>()].concat())
        );
    }

    /// Computes the objects reachable from `from` by iterating over all links until a fixed point.
    fn transitive_closure(links: &BTreeSet<(LinkKind, u64, u64)>, from: u64, upwards: bool) -> Vec<u64> {
        let mut reached = BTreeSet::from([from]);
        loop {
            let before = reached.len();
            for (_, parent, child) in links {
                let (near, far) = if upwards { (child, parent) } else { (parent, child) };
                if reached.contains(near) {
                    reached.insert(*far);
                }
            }
            if reached.len() == before {
                break;
            }
        }
        reached.remove(&from);
        reached.into_iter().collect()
    }

    proptest! {
        #[test]
        fn traversals_match_a_naive_closure(
            steps in prop::collection::vec((0..4_u8, 0..3_usize, 1..=8_u64, 1..=8_u64), 0..40),
        ) {
            let inventory = build_index(8);
            let mut links = BTreeSet::new();
            for (step, kind, parent, child) in steps {
                let kind = LinkKind::ALL[kind];
                match step {
                    0 => {
                        inventory.unlink(kind, parent, child);
                        links.remove(&(kind, parent, child));
                    }
                    1 if parent == child => {
                        inventory.remove(parent);
                        inventory.insert(&"t".into(), parent, None);
                        links.retain(|(_, a, b)| *a != parent && *b != parent);
                    }
                    _ => {
                        inventory.link(kind, parent, child);
                        links.insert((kind, parent, child));
                    }
                }
                prop_assert_eq!(inventory.counts(&"t".into()), InventoryCounts { objects: 8, links: links.len() });
                for id in 1..=8 {
                    prop_assert_eq!(
                        inventory.ancestor_ids(id, 8).map(sorted),
                        Ok(transitive_closure(&links, id, true))
                    );
                    prop_assert_eq!(
                        inventory.descendant_ids(id, &LinkKind::ALL, 8).map(sorted),
                        Ok(transitive_closure(&links, id, false))
                    );
                }
            }
        }
    }
}
