//! Loads the plugins of a subscription: the built-in ones that implement `typeFilter` and `fragmentsToCopy`, and those
//! that it names.
//!
//! Those two fields always run as plugins, so their grammar is implemented only there.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::json::InvalidInput;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::{PluginSettings, SubscriptionExtension};
use tidegate_engine::subscription_plugin_loader::{
    LoadMode, PluginLoadError, SubscriptionPluginLoader, reject_processors,
};
use tidegate_plugin::{BuiltInPlugin, PluginInstance, UseItem, World};

use super::subscription::Subscription;

/// Builds the engine's route for a subscription, with all plugins configured. Unspecified plugin versions are resolved.
pub fn build_route<'a>(
    loader: SubscriptionPluginLoader<'a>,
    subscription: &'a Subscription,
    mut extension: SubscriptionExtension,
) -> BoxFuture<'a, Result<SubscriptionRoute, PluginLoadError>> {
    Box::pin(async move {
        let mut filters = Vec::new();
        if let Some(text) = &subscription.type_filter {
            let plugin = loader.registry.plugins().built_in(BuiltInPlugin::TypeFilter);
            // The plugin itself names the field in its errors.
            filters.push(loader.configure(plugin, text, use_item(subscription), "").await?);
        }
        let implicit_filters = filters.len();
        filters.extend(
            loader.load_list(World::Filter, &mut extension.filters, use_item(subscription), "tidegate.filters").await?,
        );
        let transforms = load_transforms(loader, subscription, &mut extension).await?;
        if subscription.non_persistent {
            reject_processors(&transforms, "which needs a persistent queue; remove 'nonPersistent'")?;
        }
        let topic = Arc::new(TopicKey {
            tenant: loader.tenant.clone(),
            name: subscription.subscription.as_str().into(),
            non_persistent: subscription.non_persistent,
        });
        let canary = extension.canary.take();
        let route = SubscriptionRoute {
            id: subscription.id,
            topic,
            extension,
            filters,
            implicit_filters,
            transforms,
            metadata: None,
            canary: None,
            protocol: None,
        };
        let Some(mut canary) = canary else { return Ok(route) };
        let instance = loader.load_canary(use_item(subscription), &mut canary).await?;
        Ok(route.with_canary(canary, instance))
    })
}

fn use_item(subscription: &Subscription) -> UseItem {
    if subscription.may_hold_audit_log() {
        UseItem::AuditOutput(subscription.id)
    } else {
        UseItem::Subscription(subscription.id)
    }
}

/// `fragments-to-copy` runs last, unless the subscription lists it at another position.
async fn load_transforms(
    loader: SubscriptionPluginLoader<'_>,
    subscription: &Subscription,
    extension: &mut SubscriptionExtension,
) -> Result<Vec<PluginInstance>, PluginLoadError> {
    let mut fragments = match &subscription.fragments_to_copy {
        Some(names) => {
            let settings = serde_json::to_string(names).expect("invariant: strings serialize");
            let plugin = loader.registry.plugins().built_in(BuiltInPlugin::FragmentsToCopy);
            Some(loader.configure(plugin, &settings, use_item(subscription), "").await?)
        }
        None => None,
    };
    let mut transforms = Vec::new();
    for (index, plugin_ref) in extension.transforms.iter_mut().enumerate() {
        let field = format!("tidegate.transforms[{index}]");
        transforms.push(if plugin_ref.plugin == BuiltInPlugin::FragmentsToCopy.name() {
            if loader.mode == LoadMode::Strict
                && (plugin_ref.version.is_some() || plugin_ref.settings != PluginSettings::default())
            {
                let text = "stands for 'fragmentsToCopy', and has neither version nor settings of its own";
                return Err(InvalidInput::new(&field, text).into());
            }
            fragments
                .take()
                .ok_or_else(|| InvalidInput::new(&field, "needs fragmentsToCopy, and can be named only once"))?
        } else {
            loader.load(World::Transform, plugin_ref, use_item(subscription), &field).await?
        });
    }
    transforms.extend(fragments);
    Ok(transforms)
}
