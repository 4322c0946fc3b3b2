//! A whole site: the guide's recipes all at once, on a gateway with a centre, through restarts, outages and edits.
//!
//! ```sh
//! WHOLE_SITE_SEED=1 WHOLE_SITE_SECONDS=1800 cargo test --test e2e -- --ignored --nocapture whole_site::
//! ```
//!
//! The seed, which is random by default, chooses the events and the readings, but not their exact timing. The test runs
//! for `WHOLE_SITE_SECONDS` (120), or until every kind of event has happened if that takes longer.
//!
//! Before a release, it runs for two hours on a [`small_box`]. The gateway is then restarted and killed only in the first
//! third. Afterwards, its memory, files and threads must level off.
//!
//! ```sh
//! TEST_BINARY=$PWD/target/release/tidegate WHOLE_SITE_SMALL_BOX=1 WHOLE_SITE_SECONDS=7200 \
//!     cargo test --test e2e -- --ignored --nocapture whole_site::recipes_work
//! ```
//!
//! Each round begins an outage, performs some actions, and ends the outage. The sensors then pause, and all invariants
//! must come to hold.
//!
//! | To add | Change |
//! |---|---|
//! | A recipe | [`recipes`], and [`peers`] for the devices and services that it needs |
//! | An outage | [`outages`]: a variant, its entry in `ALL`, how it begins and ends, and what `status` must say |
//! | Another event | [`actions`]: a variant, its entry in `ALL`, and what it does |
//! | An invariant | [`invariants`]: a function that lists violations, and a line in `check_all` |
//!
//! [`disk_faults`] runs the same site on a failing disk, and [`fleet_faults`] through restores, a clone and roll-outs. No
//! test covers wrong clocks, dead sensors, plugs that are switched by hand, stateful filters, edits of a rule's trigger,
//! or messages that expire for other receivers than the centre.

mod actions;
mod deep_history;
mod disk_faults;
mod fleet_faults;
mod guide;
mod invariants;
mod ledger;
mod outages;
mod peers;
mod recipes;
mod site;
mod small_box;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use self::actions::Action;
use self::invariants::Invariants;
use self::outages::Outage;
use self::site::Site;
use crate::harness::{SeededRng, wait_for_cpu};

const DEFAULT_SECONDS: u64 = 120;
const ACTIONS_PER_ROUND: usize = 2;
/// How long messages and commands pile up in an outage before the first action.
const BACKLOG_TIME: Duration = Duration::from_secs(3);

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; .ci/run runs it"]
async fn recipes_work_together_through_restarts_outages_and_edits() {
    wait_for_cpu();
    let seconds = std::env::var("WHOLE_SITE_SECONDS").map_or(DEFAULT_SECONDS, |text| text.parse().unwrap());
    let mut rng = SeededRng::new("WHOLE_SITE_SEED");
    log(&format!("WHOLE_SITE_SEED={} WHOLE_SITE_SECONDS={seconds}", rng.seed()));

    let mut site = Site::install(&mut rng).await;
    let mut invariants = Invariants::default();
    invariants.check_all(&site).await;

    let mut outages = Deck::new(Outage::ALL);
    let mut actions = Deck::new(Action::ALL);
    // The first round is fixed. While the centre is unreachable, the output to it looks up no current values after the
    // restart, so the rules have to search the deep history by themselves.
    let first_actions = [actions.take(Action::EditRule), actions.take(Action::Restart)];
    run_round(&mut site, outages.take(Outage::Link), &first_actions, &mut rng).await;
    invariants.check_all(&site).await;
    while STARTED.elapsed() < Duration::from_secs(seconds) || !outages.has_dealt_all || !actions.has_dealt_all {
        let outage = outages.deal(&mut rng);
        let mut actions: Vec<_> = (0..ACTIONS_PER_ROUND).map(|_| actions.deal(&mut rng)).collect();
        let watches_resources = site.small_box.is_some() && STARTED.elapsed() > Duration::from_secs(seconds / 3);
        if watches_resources {
            actions.retain(|action| !matches!(action, Action::Restart | Action::Kill));
        }
        run_round(&mut site, outage, &actions, &mut rng).await;
        invariants.check_all(&site).await;
        if let Some(small_box) = site.small_box.as_mut().filter(|_| watches_resources) {
            small_box.sample(&site.gateway);
        }
    }
    invariants::check_all_readings(&site).await;
    if let Some(small_box) = &site.small_box {
        small_box.assert_resources_level_off();
    }
    site.gateway.stop().await;
    site.centre.stop().await;
}

async fn run_round(site: &mut Site, outage: Outage, actions: &[Action], rng: &mut SeededRng) {
    let (during, after): (Vec<Action>, Vec<Action>) = actions.iter().partition(|action| action.works_during(outage));
    outage.begin(site).await;
    site.equipment.change_load(rng);
    invariants::check_both_gateways_report_outage(site, outage).await;
    tokio::time::sleep(BACKLOG_TIME).await;
    for action in during {
        // Varies the moment at which the action meets the traffic.
        tokio::time::sleep(Duration::from_millis(rng.below(1000))).await;
        action.perform(site, rng).await;
    }
    invariants::check_site_reports_outage(site, outage).await;
    outage.end(site).await;
    for action in after {
        invariants::check_healthy(site).await;
        action.perform(site, rng).await;
    }
}

/// Deals every item once, in random order, before it repeats any.
struct Deck<T: 'static> {
    all: &'static [T],
    remaining: Vec<T>,
    has_dealt_all: bool,
}

impl<T: Copy + PartialEq> Deck<T> {
    fn new(all: &'static [T]) -> Self {
        Self { all, remaining: all.to_vec(), has_dealt_all: false }
    }

    fn deal(&mut self, rng: &mut SeededRng) -> T {
        let item = *rng.choose(&self.remaining);
        self.take(item)
    }

    fn take(&mut self, item: T) -> T {
        self.remaining.retain(|other| *other != item);
        if self.remaining.is_empty() {
            self.remaining = self.all.to_vec();
            self.has_dealt_all = true;
        }
        item
    }
}

#[allow(clippy::print_stdout, reason = "a failure can only be understood with the seed and the events before it")]
fn log(text: &str) {
    println!("{:7.1} s  {text}", STARTED.elapsed().as_secs_f64());
}
