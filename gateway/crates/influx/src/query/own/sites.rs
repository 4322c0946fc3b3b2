//! Attributes devices to their sites, so that a site with too many names or series gives way to the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tidegate_core::App;
use tidegate_core::devices::site_prefixes::SITE_SEPARATOR;

/// The site in a device's external id. The id is also there after the site has been revoked or removed.
pub(super) fn site_of(app: &App, device: u64) -> Option<String> {
    let mut site = None;
    app.inventory.for_each_external_id(device, |id| {
        if let Some((name, _)) = id.split_once(SITE_SEPARATOR).filter(|(name, _)| !name.contains(':')) {
            site.get_or_insert_with(|| name.to_owned());
        }
    });
    site
}

/// Whether the device belongs to one of `sites`.
pub(super) fn is_of_sites(app: &App, device: u64, sites: &BTreeSet<String>) -> bool {
    !sites.is_empty() && site_of(app, device).is_some_and(|site| sites.contains(&site))
}

/// Sums what each device uses by its site. The largest site comes first.
pub(super) fn usage_by_site(app: &App, by_device: &BTreeMap<u64, usize>) -> Vec<(String, usize)> {
    let mut by_site = BTreeMap::<String, usize>::new();
    for (device, usage) in by_device {
        if let Some(site) = site_of(app, *device) {
            *by_site.entry(site).or_default() += usage;
        }
    }
    let mut sorted = Vec::from_iter(by_site);
    sorted.sort_by_key(|(_, usage)| Reverse(*usage));
    sorted
}
