//! `tidegate history`: prints the history of values, or writes it to a file.

mod record;

use std::fs::{File, Permissions};
use std::io;
use std::io::{IsTerminal as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::{ArgGroup, Args};
use http_body_util::BodyExt as _;
use hyper::Method;
use tidegate_api::history_query::{FAILURE_PREFIX, HISTORY_PATH, NOTICE_PREFIX, RECORD_PATH};

use super::client::ClientArgs;
use super::serve::signals::ShutdownSignals;
use super::terminal::{eprint, print, print_response, show_progress};

/// One row can take long, if its step covers months of unsealed measurements.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// `tidegate history`
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("summary").args(["step", "month"])))]
pub(crate) struct HistoryArgs {
    /// Values to read, such as inside/temperature
    #[arg(required = true, value_name = "DEVICE/VALUE")]
    values: Vec<String>,
    /// Start of the period: a date, a time, or a duration before now such as 7d (default: the first reading)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// End of the period, which is not included (default: no end)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Summarize the readings of each step, such as 15m, 1h, 1d or 1mo
    #[arg(long)]
    step: Option<String>,
    /// Print a month's record with one row for each day: last, this, or a month such as 2026-12
    #[arg(long, conflicts_with_all = ["from", "to", "limit", "skip_damaged", "format", "output"])]
    month: Option<String>,
    /// Add the time above this limit to the record; give it once, or for each value, with '' for no limit
    #[arg(long, value_name = "NUMBER", requires = "month", conflicts_with = "step", allow_negative_numbers = true)]
    above: Vec<String>,
    /// Add the time below this limit to the record; give it once, or for each value, with '' for no limit
    #[arg(long, value_name = "NUMBER", requires = "month", conflicts_with = "step", allow_negative_numbers = true)]
    below: Vec<String>,
    /// Comma-separated list of mean, average, min, max, sum, count, first, last and increase; give it once, or for each value
    #[arg(long, value_name = "LIST", requires = "summary")]
    aggregate: Vec<String>,
    /// Device of the values, which are then only names; give it once, or once for each value
    #[arg(long)]
    device: Vec<String>,
    /// Fragment of values with ambiguous names; give it once, or once for each value
    #[arg(long)]
    fragment: Vec<String>,
    /// Time zone for dates and steps (default: the gateway's)
    #[arg(long, value_name = "NAME")]
    time_zone: Option<String>,
    /// Stop after this many rows
    #[arg(long, value_name = "ROWS")]
    limit: Option<String>,
    /// Leave out damaged history instead of failing
    #[arg(long)]
    skip_damaged: bool,
    /// Format of the table
    #[arg(long, default_value = "csv", value_parser = ["csv", "json"], ignore_case = true)]
    format: String,
    /// Short for --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Write to this file, which is created or replaced only when the table is complete
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    gateway: ClientArgs,
}

impl HistoryArgs {
    fn path(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        for (name, texts) in [
            ("value", self.values.as_slice()),
            ("device", self.device.as_slice()),
            ("fragment", self.fragment.as_slice()),
            ("aggregate", self.aggregate.as_slice()),
            ("from", self.from.as_slice()),
            ("to", self.to.as_slice()),
            ("step", self.step.as_slice()),
            ("month", self.month.as_slice()),
            ("above", self.above.as_slice()),
            ("below", self.below.as_slice()),
            ("timeZone", self.time_zone.as_slice()),
            ("limit", self.limit.as_slice()),
        ] {
            for text in texts {
                query.append_pair(name, text);
            }
        }
        if self.month.is_some() {
            return format!("{RECORD_PATH}?{}", query.finish());
        }
        query.append_pair("format", if self.json { "json" } else { &self.format });
        query.append_pair("skipDamaged", &self.skip_damaged.to_string());
        query.append_pair("notices", "true");
        format!("{HISTORY_PATH}?{}", query.finish())
    }
}

/// Runs `tidegate history`.
///
/// # Errors
/// Fails unless the whole table has been written.
pub(crate) async fn run(args: HistoryArgs) -> anyhow::Result<()> {
    if args.month.is_some() {
        show_progress("reading the month");
        let response = args.gateway.client()?.call(Method::GET, &args.path()).await;
        show_progress("");
        return print_response(args.json, &response?, record::to_lines);
    }
    let result = match &args.output {
        Some(path) => save(&args, path).await,
        None => download(&args, None).await.map(drop),
    };
    show_progress("");
    if args.skip_damaged && result.is_ok() {
        eprint("note: --skip-damaged omits damaged history; `tidegate status` shows whether there is any");
    }
    result
}

async fn save(args: &HistoryArgs, path: &Path) -> anyhow::Result<()> {
    let name = path.display();
    // The rename would replace a link or a device, such as /dev/stdout.
    let is_special = path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file());
    ensure!(!is_special, "{name} is not a regular file; name another, or leave out --output to print the table");
    let write_error = || format!("cannot write {name}");
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut signals = ShutdownSignals::new()?;
    let permissions = path.metadata().map_or(Permissions::from_mode(0o666), |metadata| metadata.permissions());
    // Deleted on drop.
    let file = tempfile::Builder::new().permissions(permissions).tempfile_in(directory).with_context(write_error)?;
    let lines = tokio::select! {
        lines = download(args, Some(file.as_file())) => lines.with_context(|| format!("{name} was not written"))?,
        () = signals.wait() => bail!("interrupted; {name} was not written"),
    };
    file.as_file().sync_all().with_context(write_error)?;
    file.persist(path).map_err(|error| error.error).with_context(write_error)?;
    eprint(&format!("wrote {lines} lines to {name}"));
    Ok(())
}

/// Finds the notices at the end of CSV. A line of JSON never starts like one.
#[derive(Default)]
struct NoticeSplitter {
    /// Whether a text cell with a line break is open.
    is_quoted: bool,
}

impl NoticeSplitter {
    /// Splits whole lines into those of the table and the notices.
    fn split<'t>(&mut self, text: &'t str) -> (&'t str, &'t str) {
        let mut length = 0;
        for line in text.split_inclusive('\n') {
            if !self.is_quoted && line.starts_with(NOTICE_PREFIX) {
                break;
            }
            self.is_quoted ^= memchr::memchr_iter(b'"', line.as_bytes()).count() % 2 == 1;
            length += line.len();
        }
        text.split_at(length)
    }
}

/// Copies the response to a file or to standard output, and returns the number of lines.
async fn download(args: &HistoryArgs, mut file: Option<&File>) -> anyhow::Result<usize> {
    let mut body = args.gateway.client()?.open_download(Method::GET, &args.path(), Bytes::new()).await?;
    let shows_progress = file.is_some() || !io::stdout().is_terminal();
    let mut progress_shown = Instant::now();
    let mut pending = Vec::new();
    let mut line_count = 0;
    let mut failure = None;
    let mut splitter = NoticeSplitter::default();
    loop {
        match tokio::time::timeout(IDLE_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => pending.extend_from_slice(&frame.into_data().unwrap_or_default()),
            // A proxy can turn an aborted response into one that seems complete.
            Ok(None) if pending.is_empty() && failure.is_none() => return Ok(line_count),
            _ => bail!("the history is incomplete: {}", failure.as_deref().unwrap_or("the connection was lost")),
        }
        let Some(last_break) = memchr::memrchr(b'\n', &pending) else { continue };
        let text = String::from_utf8_lossy(&pending[..=last_break]);
        let (table, notices) = splitter.split(&text);
        let lines: Vec<&str> = table.split_terminator('\n').collect();
        match &mut file {
            Some(file) => file.write_all(table.as_bytes())?,
            None if lines.is_empty() => {}
            None => print(&lines)?,
        }
        for notice in notices.lines().filter_map(|line| line.strip_prefix(NOTICE_PREFIX)) {
            show_progress("");
            eprint(&format!("note: {notice}"));
        }
        line_count += lines.len();
        // A text cell with a line break could start like the failure, but it is followed by a quote.
        let reason = lines.last().and_then(|line| line.strip_prefix(FAILURE_PREFIX));
        failure = reason.filter(|reason| !reason.contains('"')).map(str::to_owned);
        pending.drain(..=last_break);
        if shows_progress && progress_shown.elapsed() >= PROGRESS_INTERVAL {
            show_progress(&format!("{line_count} lines"));
            progress_shown = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_cell_cannot_pass_for_a_notice() {
        let mut splitter = NoticeSplitter::default();
        assert_eq!(splitter.split("1,\"a\n"), ("1,\"a\n", ""));
        assert_eq!(splitter.split("NOTICE: b\nc\"\nNOTICE: d\n"), ("NOTICE: b\nc\"\n", "NOTICE: d\n"));
    }
}
