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
use serde::Serialize;

use self::measurement::Measurement;
use self::run::Run;
pub(crate) use self::workload::Scenario;
use super::measure_each;
use crate::load::crowd::Application;
use crate::load::threads::LoadRuntime;
use crate::report::Report;
use crate::systems::{RunningSystem, Setup, SystemsUnderTest};
use crate::wire::Transport;

/// No scenario reaches this limit.
const CONNECTIONS_MAX: usize = 10_000;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[serde(skip)]
    pub(crate) setup: Setup,
    pub(crate) scenarios: Vec<Scenario>,
    /// How long to wait for all to be normal again.
    pub(crate) patience_seconds: f64,
    /// Divides the numbers of users and the length of each disturbance.
    pub(crate) scale_divisor: usize,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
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
            under_test = under_test.with_flags(&["--auth-url", url, "--anonymous-subscribe=group:*"]);
            under_test.setup.trusts_own_certificate = workload.application_has_tls;
        }

        let measure = async |running: &mut RunningSystem| {
            let mut run = Box::pin(Run::start(options, workload, running, application.as_ref())).await?;
            Box::pin(run.play()).await?;
            Box::pin(run.finish(scenario)).await
        };
        measure_each(&mut report, &under_test, CONNECTIONS_MAX, &scenario.description(), measure).await?;
    }
    Ok(report)
}
