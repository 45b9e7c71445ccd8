//! The modes and their arguments, with defaults and help.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser, ValueParser};
use clap::{Arg, ArgAction, Command, value_parser};

use crate::load::message::PayloadCodec;
use crate::modes::crowd::Scenario;
use crate::modes::released::Situation;
use crate::modes::stress;
use crate::modes::volume::Phase;
use crate::systems::{Disk, ProxyKind, SERVE_VOLUME, System};
use crate::wire::{KeyType, Transport};

pub(super) const SERVE_AXUM: &str = "serve-axum";
pub(super) const SERVE_BASELINE: &str = "serve-floor";

/// Stands for every system that a mode supports.
pub(super) const ALL: &str = "all";

pub(super) fn command() -> Command {
    let warm_up = || seconds("warm-up", "1", "Seconds of load before measuring");
    let measure = || seconds("seconds", "5", "Seconds to measure each workload");
    let modes = [
        Command::new("publish").about("Durable publishes: acknowledgements per second, and their cost").args([
            systems_argument("repl,repl-3"),
            list("publishers", "1,64,256", "Publishing connections, each with one request at a time"),
            count("batch", "1", "Messages per request; more than one are sent as NDJSON, which only repl takes"),
            flag("keys", "Give each message an idempotency key"),
            count("topics", "1", "Topics to publish to"),
            value_bytes("200"),
            flag("leader-only", "Publish only to the leader, as with other systems, instead of all nodes"),
            measure(),
            warm_up(),
        ]),
        Command::new("fanout")
            .about("Deliveries to the subscribers of one topic, and their cost")
            .args([
                systems_argument("repl"),
                list("subscribers", "100,1000", "Streams that are open"),
                count("publishers", "32", "Publishing connections, each with one request at a time"),
                count("in-flight", "256", "Maximum number of messages sent but not yet delivered"),
                count("batch", "1", "Messages per request; more than one are sent as NDJSON, which only repl takes"),
                value_bytes("150"),
                measure(),
                warm_up(),
            ])
            .args(client_arguments()),
        Command::new("latency")
            .about("Latency at a fixed rate, and the cost of a delivery on an idle server")
            .args([
                systems_argument("repl"),
                list("subscribers", "1000", "Streams that are open"),
                count("publishers", "8", "Connections that take turns publishing"),
                rate("rate", "20", "Messages per second, regardless of responses"),
                value_bytes("150"),
                measure(),
                warm_up(),
            ])
            .args(client_arguments()),
        Command::new("users")
            .about("A topic for each user: the cost of a publish with its delivery")
            .args([
                systems_argument("repl"),
                list("users", "2000", "Users, each with a stream of their own topic and two shared ones")
                    .id("subscribers"),
                count("publishers", "8", "Connections that take turns publishing"),
                rate("rate", "1000", "Messages per second, each to one user, regardless of responses"),
                value_bytes("130"),
                measure(),
                warm_up(),
            ])
            .args(client_arguments()),
        Command::new("idle")
            .about("Memory and CPU time per idle subscriber")
            .args([
                systems_argument("repl"),
                list("subscribers", "1000,10000", "Streams that are open"),
                seconds(
                    "arrival",
                    "0",
                    "Seconds over which they open. One heartbeat interval spreads their timers evenly",
                ),
                seconds("seconds", "3", "Seconds to hold them open"),
            ])
            .args(client_arguments()),
        Command::new("resume")
            .about("A reconnect storm: subscribers resume at once, each some messages behind")
            .args([
                systems_argument("repl"),
                list("subscribers", "1000,10000", "Streams that reconnect"),
                count("behind", "1000", "Messages that each stream has missed"),
                rate("rate", "200", "Messages per second to another topic meanwhile"),
                value_bytes("150"),
                seconds("seconds", "5", "Seconds to publish before the storm"),
            ])
            .args(client_arguments()),
        Command::new("slowloris")
            .about("Publish latency during a slowloris attack, and how soon the attackers are disconnected")
            .args([
                systems_argument("repl"),
                count("slow-requests", "5000", "Connections that send request headers one byte at a time")
                    .alias("heads"),
                count("streams", "1000", "Streams that are never read"),
                count("publishers", "8", "Connections that take turns publishing"),
                rate("rate", "100", "Messages per second, regardless of responses"),
                value_bytes("1000"),
                seconds("seconds", "10", "Seconds to measure, both before and during the attack"),
            ]),
        Command::new("flood")
            .about("Memory and publish latency during floods of HTTP/2 requests without a token")
            .args([systems_argument("repl"), count("connections", "1000", "Connections of each flood")]),
        Command::new("scale")
            .about("Millions of topics: memory, a start, resumes, publishes, a snapshot, a backup and pauses")
            .args([
                systems_argument("all"),
                list("topics", "100000,1000000", "Number of topics"),
                count("history", "1", "Messages that each topic is filled with, up to 1000"),
                value_bytes("80"),
                measure(),
            ]),
        Command::new("storage").about("Memory, disk and time to keep, hand on and delete gigabytes").args([
            list("megabytes", "500,5000", "Amounts of messages to keep"),
            count("topics", "300", "Topics that share them"),
            count("batch", "20", "Messages per request"),
            value_bytes("2000"),
        ]),
        Command::new("costs").about("Cost of requests beside unrelated things, and beside ten times as many").args([
            count("size", "10000", "Unrelated topics or updates on the smaller node; streams are a tenth of that"),
            Arg::new("only").long("only").value_name("TEXT").help("Only operations whose names contain this"),
            seconds("seconds", "1", "Seconds to repeat each operation, both alone and beside a publisher"),
        ]),
        Command::new("failover")
            .about("Time from killing the leader to the next acknowledgement")
            .args([count("rounds", "20", "Number of leaders to kill"), value_bytes("150")]),
        Command::new("crowd").about("Simulated users stay online while nodes fail or are overloaded").args([
            systems_argument("repl-3"),
            argument("scenario", "failover", "What happens to the users", one_of(&Scenario::ALL, Scenario::name))
                .value_name("NAME"),
            count("nodes", "3", "Nodes in the cluster"),
            Arg::new("cpu-limit")
                .long("cpu-limit")
                .value_name("CORES")
                .value_parser(float_parser(0.01, 64.0))
                .help("Limit each node to this many cores in `kill`, such as 0.25"),
            Arg::new("tls-per-user")
                .long("tls-per-user")
                .value_name("KEY")
                .value_parser(one_of(&KeyType::ALL, KeyType::name))
                .help("Give each user their own TLS connection, with this server key, and don't pace reconnects"),
            Arg::new("proxy")
                .long("proxy")
                .value_name("NAME")
                .value_parser(one_of(&ProxyKind::ALL, ProxyKind::name))
                .help("Send all requests through this proxy, configured as in the manual"),
            file("manual", "The page with the proxy's configuration [default: docs/reverse-proxy.md]")
                .requires("proxy"),
            percent("event-sources", "50", "Users behind the proxy who have a plain EventSource").requires("proxy"),
            percent("leavers", "1", "Users who leave at the end, as a control; 60 % leave to end an overload"),
            count("auth-workers", "4", "Workers of the application that checks sessions in `sign-in`"),
            seconds("auth-seconds", "0.1", "Seconds that a worker takes for each session"),
            list("users", "10000,100000", "Users, each with a stream of their own topic and that of a group"),
            rate("rate", "1000", "Messages per second to single users, regardless of responses"),
            rate("group-rate", "10", "Messages per second to groups"),
            count("keep-alive", "15", "Seconds between the heartbeats of a stream"),
            seconds("seconds", "30", "Seconds of load before the kill and after it, or of overload"),
            flag("failover-only", "Leave out the rolling restart"),
            seconds("settle", "75", "Seconds to go on after the scenario, so that users can be seen to leave"),
            seconds("patience", "600", "Seconds to wait for all users to arrive, or to return"),
            Arg::new("flag")
                .long("flag")
                .value_name("FLAG")
                .action(ArgAction::Append)
                .allow_hyphen_values(true)
                .help("A further flag for the nodes of repl, such as --drain-window=60s; may be repeated"),
        ]),
        Command::new("outbox").about("Rows of PostgreSQL: latency when few wait, and throughput when many do").args([
            systems_argument("repl,repl-3"),
            rate("rate", "100", "Transactions per second, each with one row"),
            seconds("seconds", "10", "Seconds to measure their latency"),
            count("rows", "200000", "Rows that are then committed at once"),
            value_bytes("150"),
        ]),
        Command::new("stress").about("What a short disturbance costs users, publishers and the application").args([
            some_of("scenarios", &stress::Scenario::FIXED, stress::Scenario::name, "The disturbances"),
            seed("Play one random scenario, which this number determines", u64::MAX).conflicts_with("scenarios"),
            seconds("patience", "15", "Seconds to wait for all to be normal again"),
            count("scale-down", "1", "Divide the numbers of users and all times by N, for a quick test"),
        ]),
        Command::new("distance")
            .about("Publishes and reads on three nodes in different zones or regions")
            .args(cloud_arguments("local", "60"))
            .args([
                rate("rate", "200", "Publishes per second while latencies are measured"),
                count("publishers", "64", "Connections that measure throughput, each with one request at a time"),
                measure(),
            ]),
        Command::new("volume")
            .about("Publishes on a slow volume during checkpoints, a join and compaction")
            .args(cloud_arguments("small", "2"))
            .args([
                systems_argument("repl,repl-3"),
                some_of("phases", &Phase::ALL, Phase::name, "What happens, in this order"),
                count("megabytes", "500", "Messages that are stored first"),
                rate("rate", "200", "Measured publishes per second, regardless of responses"),
                rate("write-rate", "1", "Megabytes of further messages per second in `checkpoints`"),
                percent("deleted", "33", "Topics that are deleted in `compaction`"),
                seconds("seconds", "5", "Seconds of `quiet`, and of rest before the first phase"),
                seconds("patience", "600", "Seconds that a phase may take"),
            ]),
        Command::new("released").about("Compare --repl with an older build, and mark what is clearly worse").args([
            file("old", "The repl program to compare with").required(true),
            situations_argument(),
            seed("Draw random situations until the time limit", Situation::SEED_MAX).conflicts_with("situations"),
            seconds("time-limit", "1200", "Repeat no situation that would end later than this after the start"),
        ]),
        Command::new("targets").about("Run everything, and compare it with the performance targets").args([
            systems_argument("all"),
            seconds("seconds", "2", "Seconds to measure each workload"),
            flag("production", "Only the loads of browsers in production: TLS, HTTP/2, tokens, a topic for each user"),
            Arg::new("topics")
                .long("topics")
                .value_name("N,…")
                .value_delimiter(',')
                .value_parser(positive)
                .conflicts_with("production")
                .help("Only the loads of `scale`, with these numbers of topics"),
            count("repeat", "3", "Runs of each workload; the table shows the median"),
            seconds("battery-seconds", "10", "Obsolete and ignored: the duration of a workload that is no longer run")
                .hide(true),
            count("rounds", "10", "Number of leaders to kill"),
            count("scale-down", "1", "Divide the numbers of clients, topics and messages by N, for a quick test")
                .alias("divide"),
            file("targets-report", "Update the targets, and the tables that --report lacks, in this Markdown page"),
        ]),
    ];
    Command::new("repl-bench")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Benchmarks repl and other brokers on loopback, with real processes, sockets and fsyncs.")
        .subcommand_required(true)
        .max_term_width(120)
        .subcommands(modes.map(|mode| mode.args(common())))
        .subcommands([SERVE_AXUM, SERVE_BASELINE].map(|name| {
            Command::new(name)
                .hide(true)
                .arg(Arg::new("address").required(true).value_parser(value_parser!(SocketAddr)))
        }))
        .subcommand(Command::new(SERVE_VOLUME).hide(true).args([
            Arg::new("disk").required(true).value_parser(one_of(&Disk::ALL, Disk::name)),
            Arg::new("dir").required(true).value_parser(value_parser!(PathBuf)),
        ]))
}

fn common() -> [Arg; 7] {
    [
        file("repl", "The repl program [default: `repl` beside this one]"),
        file("dir", "Where to create data directories, on the disk to measure [default: the temporary directory]"),
        file("competitors", "Where the other systems are installed [default: `peers` in cargo's target directory]")
            .alias("peers"),
        file("report", "Also write an HTML page with plots; `targets` updates a Markdown page instead"),
        Arg::new("pin")
            .long("pin")
            .value_name("CORE")
            .value_parser(value_parser!(usize))
            .help("Pin all servers to this core, with taskset, and keep the load off it"),
        flag(
            "announce",
            "For bench/profile: report the start and end of each measurement; start after a line on stdin",
        ),
        flag("json", "Print JSON instead of a table"),
    ]
}

fn client_arguments() -> [Arg; 3] {
    let transport = one_of(&Transport::ALL, Transport::name);
    [
        argument(
            "transport",
            "http1",
            "Protocol of subscribers: HTTP/1.1, the same over TLS, or HTTP/2 over TLS",
            transport,
        )
        .value_name("NAME"),
        flag("tokens", "Authenticate subscribers and publishers, if the system can"),
        flag("compress", "Ask repl for streams that are compressed with gzip"),
    ]
}

fn cloud_arguments(default_disk: &'static str, default_rtt_ms: &'static str) -> [Arg; 2] {
    let disk = one_of(&Disk::ALL, Disk::name);
    [
        argument("disk", default_disk, "The volume of each node; all but `local` need root", disk).value_name("NAME"),
        float_in_range("rtt", default_rtt_ms, "Round-trip time between nodes", 0.0, 1_000.0).value_name("MS"),
    ]
}

fn systems_argument(default: &'static str) -> Arg {
    let parse = |name: &str| {
        let known = name == ALL || System::parse(name).is_some();
        let names = || System::ALL.map(System::name).join(", ");
        known.then(|| name.to_owned()).ok_or_else(|| format!("one of {ALL}, {}", names()))
    };
    argument("systems", default, "Systems to measure, or `all`; those not installed are skipped", parse)
        .value_name("NAME,…")
        .value_delimiter(',')
}

fn situations_argument() -> Arg {
    Arg::new("situations")
        .long("situations")
        .help("What to compare: the names of fixed situations, or the numbers of drawn ones")
        .value_name("NAME,…")
        .value_delimiter(',')
        .action(ArgAction::Append)
        .value_parser(Situation::parse)
        .default_values(Situation::fixed_names())
}

fn seed(help: &'static str, max: u64) -> Arg {
    Arg::new("seed").long("seed").value_name("N").value_parser(value_parser!(u64).range(..=max)).help(help)
}

fn file(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf)).help(help)
}

fn argument(name: &'static str, default: &'static str, help: &'static str, parser: impl Into<ValueParser>) -> Arg {
    Arg::new(name).long(name).default_value(default).help(help).value_parser(parser)
}

/// Parses the name of one of these values.
fn one_of<T: Copy + Send + Sync>(values: &'static [T], name: fn(T) -> &'static str) -> ValueParser {
    let by_name = move |text: String| *values.iter().find(|value| name(**value) == text).expect("the name was checked");
    PossibleValuesParser::new(values.iter().copied().map(name)).map(by_name).into()
}

/// A list of some of these values. The default is all of them.
fn some_of<T: Copy + Send + Sync>(
    id: &'static str,
    values: &'static [T],
    name: fn(T) -> &'static str,
    help: &'static str,
) -> Arg {
    let argument = Arg::new(id).long(id).help(help).value_name("NAME,…").value_delimiter(',').action(ArgAction::Append);
    argument
        .value_parser(one_of(values, name))
        .default_values(values.iter().copied().map(name))
        .hide_possible_values(true)
}

fn percent(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    argument(name, default, help, value_parser!(u8).range(..=100)).value_name("PERCENT")
}

fn positive(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|count| *count > 0).ok_or_else(|| "a whole number above zero".to_owned())
}

fn count(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    argument(name, default, help, positive).value_name("N")
}

fn list(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    argument(name, default, help, positive).value_name("N,…").value_delimiter(',')
}

fn float_in_range(name: &'static str, default: &'static str, help: &'static str, min: f64, max: f64) -> Arg {
    argument(name, default, help, float_parser(min, max))
}

fn float_parser(min: f64, max: f64) -> ValueParser {
    let parse = move |text: &str| {
        let number = text.parse::<f64>().ok().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| format!("a number from {min} to {max}"))
    };
    parse.into()
}

fn seconds(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    float_in_range(name, default, help, 0.0, 86_400.0).value_name("SECONDS")
}

fn rate(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    float_in_range(name, default, help, 0.1, 1e6).value_name("N")
}

fn value_bytes(default: &'static str) -> Arg {
    let parse = |text: &str| {
        let bytes = positive(text)?;
        let enough = (bytes >= PayloadCodec::LEN_BYTES_MIN).then_some(bytes);
        enough.ok_or_else(|| format!("at least {}: a value contains its send time", PayloadCodec::LEN_BYTES_MIN))
    };
    argument("value-bytes", default, "Bytes of a message's value", parse).value_name("N")
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_definition_is_valid() {
        command().debug_assert();
    }
}
