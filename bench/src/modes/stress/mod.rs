//! `stress`: what a short disturbance costs each party, and how soon all is normal again.
//!
//! A node protects one party at the expense of another, so every scenario has all of them: users who are already connected,
//! new users, and a backend that publishes.

mod disturbance;
mod measurement;
mod party;
mod run;
mod workload;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use self::measurement::Measurement;
use self::run::Run;
pub(crate) use self::workload::Scenario;
use super::measure_each;
use crate::load::crowd::Application;
use crate::load::threads::LoadRuntime;
use crate::parse;
use crate::report::Report;
use crate::systems::{RunningSystem, Setup, SystemsUnderTest};
use crate::wire::Transport;

/// No scenario reaches this limit.
const CONNECTIONS_MAX: usize = 10_000;

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    /// The disturbances.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', hide_possible_values = true)]
    #[arg(default_values = Scenario::FIXED.map(Scenario::name))]
    #[arg(value_parser = parse::one_of(&Scenario::FIXED, Scenario::name))]
    pub(crate) scenarios: Vec<Scenario>,
    /// Play one random scenario, which this number determines.
    #[arg(long, value_name = "N", conflicts_with = "scenarios")]
    #[serde(skip)]
    pub(crate) seed: Option<u64>,
    /// Seconds to wait for all to be normal again.
    #[arg(long = "patience", value_name = "SECONDS", default_value = "15", value_parser = parse::seconds)]
    pub(crate) patience_seconds: f64,
    /// Divide the numbers of users and all times by N, for a quick test.
    #[arg(long = "scale-down", value_name = "N", default_value = "1", value_parser = parse::count)]
    pub(crate) scale_divisor: usize,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut options = options.clone();
    options.setup.clients.tokens = true;
    if let Some(seed) = options.seed {
        options.scenarios = vec![Scenario::Drawn(seed)];
    }

    let mut report = Report::begin("stress", &options.setup, options.clone())?;
    for &scenario in &options.scenarios {
        let workload = scenario.workload().scaled_down(options.scale_divisor);
        let mut under_test =
            SystemsUnderTest { systems: vec![workload.disturbance.system()], setup: options.setup.clone() };
        if let Some(key_type) = workload.tls {
            key_type.select()?;
            under_test.setup.clients.transport = Transport::Http2;
        }

        let application_threads = LoadRuntime::start("application")?;
        let application = match workload.application {
            Some(capacity) => {
                Some(Application::start(capacity, workload.application_has_tls, application_threads.handle()).await?)
            }
            None => None,
        };
        if let Some(Application { url, .. }) = &application {
            under_test.setup = under_test.setup.with_flags(&["--auth-url", url, "--anonymous-subscribe=group:*"]);
            under_test.setup.trusts_own_certificate = workload.application_has_tls;
        }

        let measure = async |running: &mut RunningSystem| {
            let mut run = Box::pin(Run::start(&options, workload, running, application.as_ref())).await?;
            Box::pin(run.play()).await?;
            Box::pin(run.finish(scenario)).await
        };
        measure_each(&mut report, &under_test, CONNECTIONS_MAX, &scenario.description(), measure).await?;
    }
    Ok(report)
}
