//! The command line. Each mode declares its own options, and their doc comments are its help.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser};

use crate::modes::{
    costs, crowd, distance, failover, fanout, flood, idle, latency, outbox, publish, released, resume, scale,
    slowloris, storage, stress, targets, users, volume,
};
use crate::parse;
use crate::report::Output;
use crate::systems::{Disk, SERVE_VOLUME};

#[derive(Debug, Parser)]
#[command(name = "repl-bench", version, max_term_width = 120)]
#[command(about = "Benchmarks repl and other brokers on loopback, with real processes, sockets and fsyncs.")]
pub(crate) enum Mode {
    /// Durable publishes: acknowledgements per second, and their cost.
    Publish(Invocation<publish::Options>),
    /// Deliveries to the subscribers of one topic, and their cost.
    Fanout(Invocation<fanout::Options>),
    /// Latency at a fixed rate, and the cost of a delivery on an idle server.
    Latency(Invocation<latency::Options>),
    /// A topic for each user: the cost of a publish with its delivery.
    Users(Invocation<users::Options>),
    /// Memory and CPU time per idle subscriber.
    Idle(Invocation<idle::Options>),
    /// A reconnect storm: subscribers resume at once, each some messages behind.
    Resume(Invocation<resume::Options>),
    /// Publish latency during a slowloris attack, and how soon the attackers are disconnected.
    Slowloris(Invocation<slowloris::Options>),
    /// Memory and publish latency during floods of HTTP/2 requests without a token.
    Flood(Invocation<flood::Options>),
    /// Millions of topics: memory, a start, resumes, publishes, a snapshot, a backup and pauses.
    Scale(Invocation<scale::Options>),
    /// Memory, disk and time to keep, hand on and delete gigabytes.
    Storage(Invocation<storage::Options>),
    /// Cost of requests beside unrelated things, and beside ten times as many.
    Costs(Invocation<costs::Options>),
    /// Time from killing the leader to the next acknowledgement.
    Failover(Invocation<failover::Options>),
    /// Simulated users stay online while nodes fail or are overloaded.
    Crowd(Invocation<crowd::Options>),
    /// Rows of PostgreSQL: latency when few wait, and throughput when many do.
    Outbox(Invocation<outbox::Options>),
    /// What a short disturbance costs users, publishers and the application.
    Stress(Invocation<stress::Options>),
    /// Publishes and reads on three nodes in different zones or regions.
    Distance(Invocation<distance::Options>),
    /// Publishes on a slow volume during checkpoints, a join and compaction.
    Volume(Invocation<volume::Options>),
    /// Compare --repl with an older build, and mark what is clearly worse.
    Released(Invocation<released::Options>),
    /// Run everything, and compare it with the performance targets.
    Targets(Invocation<targets::Options>),
    /// Serves as the axum system under test.
    #[command(hide = true)]
    ServeAxum { address: SocketAddr },
    /// Serves as `floor`, a minimal server: a lower bound for the cost of a delivery.
    #[command(name = "serve-floor", hide = true)]
    ServeBaseline { address: SocketAddr },
    /// Serves an imitated volume at this directory.
    #[command(name = SERVE_VOLUME, hide = true)]
    ServeVolume {
        #[arg(value_parser = parse::one_of(&Disk::ALL, Disk::name))]
        disk: Disk,
        dir: PathBuf,
    },
}

/// The options of a mode, and where its report goes.
#[derive(Args, Debug)]
pub(crate) struct Invocation<O: Args> {
    #[command(flatten)]
    pub(crate) options: O,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// clap checks only at run time that a parser returns the type of its field.
    #[test]
    fn the_defaults_of_each_mode_are_valid() {
        for mode in Mode::command().get_subcommands().filter(|mode| !mode.is_hide_set()) {
            let name = mode.get_name();
            let required = (name == "released").then_some("--old=repl");
            Mode::try_parse_from(["repl-bench", name].into_iter().chain(required)).expect(name);
        }
    }
}
