//! The command line, parsed into the options of a mode.

mod arguments;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::ArgMatches;

use self::arguments::{ALL, SERVE_AXUM, SERVE_BASELINE, command};
use crate::load::audience::Audience;
use crate::load::crowd::{Capacity, Percent};
use crate::modes::delivery::{self, LoadLimit};
use crate::modes::{
    costs, crowd, distance, failover, flood, idle, outbox, publish, released, resume, scale, slowloris, storage,
    stress, targets, volume,
};
use crate::report::Output;
use crate::systems::{Clients, Cloud, Disk, Proxy, SERVE_VOLUME, Setup, System, SystemsUnderTest};
use crate::wire::Transport;

/// The parsed command line.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub(crate) mode: Mode,
    pub(crate) output: Output,
}

#[derive(Debug)]
pub(crate) enum Mode {
    Publish(publish::Options),
    Fanout(delivery::Options),
    Latency(delivery::Options),
    Users(delivery::Options),
    Idle(idle::Options),
    Resume(resume::Options),
    Slowloris(slowloris::Options),
    Flood(flood::Options),
    Scale(scale::Options),
    Storage(storage::Options),
    Costs(costs::Options),
    Failover(failover::Options),
    Crowd(crowd::Options),
    Outbox(outbox::Options),
    Stress(stress::Options),
    Distance(distance::Options),
    Volume(volume::Options),
    Released(released::Options),
    Targets(targets::Options),
    /// Serves as the axum system under test.
    ServeAxum(SocketAddr),
    /// Serves as `floor`, the minimal baseline server.
    ServeBaseline(SocketAddr),
    /// Serves an imitated volume at this directory.
    ServeVolume(Disk, PathBuf),
}

/// Parses the arguments of this process, or exits with an error.
pub(crate) fn parse() -> Invocation {
    let matches = command().get_matches();
    let (name, matches) = matches.subcommand().expect("a mode is required");
    if matches!(name, SERVE_AXUM | SERVE_BASELINE) {
        let address = *matches.get_one("address").expect("the address is required");
        let mode = if name == SERVE_AXUM { Mode::ServeAxum(address) } else { Mode::ServeBaseline(address) };
        return Invocation { mode, output: Output { json: false, page: None } };
    }
    if name == SERVE_VOLUME {
        let mode = Mode::ServeVolume(one(matches, "disk"), one(matches, "dir"));
        return Invocation { mode, output: Output { json: false, page: None } };
    }

    let setup = setup(matches, clients(name, matches));
    let delivery = |limit, batch| delivery::Options {
        under_test: under_test(matches, setup.clone(), |system| system.fans_out() && system.takes_batches_of(batch)),
        subscribers: many(matches, "subscribers"),
        publishers: one(matches, "publishers"),
        limit,
        batch,
        value_bytes: one(matches, "value-bytes"),
        seconds: one(matches, "seconds"),
        warm_up_seconds: one(matches, "warm-up"),
    };
    let mode = match name {
        "publish" => Mode::Publish(publish::Options {
            under_test: under_test(matches, setup, |system| {
                // axum stores nothing: it shows what the HTTP request alone costs.
                (system.stores_messages() || system == System::Axum) && system.takes_batches_of(one(matches, "batch"))
            }),
            publishers: many(matches, "publishers"),
            batch: one(matches, "batch"),
            idempotency_keys: matches.get_flag("keys"),
            topics: one(matches, "topics"),
            value_bytes: one(matches, "value-bytes"),
            leader_only: matches.get_flag("leader-only"),
            seconds: one(matches, "seconds"),
            warm_up_seconds: one(matches, "warm-up"),
        }),
        "fanout" => Mode::Fanout(delivery(LoadLimit::InFlight(one(matches, "in-flight")), one(matches, "batch"))),
        "latency" => Mode::Latency(delivery(LoadLimit::Rate(one(matches, "rate")), 1)),
        "users" => Mode::Users(delivery(LoadLimit::Rate(one(matches, "rate")), 1)),
        "idle" => Mode::Idle(idle::Options {
            under_test: under_test(matches, setup, System::fans_out),
            subscribers: many(matches, "subscribers"),
            arrival_seconds: one(matches, "arrival"),
            seconds: one(matches, "seconds"),
        }),
        "resume" => Mode::Resume(resume::Options {
            under_test: under_test(matches, setup, System::resumes),
            subscribers: many(matches, "subscribers"),
            behind: one(matches, "behind"),
            rate: one(matches, "rate"),
            value_bytes: one(matches, "value-bytes"),
            seconds: one(matches, "seconds"),
        }),
        "slowloris" => Mode::Slowloris(slowloris::Options {
            under_test: under_test(matches, setup, System::uses_repl_api),
            slow_requests: one(matches, "slow-requests"),
            streams: one(matches, "streams"),
            publishers: one(matches, "publishers"),
            rate: one(matches, "rate"),
            value_bytes: one(matches, "value-bytes"),
            seconds: one(matches, "seconds"),
        }),
        "flood" => Mode::Flood(flood::Options {
            under_test: under_test(matches, setup, System::uses_repl_api),
            connections: one(matches, "connections"),
        }),
        "scale" => Mode::Scale(scale::Options {
            under_test: under_test(matches, setup, |system| scale::SYSTEMS.contains(&system)),
            topics: many(matches, "topics"),
            history: one(matches, "history"),
            value_bytes: one(matches, "value-bytes"),
            seconds: one(matches, "seconds"),
        }),
        "storage" => Mode::Storage(storage::Options {
            setup,
            megabytes: many(matches, "megabytes"),
            topics: one(matches, "topics"),
            batch: one(matches, "batch"),
            value_bytes: one(matches, "value-bytes"),
        }),
        "costs" => Mode::Costs(costs::Options {
            setup,
            size: one(matches, "size"),
            only: matches.get_one("only").cloned(),
            seconds: one(matches, "seconds"),
        }),
        "failover" => Mode::Failover(failover::Options {
            setup,
            rounds: one(matches, "rounds"),
            value_bytes: one(matches, "value-bytes"),
        }),
        "crowd" => Mode::Crowd(crowd::Options {
            under_test: {
                let flags = matches.get_many("flag").into_iter().flatten().cloned().collect();
                under_test(matches, Setup { flags, ..setup }, |system| crowd::SYSTEMS.contains(&system))
            },
            scenario: one(matches, "scenario"),
            nodes: one(matches, "nodes"),
            proxy: matches.get_one("proxy").copied().map(|kind| Proxy {
                kind,
                manual: matches.get_one("manual").cloned().unwrap_or_else(|| PathBuf::from(Proxy::MANUAL)),
            }),
            users: many(matches, "users"),
            tls_per_user: matches.get_one("tls-per-user").copied(),
            cpu_limit: matches.get_one("cpu-limit").copied(),
            event_sources: Percent(one(matches, "event-sources")),
            leavers: Percent(one(matches, "leavers")),
            application: Capacity::constant(one(matches, "auth-workers"), one(matches, "auth-seconds")),
            rate: one(matches, "rate"),
            group_rate: one(matches, "group-rate"),
            keep_alive_seconds: one(matches, "keep-alive"),
            seconds: one(matches, "seconds"),
            failover_only: matches.get_flag("failover-only"),
            settle_seconds: one(matches, "settle"),
            patience_seconds: one(matches, "patience"),
        }),
        "outbox" => Mode::Outbox(outbox::Options {
            under_test: under_test(matches, setup, System::uses_repl_api),
            rows: one(matches, "rows"),
            rate: one(matches, "rate"),
            seconds: one(matches, "seconds"),
            value_bytes: one(matches, "value-bytes"),
        }),
        "stress" => Mode::Stress(stress::Options {
            setup: Setup { clients: Clients { tokens: true, ..Clients::default() }, ..setup },
            scenarios: match matches.get_one("seed") {
                Some(seed) => vec![stress::Scenario::Drawn(*seed)],
                None => many(matches, "scenarios"),
            },
            patience_seconds: one(matches, "patience"),
            scale_divisor: one(matches, "scale-down"),
        }),
        "distance" => Mode::Distance(distance::Options {
            setup,
            cloud: cloud(matches),
            rate: one(matches, "rate"),
            publishers: one(matches, "publishers"),
            seconds: one(matches, "seconds"),
        }),
        "volume" => Mode::Volume(volume::Options {
            under_test: under_test(matches, setup, System::uses_repl_api),
            cloud: cloud(matches),
            phases: many(matches, "phases"),
            megabytes: one(matches, "megabytes"),
            rate: one(matches, "rate"),
            write_rate: one(matches, "write-rate"),
            deleted_percent: one(matches, "deleted"),
            seconds: one(matches, "seconds"),
            patience_seconds: one(matches, "patience"),
        }),
        "released" => Mode::Released(released::Options {
            old: one(matches, "old"),
            new: setup.repl.clone(),
            setup,
            situations: many(matches, "situations"),
            seed: matches.get_one("seed").copied(),
            time_limit_seconds: one(matches, "time-limit"),
        }),
        _ => Mode::Targets(targets::Options {
            under_test: under_test(matches, setup, |_| true),
            seconds: one(matches, "seconds"),
            scope: match matches.get_many("topics") {
                Some(topics) => targets::Scope::Topics(topics.copied().collect()),
                None if matches.get_flag("production") => targets::Scope::Production,
                None => targets::Scope::All,
            },
            repeat: one(matches, "repeat"),
            rounds: one(matches, "rounds"),
            scale_divisor: one(matches, "scale-down"),
            targets_page: matches.get_one("targets-report").cloned(),
        }),
    };
    let output = Output { json: matches.get_flag("json"), page: matches.get_one("report").cloned() };
    Invocation { mode, output }
}

/// The clients of a mode. Those without arguments for them have the default.
fn clients(mode: &str, matches: &ArgMatches) -> Clients {
    if mode == "crowd" {
        let is_plain = matches.contains_id("proxy") && !matches.contains_id("tls-per-user");
        let transport = if is_plain { Transport::Http1 } else { Transport::Http2 };
        return Clients { transport, tokens: true, compress: false, audience: Audience::OneUser };
    }
    if !matches.ids().any(|id| id == "transport") {
        return Clients::default();
    }
    Clients {
        transport: one(matches, "transport"),
        tokens: matches.get_flag("tokens"),
        compress: matches.get_flag("compress"),
        audience: if mode == "users" { Audience::OneUser } else { Audience::Everyone },
    }
}

fn cloud(matches: &ArgMatches) -> Cloud {
    Cloud { disk: one(matches, "disk"), rtt_ms: one(matches, "rtt") }
}

fn setup(matches: &ArgMatches, clients: Clients) -> Setup {
    let defaults = Setup::next_to_program();
    let path = |name: &str| matches.get_one::<PathBuf>(name).cloned();
    Setup {
        repl: path("repl").unwrap_or(defaults.repl),
        dir: path("dir").unwrap_or(defaults.dir),
        competitors_dir: path("competitors").unwrap_or(defaults.competitors_dir),
        pinned_core: matches.get_one("pin").copied(),
        profiler_markers: matches.get_flag("announce"),
        clients,
        ..defaults
    }
}

/// The named systems, or all that support this mode.
fn under_test(matches: &ArgMatches, setup: Setup, is_supported: impl Fn(System) -> bool) -> SystemsUnderTest {
    let named: Vec<String> = matches.get_many("systems").expect("the argument has a default").cloned().collect();
    let all = named.iter().any(|name| name == ALL);
    let named: Vec<_> = named.iter().filter_map(|name| System::parse(name)).collect();
    let is_supported = |system: System| is_supported(system) && system.serves(setup.clients);
    let systems =
        System::ALL.into_iter().filter(|system| is_supported(*system) && (all || named.contains(system))).collect();
    SystemsUnderTest { systems, setup }
}

fn one<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> T {
    matches.get_one::<T>(name).cloned().expect("the argument is required or has a default")
}

fn many<T: Copy + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> Vec<T> {
    matches.get_many::<T>(name).expect("the argument has a default").copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_benchmarked_system_is_parsed_from_its_name() {
        for system in System::ALL {
            assert_eq!(System::parse(system.name()), Some(system));
            assert!(system.fans_out() || system.stores_messages(), "{system:?}");
        }
    }
}
