//! The chaos test: randomised fault injection against real processes, in the style of Jepsen.
//!
//! A seed generates a [scenario]: settings, workloads and faults. While the workloads record a [history], the [nemesis]
//! injects the faults. Afterwards the [checker] searches the history for anomalies. The seed fixes only the scenario, not
//! the interleaving, since the processes, the kernel and the disks are real. tests/README.md describes the invariants.
//!
//! | Part | Modules |
//! |---|---|
//! | Generating and running scenarios | [scenario], [fixed], [runner], [run], [testbed], [coverage] |
//! | Faults | [fault], [nemesis], [ephemerals], [small_topics], [volumes] |
//! | The main workload | [load], [publisher], [reads], [subscribers], [topics] |
//! | Workloads of single features | [backup], [churn], [competing_writers], [hub], [keys], [late_commands], [limits], [many_topics], [outbox], [pattern_fanout], [presence], [revocations], [streamed_responses], [webhook] |
//! | Checks | [violation] lists them all. [checker], [delivery], [pattern_reader], [stalls], [quiescence], [logs] |
//! | Rolling upgrades | [upgrade], [released_clients] |
//! | Tests of the checks | [checker_tests], [injected_bugs] |
//! | Support | [client], [event_source], [context], [recorder], [worker] |
//!
//! Unlike other tests, this one sleeps, but only where time is an input: the duration of a fault, the rate of a client, a
//! backoff or a polling interval. It waits for results by their conditions.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `REPL_CHAOS_WORLDS` | The seeds of the scenarios to run instead of the fixed ones. |
//! | `REPL_CHAOS_SEED` | The seed of the search, or of the rolling upgrade. |
//! | `REPL_CHAOS_SEARCH` | Runs at least this many scenarios, and more until every [coverage] point has been reached. |
//! | `REPL_CHAOS_PROGRAM` | Another build of `repl` to test. |
//! | `REPL_CHAOS_SECOND_PROGRAM` | A build that runs every second scenario. |

mod backup;
mod checker;
mod checker_tests;
mod churn;
mod client;
mod competing_writers;
mod context;
mod coverage;
mod delivery;
mod ephemerals;
mod event_source;
mod fault;
mod fixed;
pub(crate) mod history;
mod hub;
mod injected_bugs;
mod keys;
mod late_commands;
mod limits;
mod load;
mod logs;
mod many_topics;
mod nemesis;
mod outbox;
mod pattern_fanout;
mod pattern_reader;
mod presence;
mod publisher;
mod quiescence;
mod reads;
mod recorder;
mod released_clients;
mod revocations;
mod run;
mod runner;
mod scenario;
mod small_topics;
mod stalls;
mod streamed_responses;
mod subscribers;
mod testbed;
mod topics;
mod upgrade;
mod violation;
mod volumes;
mod webhook;
mod worker;

use std::env;
use std::io::Write;
use std::path::PathBuf;

use self::runner::{Plan, run_all};

#[test]
#[ignore = "slow, and needs root and PostgreSQL"]
fn a_cluster_keeps_its_guarantees_under_faults() {
    let seed = numbers("REPL_CHAOS_SEED").pop().unwrap_or(1);
    let plan = match (numbers("REPL_CHAOS_WORLDS"), numbers("REPL_CHAOS_SEARCH").pop()) {
        (chosen, _) if !chosen.is_empty() => Plan::Seeds(chosen),
        (_, Some(scenarios_min)) => Plan::Search { seed, scenarios_min },
        (_, None) => Plan::Fixed,
    };

    let mut programs = vec![program_under_test()];
    programs.extend(env::var_os("REPL_CHAOS_SECOND_PROGRAM").map(PathBuf::from));

    let report = run_all(&plan, &programs);
    print_progress(&report.summary);
    assert!(report.failures.is_empty(), "\n{}", report.failures.join("\n"));
}

fn program_under_test() -> PathBuf {
    env::var_os("REPL_CHAOS_PROGRAM").map_or_else(this_build, PathBuf::from)
}

fn this_build() -> PathBuf {
    env!("CARGO_BIN_EXE_repl").into()
}

/// Parses the space-separated numbers in an environment variable.
fn numbers(name: &str) -> Vec<u64> {
    env::var(name).unwrap_or_default().split_whitespace().map(|text| text.parse().expect("a number")).collect()
}

/// Writes to standard error directly, because the test harness would capture `eprintln!`.
fn print_progress(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}
