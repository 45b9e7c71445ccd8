//! `stress`: what a short disturbance costs each party, and how soon all is normal again.
//!
//! A node protects one party at the expense of another, so every scenario has all of them: users who are already connected,
//! new users, and a backend that publishes.

mod measurement;
mod run;
mod scenario;

use anyhow::Result;
use serde::Serialize;

use self::measurement::Measurement;
use self::run::Run;
pub(crate) use self::scenario::Scenario;
use super::measure_each;
use crate::load::crowd::Application;
use crate::load::threads::LoadRuntime;
use crate::report::Report;
use crate::systems::{RunningSystem, Setup, SystemsUnderTest};

/// No scenario reaches this limit.
const CONNECTIONS_MAX: usize = 5_000;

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
        let mut under_test = SystemsUnderTest { systems: vec![workload.system], setup: options.setup.clone() };

        let application_threads = LoadRuntime::start("application")?;
        let application = match workload.application {
            Some(capacity) => Some(Application::start(capacity, application_threads.handle()).await?),
            None => None,
        };
        if let Some(Application { url, .. }) = &application {
            under_test = under_test.with_flags(&["--auth-url", url, "--anonymous-subscribe=group:*"]);
        }

        let measure = async |running: &mut RunningSystem| {
            let mut run = Box::pin(Run::start(options, workload, running)).await?;
            Box::pin(scenario.play(&mut run)).await?;
            Box::pin(run.finish(scenario, application.as_ref())).await
        };
        measure_each(&mut report, &under_test, CONNECTIONS_MAX, scenario.name(), measure).await?;
    }
    Ok(report)
}
