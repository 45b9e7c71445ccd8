//! `repl-bench`: throughput, latency and cost of `repl` and other brokers.
//!
//! Each mode starts the servers with real sockets and a real disk, runs one workload on them, checks that everything
//! arrived, and reports the throughput per second and per second of the servers' CPU time. Compare the latter: unlike the
//! former, it hardly depends on how many cores the load generator uses.
//!
//! ```text
//! cli ─► modes        each measurement, its options, and its row in the report
//!          │
//!          ├─► load      publishers and subscribers, which check what they receive
//!          │     └─► wire      their protocols
//!          ├─► systems   starts and stops the systems under test
//!          ├─► meter     CPU time, memory, latencies, machine
//!          ├─► parse     the values of options
//!          └─► report    tables, JSON, pages with plots
//! ```
//!
//! It never fails because something was slow. It fails if `repl` lost, repeated, damaged or reordered a message, since the
//! results are then meaningless. Losses of other systems, which promise less, are only reported.

mod cli;
mod load;
mod meter;
mod modes;
mod parse;
mod report;
mod systems;
mod wire;

use std::fmt;
use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use mimalloc::MiMalloc;
use tokio::runtime::Runtime;

use self::cli::{Invocation, Mode};
use self::modes::{
    costs, crowd, distance, failover, fanout, flood, idle, latency, outbox, publish, released, resume, scale,
    slowloris, storage, stress, targets, users, volume,
};

/// With glibc's, allocating is a quarter of what a crowd costs the load.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    let mode = Mode::parse();
    let measured = Runtime::new().map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(run(&mode)));
    match measured {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(mode: &Mode) -> Result<()> {
    match mode {
        Mode::Publish(Invocation { options, output }) => publish::run(options).await?.finish(output),
        Mode::Fanout(Invocation { options, output }) => fanout::run(options).await?.finish(output),
        Mode::Latency(Invocation { options, output }) => latency::run(options).await?.finish(output),
        Mode::Users(Invocation { options, output }) => users::run(options).await?.finish(output),
        Mode::Idle(Invocation { options, output }) => idle::run(options).await?.finish(output),
        Mode::Resume(Invocation { options, output }) => resume::run(options).await?.finish(output),
        Mode::Slowloris(Invocation { options, output }) => slowloris::run(options).await?.finish(output),
        Mode::Flood(Invocation { options, output }) => flood::run(options).await?.finish(output),
        Mode::Scale(Invocation { options, output }) => scale::run(options).await?.finish(output),
        Mode::Storage(Invocation { options, output }) => storage::run(options).await?.finish(output),
        Mode::Costs(Invocation { options, output }) => costs::run(options).await?.finish(output),
        Mode::Failover(Invocation { options, output }) => failover::run(options).await?.finish(output),
        Mode::Crowd(Invocation { options, output }) => crowd::run(options).await?.finish(output),
        Mode::Outbox(Invocation { options, output }) => outbox::run(options).await?.finish(output),
        Mode::Stress(Invocation { options, output }) => stress::run(options).await?.finish(output),
        Mode::Distance(Invocation { options, output }) => distance::run(options).await?.finish(output),
        Mode::Volume(Invocation { options, output }) => volume::run(options).await?.finish(output),
        Mode::Released(Invocation { options, output }) => released::run(options)?.finish(output),
        Mode::Targets(Invocation { options, output }) => Box::pin(targets::run(options, output)).await,
        Mode::ServeAxum { address } => systems::serve_axum(*address).await,
        Mode::ServeBaseline { address } => systems::serve_baseline(*address).await,
        Mode::ServeVolume { disk, dir } => systems::serve_volume(*disk, dir),
    }
}

/// Reports progress on standard error.
pub(crate) fn print_progress(what: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{what}");
}
