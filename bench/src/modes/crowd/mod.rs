//! `crowd`: simulated users stay online and get their messages while nodes fail or are overloaded.

mod phase;
mod run;
mod scenario;
mod verdict;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use self::run::Run;
use self::scenario::OVERLOAD_LEAVERS;
pub(crate) use self::scenario::Scenario;
use self::verdict::Measurement;
use crate::load::crowd::{Behaviour, Capacity, Credentials, Percent, Protocol};
use crate::meter::affinity;
use crate::print_progress;
use crate::report::{self, Report};
use crate::systems::{Fleet, Proxy, Setup, System, SystemsUnderTest};
use crate::wire::KeyType;

pub(crate) const SYSTEMS: [System; 2] = [System::Repl3, System::Centrifugo];

/// The default of `repl`.
const MEMBERS_MAX: usize = 200_000;

/// A node reserves a quarter of its connections for requests other than streams, up to this many.
const RESERVED_CONNECTIONS_MAX: usize = 100;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[serde(skip)]
    pub(crate) under_test: SystemsUnderTest,
    pub(crate) scenario: Scenario,
    pub(crate) nodes: usize,
    pub(crate) proxy: Option<Proxy>,
    pub(crate) users: Vec<usize>,
    /// If set, each user has their own TLS connection, and the certificate has this type of key.
    pub(crate) tls_per_user: Option<KeyType>,
    /// The cores for each server in [`Scenario::Kill`].
    pub(crate) cpu_limit: Option<f64>,
    /// This applies only behind a proxy, since an `EventSource` can't change its node.
    pub(crate) event_sources: Percent,
    /// The users who leave at the end, to show that leaves are noticed.
    pub(crate) leavers: Percent,
    /// The application behind `--auth-url` in [`Scenario::SignIn`].
    pub(crate) application: Capacity,
    /// Messages per second to single users, and to groups.
    pub(crate) rate: f64,
    pub(crate) group_rate: f64,
    pub(crate) keep_alive_seconds: usize,
    /// How long the load is measured before the kill and after it, or how long the overload lasts.
    pub(crate) seconds: f64,
    /// Whether the rolling restart is left out.
    pub(crate) failover_only: bool,
    /// How long the run goes on after its scenario.
    pub(crate) settle_seconds: f64,
    /// Timeout of each wait for the crowd.
    pub(crate) patience_seconds: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    ensure!(!options.scenario.kills_a_node() || options.nodes >= 3, "a failover needs at least three nodes");
    ensure!(options.scenario != Scenario::Overload || options.proxy.is_some(), "an overload needs --proxy");
    ensure!(options.scenario == Scenario::Kill || options.cpu_limit.is_none(), "--cpu-limit needs --scenario kill");
    if let Some(key_type) = options.tls_per_user {
        key_type.select()?;
    }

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
    fn behaviour(&self, system: System) -> Result<Behaviour> {
        let protocol = if system == System::Centrifugo { Protocol::Centrifugo } else { Protocol::Repl };
        let needs_repl = self.proxy.is_some() || !self.scenario.kills_a_node();
        ensure!(protocol == Protocol::Repl || !needs_repl, "it is only measured in a failover without a proxy");
        Ok(Behaviour {
            protocol,
            keep_alive: Duration::from_secs(self.keep_alive_seconds as u64),
            credentials: if self.scenario == Scenario::SignIn { Credentials::Session } else { Credentials::Token },
            has_own_connections: self.tls_per_user.is_some(),
            event_sources: if self.proxy.is_some() { self.event_sources } else { Percent(0) },
            leavers: if self.scenario == Scenario::Overload { OVERLOAD_LEAVERS } else { self.leavers },
        })
    }

    /// Changes only the settings that the scenario and this many users need.
    fn setup(&self, users: usize) -> Setup {
        let mut setup = self.under_test.setup.clone();
        // A limit is reported as nearly reached at 80 %.
        if 2 * users > MEMBERS_MAX && !setup.flags.iter().any(|flag| flag.starts_with("--max-members")) {
            setup.flags.push(format!("--max-members={}", 2 * users));
        }
        if self.keep_alive_seconds != Fleet::KEEP_ALIVE_SECONDS {
            setup.flags.push(format!("--keep-alive={}s", self.keep_alive_seconds));
        }
        if self.proxy.is_some() {
            setup.flags.extend(["--trusted-proxy=127.0.0.1", "--insecure"].map(str::to_owned));
        }
        if self.scenario == Scenario::Overload {
            let places = users.div_ceil(2 * self.nodes);
            let reserved = places.div_ceil(3).min(RESERVED_CONNECTIONS_MAX);
            setup.flags.push(format!("--max-connections={}", places + reserved));
        }
        setup
    }
}
