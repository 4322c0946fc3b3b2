//! Reads and checks what `serve` is configured with, before it changes anything.
//!
//! A failed check does not stop the others, so that one start shows all errors. Ports are bound later, because with an
//! invalid configuration they might be the wrong ones.

use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use tidegate_backup::Recipient;
use tidegate_base::config::{Config, NgsiAuth};
use tidegate_base::process::current_process::environment;
use tidegate_base::tls;

use super::args::ServeArgs;
use super::errors::StartErrors;
use super::listener_tls::ListenerTls;
use super::listeners::{check_addresses, close_plain_http};
use super::site_file::{self, SiteFilePaths, StartupSiteFile};

/// A configuration without errors, and the files that it names.
pub(super) struct CheckedConfig {
    pub(super) config: Config,
    pub(super) tls: ListenerTls,
    pub(super) site: Option<StartupSiteFile>,
}

pub(super) fn load(args: &ServeArgs, site_file_paths: &SiteFilePaths) -> anyhow::Result<CheckedConfig> {
    // These options change defaults, so they cannot be applied afterwards like the others.
    let lan = args.lan.then(|| ("TIDEGATE_NETWORK__LAN".to_owned(), "true".to_owned()));
    let tls = args.tls.then(|| ("TIDEGATE_NETWORK__TLS".to_owned(), "true".to_owned()));
    let variables = environment().chain(lan).chain(tls);
    let (mut config, invalid_keys) = Config::load_valid_keys(args.config.as_deref(), variables)?;
    config.http.addr = args.http.unwrap_or(config.http.addr);
    config.http.https_addr = args.https.unwrap_or(config.http.https_addr);
    config.mqtt.addr = args.mqtt.or(config.mqtt.addr);
    config.mqtt.mqtts_addr = args.mqtts.or(config.mqtt.mqtts_addr);

    let mut errors = StartErrors::default();
    for error in invalid_keys {
        errors.add(error.into());
    }
    if config.network.tls {
        close_plain_http(&mut config, &mut errors);
    }
    check_addresses(&config, &mut errors);
    let tls = ListenerTls::load(&config, args.data.join(tidegate_store::FILE_NAME).exists(), &mut errors);
    let is_in_data_dir =
        |directory: &Path| Some(directory.canonicalize().ok()?.starts_with(args.data.canonicalize().ok()?));
    if config.backup.directory.as_deref().and_then(is_in_data_dir) == Some(true) {
        errors.add(anyhow!("backup.directory is inside the data directory; choose one on another disk"));
    }
    if let Some(recipient) = &config.backup.recipient {
        errors.check(recipient.parse::<Recipient>().context("backup.recipient"));
    }
    errors.check(check_unauthenticated_ngsi(&config));
    errors.check(config.kafka.check().map_err(|reason| anyhow!(reason)));
    if let Some(ca) = &config.push.ca {
        errors.check(tls::connector("push.ca", Some(ca)));
    }
    errors.check(check_directory("plugins.builtin_dir", config.plugins.builtin_dir.as_deref()));
    errors.check(check_directory("ngsi.contexts", config.ngsi.contexts.as_deref()));
    let site = errors.check(site_file::read(site_file_paths, &config, &args.data)).flatten();
    errors.into_result()?;
    Ok(CheckedConfig { config, tls, site })
}

fn check_directory(key: &str, path: Option<&Path>) -> anyhow::Result<()> {
    if let Some(path) = path {
        ensure!(path.is_dir(), "{key}: {} is not a directory", path.display());
    }
    Ok(())
}

/// Fails if NGSI-LD is served without authentication on a non-loopback address, unless `ngsi.allow_open` is set.
fn check_unauthenticated_ngsi(config: &Config) -> anyhow::Result<()> {
    let addresses = [config.http.addr.socket_addr(), config.http.https_addr.socket_addr()].into_iter().flatten();
    let is_local = addresses.into_iter().all(|addr| addr.ip().to_canonical().is_loopback());
    if config.ngsi.auth == NgsiAuth::None && !is_local && !config.ngsi.allow_open {
        bail!(
            "with ngsi.auth = \"none\", anyone on the network could read and change entities: listen on loopback, use \
             \"basic\", or set ngsi.allow_open = true"
        );
    }
    Ok(())
}
