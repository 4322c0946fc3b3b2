//! The executable and the environment of this process.

use std::io;
use std::path::PathBuf;

/// The environment variables that are valid UTF-8. Others cannot be settings.
pub fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)))
}

/// A path to the running executable, which stays valid even if an upgrade has replaced the file.
pub fn executable_path() -> io::Result<PathBuf> {
    let proc_path = PathBuf::from("/proc/self/exe");
    if proc_path.exists() { Ok(proc_path) } else { std::env::current_exe() }
}

/// The value of an environment variable, unless it is empty.
pub fn read_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
