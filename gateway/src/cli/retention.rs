//! `tidegate retention`: show and change how long history is kept.

use anyhow::bail;
use clap::{Args, Subcommand};
use tidegate_api::storage::retention::{RETENTION_PATH, Retention, RetentionSettings};
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_core::retention_period::RetentionOrigin;
use tidegate_server::http::open_enum::OpenEnum;

use super::client::{ClientArgs, GatewayClient, decode};
use super::terminal::print_response;

const NO_FORECAST: &str = "known after about six hours of new readings";

/// `tidegate retention`
#[derive(Args, Debug)]
pub(crate) struct RetentionArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<RetentionCommand>,
}

#[derive(Subcommand, Debug)]
enum RetentionCommand {
    /// Show how long history is kept, and how much space it takes
    Show,
    /// Keep the history of all tenants for this many days, whatever the configuration says
    Update {
        /// The number of days
        days: u64,
        /// Confirm that older history is deleted
        #[arg(long)]
        yes: bool,
    },
    /// Return to the time in the configuration, or to the default
    Reset {
        /// Confirm that older history is deleted
        #[arg(long)]
        yes: bool,
    },
}

/// Runs `tidegate retention`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request, or if a deletion is not confirmed.
pub(crate) async fn run(args: RetentionArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        Some(RetentionCommand::Update { days, yes }) => change(&client, Some(days), yes).await?,
        Some(RetentionCommand::Reset { yes }) => change(&client, None, yes).await?,
        Some(RetentionCommand::Show) | None => {}
    }
    let retention = client.get(RETENTION_PATH).await?;
    print_response(args.json, &retention, describe)
}

async fn change(client: &GatewayClient, days: Option<u64>, is_confirmed: bool) -> anyhow::Result<()> {
    let body = RetentionSettings { measurements_days: days };
    if !is_confirmed {
        let preview = client.put(&format!("{RETENTION_PATH}?dryRun=true"), &body).await?;
        if let Some(expiring) = decode::<Retention>(&preview)?.deletes.flatten() {
            bail!("this would delete {expiring}; add --yes to confirm");
        }
    }
    client.put(RETENTION_PATH, &body).await?;
    Ok(())
}

fn describe(retention: &Retention) -> Vec<String> {
    let days = |days: u64| pluralize(days, "day");
    let origin = match (&retention.set_by, retention.configured_days.flatten().map(days)) {
        (OpenEnum::Known(RetentionOrigin::Default), _) => "the default".to_owned(),
        (OpenEnum::Known(RetentionOrigin::Configuration), _) => "set in the configuration".to_owned(),
        (_, Some(configured)) => format!("set by an operator, instead of the configuration's {configured}"),
        (_, None) => "set by an operator".to_owned(),
    };
    let guarantee = match retention.guaranteed_days {
        0 => "; a nearly full store deletes history of any age".to_owned(),
        guaranteed if guaranteed < retention.measurements_days => {
            format!("; at least {} if space runs low", days(guaranteed))
        }
        _ => String::new(),
    };
    let oldest_time = retention.oldest_time.clone().flatten();
    let database_size = retention.database_used_bytes.flatten().map(format_bytes);
    let daily_size = retention.bytes_per_day.flatten().map(|bytes| format!("about {}", format_bytes(bytes)));
    let forecast = retention.space_for_days.flatten().map(describe_forecast);
    vec![
        format!("kept for:         {} ({origin}{guarantee})", days(retention.measurements_days)),
        format!("oldest reading:   {}", oldest_time.as_deref().unwrap_or("none")),
        format!("database size:    {}", database_size.as_deref().unwrap_or("unknown")),
        format!("size per day:     {}", daily_size.as_deref().unwrap_or(NO_FORECAST)),
        format!("free space lasts: {}", forecast.as_deref().unwrap_or(NO_FORECAST)),
    ]
}

/// Rounds as the console does.
fn describe_forecast(days: u64) -> String {
    match days / 365 {
        0 | 1 => format!("about {}", pluralize(days, "day")),
        years @ 2..=20 => format!("about {years} years"),
        _ => "more than 20 years".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_forecasts_are_in_years() {
        let expected = ["about 1 day", "about 729 days", "about 2 years", "more than 20 years"];
        assert_eq!([1, 729, 730, 2_000_000].map(describe_forecast), expected);
    }
}
