//! The options of `tidegate serve`.

use std::path::PathBuf;

use tidegate_base::config::ListenAddr;
use tidegate_base::process::data_dir;

/// `tidegate serve`
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ServeArgs {
    /// Configuration file (TOML); docs/reference/configuration.md lists every key
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Site file (TOML) to apply at startup, as `tidegate apply` does (default: the value of TIDEGATE_SITE)
    #[arg(long, value_name = "FILE")]
    pub(crate) site: Option<PathBuf>,
    /// File (TOML) with this gateway's values for the site file's variables (default: the value of TIDEGATE_VARIABLES)
    #[arg(long, value_name = "FILE")]
    pub(crate) variables: Option<PathBuf>,
    /// Directory for the database, keys and compiled plugins; created if missing
    #[arg(long, value_name = "DIR", default_value = data_dir::DEFAULT_DATA_DIR)]
    pub(crate) data: PathBuf,
    /// Open MQTT (port 1883), the console and the API (port 8080) to the network; unencrypted without --tls
    #[arg(long)]
    pub(crate) lan: bool,
    /// Serve HTTPS (port 8443) and MQTT over TLS (port 8883), with a local CA unless http.tls_cert is set, and close
    /// plain HTTP to the network
    #[arg(long)]
    pub(crate) tls: bool,
    /// Address of the HTTP listener, or off (default: 127.0.0.1:8080); port 0 picks a free port
    #[arg(long, value_name = "ADDR")]
    pub(crate) http: Option<ListenAddr>,
    /// Address of the HTTPS listener, or off; requires --tls or http.tls_cert
    #[arg(long, value_name = "ADDR")]
    pub(crate) https: Option<ListenAddr>,
    /// Address of the MQTT listener, or off (default: 127.0.0.1:1883, if that port is free)
    #[arg(long, value_name = "ADDR")]
    pub(crate) mqtt: Option<ListenAddr>,
    /// Address of the MQTT over TLS listener, or off; requires --tls or http.tls_cert
    #[arg(long, value_name = "ADDR")]
    pub(crate) mqtts: Option<ListenAddr>,
    /// Write the listening addresses to this file as JSON once the gateway is ready
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// On the first start, write the administrator's login to this file as shell variables instead of printing the
    /// password
    #[arg(long, value_name = "FILE")]
    pub(crate) login_file: Option<PathBuf>,
}

impl Default for ServeArgs {
    fn default() -> Self {
        Self {
            config: None,
            site: None,
            variables: None,
            data: data_dir::DEFAULT_DATA_DIR.into(),
            lan: false,
            tls: false,
            http: None,
            https: None,
            mqtt: None,
            mqtts: None,
            ready_file: None,
            login_file: None,
        }
    }
}
