//! Finds the link through which the site accepts revisions.

use tidegate_feature::Gateway;
use tidegate_server::access::DEFAULT_TENANT;

use super::SiteRevisions;
use crate::link::LinkHandle;

/// The id of the output that the configuration accepts revisions from.
pub(super) fn link_output(app: &Gateway) -> Option<u64> {
    let name = app.config.rollouts.accept_from.as_deref()?;
    let outputs = app.outputs.list(&DEFAULT_TENANT.into());
    outputs.iter().find(|output| *output.consumer == *name && output.settings().target.is_site_link()).map(|it| it.id)
}

pub(super) fn link(app: &Gateway) -> Option<LinkHandle> {
    app.state::<SiteRevisions>().links.get()?.get(link_output(app)?)
}
