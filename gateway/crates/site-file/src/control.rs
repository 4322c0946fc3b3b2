//! The changes of a site file that decide what rules read and do: device settings, inputs, `[site]` and the rules.
//! They are one commit, so rules never run on half of a file. That includes deletions.

use tidegate_core::devices::settings::changes::SettingsEdit;
use tidegate_core::error::ApiError;
use tidegate_core::prepared_change::PreparedChange;
use tidegate_core::site::SiteSettings;
use tidegate_feature::Gateway;
use tidegate_input::command::InputLoss;
use tidegate_input::{InputDefinition, InputEdit};
use tidegate_rules::runtime::RuleEdit;
use tidegate_rules::spec::RuleSpec;
use tidegate_server::http::caller::Caller;

use super::planned_plugin::PlannedPluginRef;

/// The changes that share the commit of the rules. Their plugins may not be stored yet.
#[derive(Default)]
pub(super) struct ControlPlan {
    /// Their descriptions.
    pub(super) changes: Vec<String>,
    pub(super) device_settings: SettingsEdit,
    pub(super) inputs: Vec<(InputDefinition, PlannedPluginRef)>,
    pub(super) disabled_inputs: Vec<InputDefinition>,
    pub(super) deleted_inputs: Vec<String>,
    /// What the changes of inputs may take from the rules. It is secured before the first step of the file.
    pub(super) input_losses: Vec<InputLoss>,
    pub(super) site: Option<SiteSettings>,
    pub(super) rules: Vec<(String, RuleSpec, Option<PlannedPluginRef>)>,
    pub(super) deleted_rules: Vec<String>,
}

impl ControlPlan {
    /// False if a device may have to be renamed, which takes another commit.
    pub(super) fn is_one_commit(&self) -> bool {
        self.device_settings.puts.iter().all(|(_, settings)| settings.name.is_none())
    }

    /// Call this once the plugins are stored, and under the setup lock.
    pub(super) async fn commit(self, app: &Gateway, caller: &Caller) -> Result<(), ApiError> {
        let user = &caller.principal;
        let mut input_edit = InputEdit { puts: self.disabled_inputs, deletions: self.deleted_inputs };
        for (mut definition, decoder) in self.inputs {
            definition.spec.decoder = decoder.resolve(app, &user.tenant).await?;
            input_edit.puts.push(definition);
        }
        let mut rule_edit = RuleEdit { puts: Vec::new(), deletions: self.deleted_rules, settings: self.site };
        for (name, mut spec, plugin) in self.rules {
            if let Some(plugin) = plugin {
                spec.plugin = Some(plugin.resolve(app, &user.tenant).await?);
            }
            rule_edit.puts.push((name, spec));
        }

        let mut inputs = app.inputs.prepare(user, input_edit).await?;
        let mut device_settings = self.device_settings.prepare(app, caller).await?;
        let mut others: [&mut dyn PreparedChange; 2] = [&mut device_settings, &mut inputs];
        let committed = app.rules.edit_with(user, rule_edit, &mut others).await;
        inputs.resume().await;
        committed?;
        device_settings.rename_devices().await
    }
}
