//! `tidegate import modbus`: converts another program's Modbus configuration into register maps. It needs no gateway.
//!
//! A wrong number is worse than a missing one. So each format lists the fields that it understands, and an entry with
//! any other field is left out.

mod conversion;
mod fields;
mod formats;
mod map;
mod register;
mod site_file;
mod yaml;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::Args;

use self::map::UnitMap;
use crate::cli::terminal::{eprint, print, print_text};

#[derive(Args, Debug)]
pub(super) struct ModbusImportOptions {
    /// Home Assistant's YAML, a Solarman profile or Telegraf's configuration
    file: PathBuf,
    /// Write a file for each unit into this directory, instead of printing the map
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// The model in a Solarman profile that covers several, counted from 0
    #[arg(long, value_name = "NUMBER")]
    variant: Option<u8>,
}

pub(super) fn run(options: &ModbusImportOptions) -> anyhow::Result<()> {
    let conversion = formats::convert(&options.file, options.variant)
        .with_context(|| format!("cannot convert {}", options.file.display()))?;
    for line in conversion.report() {
        eprint(&line);
    }
    let connections = conversion.finish();
    let maps: Vec<_> = connections.iter().flat_map(|connection| &connection.units).map(|(_, map)| map).collect();
    match (maps.as_slice(), &options.output) {
        ([], _) => bail!("{} has no register that can be converted", options.file.display()),
        (maps, Some(folder)) => {
            write_files(maps, folder)?;
            eprint("No register is writable until you add a column `writable`.");
            eprint("Add this to a site file in the current folder, and replace any words in capitals:");
            print(&site_file::lines(&connections, folder))
        }
        ([map], None) => print_text(map.to_csv().trim_end()),
        (maps, None) => bail!("the file describes {} units; add --output FOLDER to get a map for each", maps.len()),
    }
}

/// Overwrites nothing, because users edit their maps.
fn write_files(maps: &[&UnitMap], folder: &Path) -> anyhow::Result<()> {
    let paths: Vec<_> = maps.iter().map(|map| map.path_in(folder)).collect();
    for path in &paths {
        ensure!(!path.exists(), "{} exists; remove it, or choose another folder", path.display());
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    for (map, path) in maps.iter().zip(&paths) {
        let written = File::create_new(path).and_then(|mut file| file.write_all(map.to_csv().as_bytes()));
        written.with_context(|| format!("cannot write {}", path.display()))?;
        eprint(&format!("Wrote {}", path.display()));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
