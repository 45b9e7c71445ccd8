//! `crowd`: simulated users stay online and get their messages while nodes fail or are overloaded.

mod phase;
mod run;
mod scenario;
mod verdict;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Serialize;

use self::run::Run;
use self::scenario::{OVERLOAD_LEAVERS, Scenario};
use self::verdict::Measurement;
use crate::load::audience::Audience;
use crate::load::crowd::{Behaviour, Capacity, Credentials, Percent, Protocol};
use crate::meter::affinity;
use crate::report::{self, Report};
use crate::systems::{Clients, Fleet, Proxy, ProxyKind, Selection, Setup, System};
use crate::wire::{KeyType, Transport};
use crate::{parse, print_progress};

const SYSTEMS: [System; 2] = [System::Repl3, System::Centrifugo];

/// The default of `repl`.
const MEMBERS_MAX: usize = 200_000;

/// A node reserves a quarter of its connections for requests other than streams, up to this many.
const RESERVED_CONNECTIONS_MAX: usize = 100;

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl-3", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// What happens to the users.
    #[arg(long, value_name = "NAME", default_value = "failover")]
    #[arg(value_parser = parse::one_of(&Scenario::ALL, Scenario::name))]
    pub(crate) scenario: Scenario,
    /// Nodes in the cluster.
    #[arg(long, value_name = "N", default_value = "3", value_parser = parse::count)]
    pub(crate) nodes: usize,
    /// Limit each node to this many cores in `kill`, such as 0.25.
    #[arg(long, value_name = "CORES", value_parser = parse::cores)]
    pub(crate) cpu_limit: Option<f64>,
    /// Give each user their own TLS connection, with this server key, and don't pace reconnects.
    #[arg(long, value_name = "KEY", value_parser = parse::one_of(&KeyType::ALL, KeyType::name))]
    pub(crate) tls_per_user: Option<KeyType>,
    /// Send all requests through this proxy, configured as in the manual.
    #[arg(long, value_name = "NAME", value_parser = parse::one_of(&ProxyKind::ALL, ProxyKind::name))]
    pub(crate) proxy: Option<ProxyKind>,
    #[arg(long, value_name = "FILE", default_value = Proxy::MANUAL, hide_default_value = true, requires = "proxy")]
    #[arg(help = "The page with the proxy's configuration [default: docs/reverse-proxy.md]")]
    #[serde(skip)]
    pub(crate) manual: PathBuf,
    /// Users behind the proxy who have a plain EventSource.
    #[arg(long, value_name = "PERCENT", default_value = "50", value_parser = parse::percent(), requires = "proxy")]
    pub(crate) event_sources: u8,
    /// Users who leave at the end, as a control; 60 % leave to end an overload.
    #[arg(long, value_name = "PERCENT", default_value = "1", value_parser = parse::percent())]
    pub(crate) leavers: u8,
    /// Workers of the application that checks sessions in `sign-in`.
    #[arg(long, value_name = "N", default_value = "4", value_parser = parse::count)]
    pub(crate) auth_workers: usize,
    /// Seconds that a worker takes for each session.
    #[arg(long, value_name = "SECONDS", default_value = "0.1", value_parser = parse::seconds)]
    pub(crate) auth_seconds: f64,
    /// Users, each with a stream of their own topic and that of a group.
    #[arg(long, value_name = "N,…", default_value = "10000,100000", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) users: Vec<usize>,
    /// Messages per second to single users, regardless of responses.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Messages per second to groups.
    #[arg(long, value_name = "N", default_value = "10", value_parser = parse::rate)]
    pub(crate) group_rate: f64,
    /// Seconds between the heartbeats of a stream.
    #[arg(long = "keep-alive", value_name = "N", default_value = "15", value_parser = parse::count)]
    pub(crate) keep_alive_seconds: usize,
    /// Seconds of load before the kill and after it, or of overload.
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    /// Leave out the rolling restart.
    #[arg(long)]
    pub(crate) failover_only: bool,
    /// Seconds to go on after the scenario, so that users can be seen to leave.
    #[arg(long = "settle", value_name = "SECONDS", default_value = "75", value_parser = parse::seconds)]
    pub(crate) settle_seconds: f64,
    /// Seconds to wait for all users to arrive, or to return.
    #[arg(long = "patience", value_name = "SECONDS", default_value = "600", value_parser = parse::seconds)]
    pub(crate) patience_seconds: f64,
    /// A further flag for the nodes of repl, such as --drain-window=60s; may be repeated.
    #[arg(long = "flag", value_name = "FLAG", allow_hyphen_values = true)]
    #[serde(skip)]
    pub(crate) flags: Vec<String>,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    ensure!(!options.scenario.kills_a_node() || options.nodes >= 3, "a failover needs at least three nodes");
    ensure!(options.scenario != Scenario::Overload || options.proxy.is_some(), "an overload needs --proxy");
    ensure!(options.scenario == Scenario::Kill || options.cpu_limit.is_none(), "--cpu-limit needs --scenario kill");
    if let Some(key_type) = options.tls_per_user {
        key_type.select()?;
    }

    let setup = Setup { clients: options.clients(), ..options.setup.clone() };
    let under_test = options.systems.under_test(setup, |system| SYSTEMS.contains(&system));
    let mut report = Report::begin("crowd", &under_test.setup, options.clone())?;
    let _affinity = under_test.setup.pinned_core.map(affinity::avoid_core).transpose()?;
    for users in &options.users {
        for system in report.installed_systems(&under_test) {
            let what = format!("crowd: {}, {} users", system.name(), report::count(*users));
            print_progress(format_args!("{what}"));
            let measured = async { Run::start(options, system, *users).await?.measure().await };
            report.add(system, Box::pin(measured).await.context(what));
        }
    }
    Ok(report)
}

impl Options {
    fn clients(&self) -> Clients {
        let is_plain = self.proxy.is_some() && self.tls_per_user.is_none();
        let transport = if is_plain { Transport::Http1 } else { Transport::Http2 };
        Clients { transport, tokens: true, compress: false, audience: Audience::OneUser }
    }

    /// The application behind `--auth-url` in [`Scenario::SignIn`].
    fn application(&self) -> Capacity {
        Capacity::constant(self.auth_workers, self.auth_seconds)
    }

    fn behaviour(&self, system: System) -> Result<Behaviour> {
        let protocol = if system == System::Centrifugo { Protocol::Centrifugo } else { Protocol::Repl };
        let needs_repl = self.proxy.is_some() || !self.scenario.kills_a_node();
        ensure!(protocol == Protocol::Repl || !needs_repl, "it is only measured in a failover without a proxy");
        Ok(Behaviour {
            protocol,
            keep_alive: Duration::from_secs(self.keep_alive_seconds as u64),
            credentials: if self.scenario == Scenario::SignIn { Credentials::Session } else { Credentials::Token },
            has_own_connections: self.tls_per_user.is_some(),
            // Only behind a proxy, since an `EventSource` can't change its node.
            event_sources: if self.proxy.is_some() { Percent(self.event_sources) } else { Percent(0) },
            leavers: if self.scenario == Scenario::Overload { OVERLOAD_LEAVERS } else { Percent(self.leavers) },
        })
    }

    /// Changes only the settings that the scenario and this many users need.
    fn setup(&self, users: usize) -> Setup {
        let mut setup = Setup { clients: self.clients(), flags: self.flags.clone(), ..self.setup.clone() };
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
