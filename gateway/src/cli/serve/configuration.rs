//! Reads and checks what `serve` is configured with, before it changes anything.
//!
//! A failed check does not stop the others, so that one start shows all errors. Ports are bound later, because with an
//! invalid configuration they might be the wrong ones.

use std::path::Path;

use anyhow::{Context as _, anyhow};
use tidegate_backup::Recipient;
use tidegate_base::config::Config;
use tidegate_base::process::current_process::environment;
use tidegate_base::tls;
use tidegate_feature::Features;

use super::args::ServeArgs;
use super::errors::StartErrors;
use super::listener_tls::ListenerTls;
use super::listeners::{check_addresses, close_plain_http};
use super::site_file;
use super::site_file::{SiteFilePaths, StartupSiteFile};

/// A configuration without errors, and the files that it names.
pub(super) struct CheckedConfig {
    pub(super) config: Config,
    pub(super) tls: ListenerTls,
    pub(super) site: Option<StartupSiteFile>,
}

pub(super) fn load(
    args: &ServeArgs,
    site_file_paths: &SiteFilePaths,
    features: Features,
) -> anyhow::Result<CheckedConfig> {
    // These options change defaults, so they cannot be applied afterwards like the others.
    let lan = args.lan.then(|| ("TIDEGATE_NETWORK__LAN".to_owned(), "true".to_owned()));
    let tls = args.tls.then(|| ("TIDEGATE_NETWORK__TLS".to_owned(), "true".to_owned()));
    let variables = environment().chain(lan).chain(tls);
    let (mut config, invalid_keys) = Config::load_valid_keys(&features.settings(), args.config.as_deref(), variables)?;
    config.http.addr = args.http.unwrap_or(config.http.addr);
    config.http.https_addr = args.https.unwrap_or(config.http.https_addr);
    config.mqtt.addr = args.mqtt.or(config.mqtt.addr);
    config.mqtt.mqtts_addr = args.mqtts.or(config.mqtt.mqtts_addr);

    let mut errors = StartErrors::default();
    for error in invalid_keys {
        errors.add(error.into());
    }
    if config.network.tls {
        close_plain_http(&mut config, features, &mut errors);
    }
    check_addresses(&config, features, &mut errors);
    let tls = ListenerTls::load(&config, features, args.data.join(tidegate_store::FILE_NAME).exists(), &mut errors);
    let is_in_data_dir =
        |directory: &Path| Some(directory.canonicalize().ok()?.starts_with(args.data.canonicalize().ok()?));
    if config.backup.directory.as_deref().and_then(is_in_data_dir) == Some(true) {
        errors.add(anyhow!("backup.directory is inside the data directory; choose one on another disk"));
    }
    if let Some(recipient) = &config.backup.recipient {
        errors.check(recipient.parse::<Recipient>().context("backup.recipient"));
    }
    for error in features.iter().flat_map(|feature| feature.check_settings(&config)) {
        errors.add(error);
    }
    if let Some(ca) = &config.push.ca {
        errors.check(tls::connector("push.ca", Some(ca)));
    }
    if let Some(path) = config.plugins.builtin_dir.as_ref().filter(|path| !path.is_dir()) {
        errors.add(anyhow!("plugins.builtin_dir: {} is not a directory", path.display()));
    }
    let site = errors.check(site_file::read(site_file_paths, &config, &args.data)).flatten();
    errors.into_result()?;
    Ok(CheckedConfig { config, tls, site })
}
