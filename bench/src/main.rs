//! `repl-bench`: throughput, latency and cost of `repl` and other brokers.
//!
//! Each mode starts the servers with real sockets and a real disk, runs one workload on them, checks that everything
//! arrived, and reports the throughput per second and per second of the servers' CPU time. Compare the latter: unlike the
//! former, it hardly depends on how many cores the load generator uses.
//!
//! ```text
//! cli ─► modes        each measurement, and its row in the report
//!          │
//!          ├─► load      publishers and subscribers, which check what they receive
//!          │     └─► wire      their protocols
//!          ├─► systems   starts and stops the systems under test
//!          ├─► meter     CPU time, memory, latencies, machine
//!          └─► report    tables, JSON, pages with plots
//! ```
//!
//! It never fails because something was slow. It fails if `repl` lost, repeated, damaged or reordered a message, since the
//! results are then meaningless. Losses of other systems, which promise less, are only reported.

mod cli;
mod load;
mod meter;
mod modes;
mod report;
mod systems;
mod wire;

use std::fmt;
use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use mimalloc::MiMalloc;
use tokio::runtime::Runtime;

use self::cli::{Invocation, Mode};
use self::modes::{
    costs, crowd, delivery, distance, failover, fanout, flood, idle, latency, outbox, publish, released, resume, scale,
    slowloris, storage, stress, targets, users, volume,
};

/// With glibc's, allocating is a quarter of what a crowd costs the load.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    let invocation = cli::parse();
    let measured = Runtime::new().map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(run(&invocation)));
    match measured {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(Invocation { mode, output }: &Invocation) -> Result<()> {
    match mode {
        Mode::Publish(options) => publish::run(options).await?.finish(output),
        Mode::Fanout(options) => delivery::run("fanout", options, fanout::Measurement).await?.finish(output),
        Mode::Latency(options) => delivery::run("latency", options, latency::Measurement).await?.finish(output),
        Mode::Users(options) => delivery::run("users", options, users::Measurement).await?.finish(output),
        Mode::Idle(options) => idle::run(options).await?.finish(output),
        Mode::Resume(options) => resume::run(options).await?.finish(output),
        Mode::Flood(options) => flood::run(options).await?.finish(output),
        Mode::Slowloris(options) => slowloris::run(options).await?.finish(output),
        Mode::Scale(options) => scale::run(options).await?.finish(output),
        Mode::Storage(options) => storage::run(options).await?.finish(output),
        Mode::Costs(options) => costs::run(options).await?.finish(output),
        Mode::Failover(options) => failover::run(options).await?.finish(output),
        Mode::Crowd(options) => crowd::run(options).await?.finish(output),
        Mode::Outbox(options) => outbox::run(options).await?.finish(output),
        Mode::Stress(options) => stress::run(options).await?.finish(output),
        Mode::Distance(options) => distance::run(options).await?.finish(output),
        Mode::Volume(options) => volume::run(options).await?.finish(output),
        Mode::Released(options) => released::run(options)?.finish(output),
        // Runs the other modes, and compares the results with the performance targets.
        Mode::Targets(options) => Box::pin(targets::run(options, output)).await,
        // Servers to compare with. The baseline is a minimal one: a lower bound for the cost of a delivery.
        Mode::ServeBaseline(address) => systems::serve_baseline(*address).await,
        Mode::ServeAxum(address) => systems::serve_axum(*address).await,
        Mode::ServeVolume(disk, dir) => systems::serve_volume(*disk, dir),
    }
}

/// Reports progress on standard error.
pub(crate) fn print_progress(what: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{what}");
}
