//! `crowd`: users stay online and get their messages while the leader is killed, and while every node restarts.

mod phase;
mod run;
mod verdict;

use anyhow::{Context, Result};
use serde::Serialize;

use self::run::Run;
use self::verdict::Measurement;
use crate::meter::affinity;
use crate::print_progress;
use crate::report::{self, Report};
use crate::systems::{Setup, System, SystemsUnderTest};

pub(crate) const SYSTEMS: [System; 2] = [System::Repl3, System::Centrifugo];

/// The defaults of `repl`.
const KEEP_ALIVE_SECONDS: usize = 15;
const MEMBERS_MAX: usize = 200_000;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[serde(skip)]
    pub(crate) under_test: SystemsUnderTest,
    pub(crate) users: Vec<usize>,
    /// Messages per second to single users, and to groups.
    pub(crate) rate: f64,
    pub(crate) group_rate: f64,
    pub(crate) keep_alive_seconds: usize,
    /// How long the load is measured on three nodes, and on two.
    pub(crate) seconds: f64,
    /// Whether the rolling restart is left out.
    pub(crate) failover_only: bool,
    /// How long the run goes on after the last restart.
    pub(crate) settle_seconds: f64,
    /// Timeout of each wait for the crowd.
    pub(crate) patience_seconds: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("crowd", &options.under_test.setup, options.clone())?;
    let _affinity = options.under_test.setup.pinned_core.map(affinity::avoid_core).transpose()?;
    for users in &options.users {
        for system in report.installed_systems(&options.under_test) {
            let what = format!("crowd: {}, {} users", system.name(), report::count(*users));
            print_progress(format_args!("{what}"));
            let measured = async { Run::start(options, system, *users).await?.measure().await };
            report.add(system, Box::pin(measured).await.context(what));
        }
    }
    Ok(report)
}

impl Options {
    fn keep_alive(&self) -> String {
        format!("{}s", self.keep_alive_seconds)
    }

    /// Changes only the settings that this many users need.
    fn setup(&self, users: usize) -> Setup {
        let mut setup = self.under_test.setup.clone();
        // A limit is reported as nearly reached at 80 %.
        if 2 * users > MEMBERS_MAX && !setup.flags.iter().any(|flag| flag.starts_with("--max-members")) {
            setup.flags.push(format!("--max-members={}", 2 * users));
        }
        if self.keep_alive_seconds != KEEP_ALIVE_SECONDS {
            setup.flags.push(format!("--keep-alive={}", self.keep_alive()));
        }
        setup
    }
}
