//! The host side of the interfaces `connection` and `secrets`.

use std::time::Duration;

use tidegate_base::json::is_too_long;
use wasmtime::{Result, ensure};

use super::state::DriverHost;
use crate::host::functions::HostState;
use crate::sandbox::bindings::driver::tidegate::plugin::{connection, secrets};

const MAX_DELAY: Duration = Duration::from_secs(3_600);
const MAX_REMEMBERED_BYTES: usize = 8 << 10;
const MAX_SECRETS: usize = 8;

impl connection::Host for HostState {
    fn address(&mut self) -> Result<String> {
        Ok(self.driver.host().map_or("", DriverHost::address).to_owned())
    }

    fn now(&mut self) -> Result<i64> {
        Ok(self.driver.host().map_or(0, DriverHost::now_ms))
    }

    fn delay_next(&mut self, seconds: u32) -> Result<()> {
        if let Some(host) = &self.driver.host {
            host.delay_next(Duration::from_secs(seconds.into()).min(MAX_DELAY));
        }
        Ok(())
    }

    fn remember(&mut self, text: String) -> Result<()> {
        ensure!(text.len() <= MAX_REMEMBERED_BYTES, "more than {MAX_REMEMBERED_BYTES} bytes to remember");
        if let Some(host) = &self.driver.host {
            host.remember(text);
        }
        Ok(())
    }

    fn recall(&mut self) -> Result<String> {
        Ok(self.driver.host().map(DriverHost::recall).unwrap_or_default())
    }

    fn reconnect(&mut self) -> Result<()> {
        self.driver.call.wants_reconnect = true;
        Ok(())
    }
}

impl secrets::Host for HostState {
    fn declare(&mut self, setting: String) -> Result<()> {
        self.change_command_support(|support| {
            if support.secret_settings.len() == MAX_SECRETS || is_too_long(&setting) {
                return Err(format!("a driver can have at most {MAX_SECRETS} secrets, with names of 256 characters"));
            }
            support.secret_settings.push(setting);
            Ok(())
        });
        Ok(())
    }

    fn reveal(&mut self, setting: String) -> Result<Result<Option<String>, String>> {
        Ok(self.driver.host().map(|host| host.secret(&setting).map(str::to_owned)))
    }
}
