//! `tidegate retention`: show and change how long history is kept.

use anyhow::bail;
use clap::{Args, Subcommand};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tidegate_admin::api::storage::retention::{ExpiringHistory, RETENTION_PATH};
use tidegate_admin::monitoring::status::format_bytes;

use super::client::{ClientArgs, GatewayClient};
use super::terminal::{print, text};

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
    /// Keep the history of all tenants for this many days, whatever the configuration says
    Set {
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
        Some(RetentionCommand::Set { days, yes }) => change(&client, Some(days), yes).await?,
        Some(RetentionCommand::Reset { yes }) => change(&client, None, yes).await?,
        None => {}
    }
    let retention = client.get(RETENTION_PATH).await?;
    if args.json { print(&[retention]) } else { print(&describe(&retention)) }
}

async fn change(client: &GatewayClient, days: Option<u64>, is_confirmed: bool) -> anyhow::Result<()> {
    let body = json!({"measurementsDays": days});
    if !is_confirmed {
        let preview = client.put(&format!("{RETENTION_PATH}?dryRun=true"), &body).await?;
        if let Some(expiring) = Option::<ExpiringHistory>::deserialize(&preview["deletes"])? {
            bail!("this would delete {expiring}; add --yes to confirm");
        }
    }
    client.put(RETENTION_PATH, &body).await?;
    Ok(())
}

fn describe(retention: &Value) -> [String; 5] {
    let days = |field: &str| {
        retention[field].as_u64().map(|days| if days == 1 { "1 day".to_owned() } else { format!("{days} days") })
    };
    let origin = match (text(&retention["setBy"]), days("configuredDays")) {
        ("default", _) => format!("the default; at least {} days if space runs low", retention["guaranteedDays"]),
        ("configuration", _) => "set in the configuration".to_owned(),
        (_, Some(configured)) => format!("set by an operator, instead of the configuration's {configured}"),
        (_, None) => "set by an operator".to_owned(),
    };
    let database_size = retention["databaseUsedBytes"].as_u64().map(format_bytes);
    let daily_size = retention["bytesPerDay"].as_u64().map(|bytes| format!("about {}", format_bytes(bytes)));
    let forecast = retention["spaceForDays"].as_u64().map(describe_forecast);
    [
        format!("kept for:         {} ({origin})", days("measurementsDays").unwrap_or_default()),
        format!("oldest reading:   {}", retention["oldestTime"].as_str().unwrap_or("none")),
        format!("database size:    {}", database_size.as_deref().unwrap_or("unknown")),
        format!("size per day:     {}", daily_size.as_deref().unwrap_or(NO_FORECAST)),
        format!("free space lasts: {}", forecast.as_deref().unwrap_or(NO_FORECAST)),
    ]
}

/// Rounds as the console does.
fn describe_forecast(days: u64) -> String {
    match days / 365 {
        0 if days == 1 => "about 1 day".to_owned(),
        0 | 1 => format!("about {days} days"),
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
