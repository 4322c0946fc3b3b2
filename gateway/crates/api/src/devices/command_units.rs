//! Completes the settings of a device with the units that its commands declare.

use tidegate_base::message::Tenant;
use tidegate_base::units::Conversion;
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::devices::settings::changes::SettingsTarget;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_plugin::SettableKind;

/// A setpoint whose readings name no unit has that of its command, so its first `unit` converts them.
pub async fn assume_units_of_commands(
    app: &Gateway,
    tenant: &Tenant,
    target: &SettingsTarget,
    settings: &mut DeviceSettings,
) -> Result<(), ApiError> {
    let Some(device) = target.device else { return Ok(()) };
    for (name, value) in &mut settings.values {
        let Some(shown) = value.unit.as_deref() else { continue };
        if value.assumed_unit.is_some() || !app.device_settings.of_value(tenant, device, name).unit_of("").is_empty() {
            continue;
        }
        let Some(route) = app.inputs.command_route(tenant, device, name).await? else { continue };
        if let SettableKind::Number { unit: Some(unit), .. } = route.settable.kind
            && matches!(Conversion::between(&unit, shown), Conversion::Linear { .. })
        {
            value.assumed_unit = Some(unit);
        }
    }
    Ok(())
}
