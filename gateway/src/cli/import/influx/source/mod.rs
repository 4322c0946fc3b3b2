//! Where points come from. Both kinds of source first list their series, and then return each in the order of time.

mod declarations;
mod export;
mod line_reader;
mod query_client;
mod server;
mod spool;
pub(super) mod survey;
#[cfg(test)]
mod tests;
mod wrong_kind;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, ensure};

use self::server::{InfluxServer, ServerReader};
use self::spool::{Spool, SpoolReader};
use self::survey::{SourceSeries, Survey, ValueVisitor};
use super::options::InfluxImportOptions;

pub(super) enum ImportSource {
    Export(Spool),
    Server(Box<InfluxServer>),
}

impl ImportSource {
    /// Adds the selected series to the survey.
    pub(super) async fn open(options: &InfluxImportOptions, survey: &mut Survey) -> anyhow::Result<Self> {
        let name = options.source.as_str();
        if name.contains("://") {
            return Ok(Self::Server(Box::new(InfluxServer::open(options, survey).await?)));
        }
        ensure!(name == "-" || !Path::new(name).is_dir(), wrong_kind::directory_error(name));
        let explain = || format!("{name} is neither a readable file nor a URL like http://127.0.0.1:8086");
        let input: Box<dyn Read> =
            if name == "-" { Box::new(io::stdin()) } else { Box::new(File::open(name).with_context(explain)?) };
        export::read(input, options, survey).map(Self::Export).with_context(|| name.to_owned())
    }

    pub(super) fn read<'a>(&'a self, series: &'a SourceSeries, from_ns: i64) -> anyhow::Result<SeriesReader<'a>> {
        Ok(match self {
            Self::Export(spool) => SeriesReader::Export(spool.read(series.id, from_ns)?),
            Self::Server(server) => SeriesReader::Server(server.read(series, from_ns)),
        })
    }
}

pub(super) enum SeriesReader<'a> {
    Export(SpoolReader<'a>),
    Server(ServerReader<'a>),
}

impl SeriesReader<'_> {
    /// Visits all values of the next points, and returns whether there may be more.
    pub(super) async fn read_page(&mut self, visit: &mut ValueVisitor<'_>) -> anyhow::Result<bool> {
        match self {
            Self::Export(reader) => reader.read_page(visit),
            Self::Server(reader) => reader.read_page(visit).await,
        }
    }
}
