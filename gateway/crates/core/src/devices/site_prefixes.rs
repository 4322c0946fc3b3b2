//! Reserves the external ids `SITE:device:ID` for the sites that are enrolled at this gateway.

use std::collections::HashSet;

use parking_lot::RwLock;
use tidegate_base::message::Tenant;

/// What stands between a site's name, which has no colon, and the id that a device has at that site.
pub const SITE_SEPARATOR: &str = ":device:";

/// The names of the enrolled sites.
#[derive(Debug, Default)]
pub struct SitePrefixes(RwLock<HashSet<(Tenant, String)>>);

impl SitePrefixes {
    /// From now on, only the site may use its prefix.
    pub fn reserve(&self, tenant: &Tenant, site: &str) {
        self.0.write().insert((tenant.clone(), site.to_owned()));
    }

    /// Ends the reservation.
    pub fn release(&self, tenant: &Tenant, site: &str) {
        self.0.write().remove(&(tenant.clone(), site.to_owned()));
    }

    /// Whether the tenant has a site.
    pub(crate) fn has_any(&self, tenant: &Tenant) -> bool {
        self.0.read().iter().any(|(owner, _)| owner == tenant)
    }

    /// Whether the external id belongs to an enrolled site.
    pub fn covers(&self, tenant: &Tenant, external_id: &str) -> bool {
        self.site_of(tenant, external_id).is_some()
    }

    /// Fails if the external id belongs to an enrolled site.
    pub fn check(&self, tenant: &Tenant, external_id: &str) -> Result<(), String> {
        let Some(site) = self.site_of(tenant, external_id) else { return Ok(()) };
        Err(format!(
            "the external id '{external_id}' is reserved for the site {site}; use an id that does not begin with \
             '{site}{SITE_SEPARATOR}'"
        ))
    }

    /// Inputs ask for every message, so an ordinary id takes no lock.
    pub(super) fn site_of<'a>(&self, tenant: &Tenant, external_id: &'a str) -> Option<&'a str> {
        let (site, rest) = external_id.split_at(external_id.find(':')?);
        (rest.starts_with(SITE_SEPARATOR) && self.0.read().contains(&(tenant.clone(), site.to_owned()))).then_some(site)
    }
}
