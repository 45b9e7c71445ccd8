//! The chaos test, which searches for the places where features meet.
//!
//! A seed draws a [world](world): settings, features, clients and faults. It [runs](run) with real processes, and
//! [rules](breach) of safety, [honesty] and [rest] judge it. A seed fixes the world and nothing else, since the processes, the
//! kernel and the disks are real. tests/README.md describes the rules.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `REPL_CHAOS_WORLDS` | The seeds of the worlds, in place of the fixed ones. |
//! | `REPL_CHAOS_SEED` | One more world. |
//! | `REPL_CHAOS_SEARCH` | A long run: at least so many worlds of `REPL_CHAOS_SEED`, and more until each [situation] has occurred. |
//! | `REPL_CHAOS_PROGRAM` | Another build of `repl`. |

mod answers;
mod backup;
mod breach;
mod caller;
mod checker;
mod checker_tests;
mod churn;
mod clutter;
mod crowd;
mod ephemerals;
mod event_source;
mod fault;
pub(crate) mod history;
mod honesty;
mod hub;
mod injected_bugs;
mod injector;
mod journal;
mod keys;
mod limits;
mod load;
mod logs;
mod multitude;
mod outbox;
mod presence;
mod publisher;
mod rest;
mod revocations;
mod rivals;
mod run;
mod scene;
mod situation;
mod subscribers;
mod swarm;
mod testbed;
mod topics;
mod upgrade;
mod visit;
mod webhook;
mod world;

use std::env;
use std::io::Write;
use std::path::PathBuf;

use self::swarm::{Plan, swarm};

/// The worlds of `make verify`. 2 and 1006 have a multitude, 110 has rivals. Only 14 forgets no keys, which some rules need.
const FIXED_WORLDS: [u64; 6] = [2, 3, 4, 14, 110, 1006];

#[test]
fn a_cluster_keeps_its_guarantees_under_faults() {
    let program = env::var_os("REPL_CHAOS_PROGRAM").map_or_else(this_build, PathBuf::from);
    let seed = numbers("REPL_CHAOS_SEED").pop();
    let plan = match (numbers("REPL_CHAOS_WORLDS"), numbers("REPL_CHAOS_SEARCH").pop()) {
        (chosen, _) if !chosen.is_empty() => Plan::Worlds(chosen),
        (_, Some(worlds_min)) => Plan::Search { seed: seed.unwrap_or(1), worlds_min },
        (_, None) => Plan::Worlds(FIXED_WORLDS.into_iter().chain(seed).collect()),
    };
    let verdict = swarm(&plan, &program);
    print_progress(&verdict.summary);
    assert!(verdict.failures.is_empty(), "\n{}", verdict.failures.join("\n"));
}

fn this_build() -> PathBuf {
    env!("CARGO_BIN_EXE_repl").into()
}

/// From the environment, separated by spaces.
fn numbers(name: &str) -> Vec<u64> {
    env::var(name).unwrap_or_default().split_whitespace().map(|text| text.parse().expect("a number")).collect()
}

/// Prints to standard error. Not `eprintln`, which the test harness captures.
fn print_progress(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}
