//! The loads of browsers in production, with their targets and tables: TLS, HTTP/2, tokens, and a topic for each user.

use serde::Serialize;

use super::Options;
use super::evaluate::Bound::AtMost;
use super::evaluate::{Target, ms};
use super::figures::{name, table};
use super::plan::{FanoutRuns, IN_FLIGHT, IdleRuns, PacedRuns, Plan, ResumeRuns};
use super::runs::{Runner, Runs};
use crate::load::audience::Audience;
use crate::modes::{delivery, users};
use crate::report::{Table, number, optional};
use crate::systems::Clients;
use crate::systems::System::{self, Centrifugo, Nchan, Repl};
use crate::wire::Transport;

/// A chat message.
const VALUE_BYTES: usize = 130;

/// Messages that a reconnecting subscriber has missed. Few, so that the handshakes dominate.
const BEHIND: usize = 10;

/// Messages per second to single users. At the low rate each has an fsync of its own, and at the high one they share it.
const LOW_RATE: f64 = 1_000.0;
const HIGH_RATE: f64 = 8_000.0;

const SYSTEMS: &[System] = &[Repl, Centrifugo, Nchan];

const TLS: Clients = Clients { transport: Transport::Tls, tokens: true, compress: false, audience: Audience::Everyone };
const HTTP2: Clients = Clients { transport: Transport::Http2, ..TLS };
const COMPRESSED: Clients = Clients { compress: true, ..HTTP2 };
const USERS: Clients = Clients { audience: Audience::OneUser, ..HTTP2 };

#[derive(Debug, Serialize)]
pub(super) struct Production {
    paced: PacedRuns,
    idle: IdleRuns,
    users: Runs<delivery::Workload, users::Measurement>,
    saturated: FanoutRuns,
    resume: ResumeRuns,
}

impl Production {
    /// Measures all workloads, with the servers pinned to `core`.
    pub(super) async fn measure(options: &Options, runner: &mut Runner, core: usize) -> Self {
        let serving = |systems: &[System], clients| {
            let mut under_test = options.pinned(systems, core);
            under_test.setup.clients = clients;
            under_test
        };
        let mut plan = Plan { options, runner, value_bytes: VALUE_BYTES };
        let mut paced = plan.paced(serving(&[Repl], COMPRESSED)).await;
        for clients in [HTTP2, TLS] {
            paced = paced.merge(plan.paced(serving(SYSTEMS, clients)).await);
        }
        let mut idle = plan.idle(serving(&[Repl], COMPRESSED), 5_000, options.repeat).await;
        for clients in [HTTP2, TLS] {
            idle = idle.merge(plan.idle(serving(SYSTEMS, clients), 5_000, options.repeat).await);
        }
        Self {
            paced,
            idle,
            users: Runs::merge(
                plan.users(serving(SYSTEMS, USERS), LOW_RATE, 8).await,
                plan.users(serving(SYSTEMS, USERS), HIGH_RATE, 64).await,
            ),
            saturated: plan.fanout(serving(SYSTEMS, HTTP2), &[1_000], IN_FLIGHT).await,
            resume: Runs::merge(
                plan.resume(serving(&[Repl], HTTP2), BEHIND, options.repeat).await,
                plan.resume(serving(&[Centrifugo, Nchan], HTTP2), BEHIND, 1).await,
            ),
        }
    }

    pub(super) fn targets(&self) -> Vec<Target> {
        let paced = |system, clients, metric: fn(&delivery::Measurement) -> f64| {
            self.paced.median(|row| (row.0.system, row.0.clients) == (system, clients), |row| metric(&row.0))
        };
        let cpu = |clients| move |system| paced(system, clients, |row| row.server_us_per_delivery);
        let bytes = [(Repl, COMPRESSED), (Nchan, HTTP2)]
            .map(|(system, clients)| paced(system, clients, |row| row.wire_bytes_per_delivery));
        let memory = |clients| {
            move |system| {
                self.idle.median(|row| (row.system, row.clients) == (system, clients), |row| row.pss_kib_per_subscriber)
            }
        };
        let compressed_memory = [COMPRESSED, HTTP2].map(|clients| memory(clients)(Repl));
        let users = |rate, bound| {
            let cpu = |system| {
                self.users.median(
                    |row| (row.0.system, row.0.rate()) == (system, Some(rate)),
                    |row| row.0.server_us_per_delivery,
                )
            };
            let what = format!("HTTP/2, a topic for each user, {}/s: CPU per message", number(rate));
            Target::against(&what, cpu, [Repl, Centrifugo], bound)
        };
        vec![
            // This target guards against regressions: it is the measured ratio of 0.70, plus a margin for noise.
            Target::against("TLS and HTTP/1.1, paced: CPU per delivery", cpu(TLS), [Repl, Nchan], AtMost(0.75)),
            Target::against("HTTP/2, paced: CPU per delivery", cpu(HTTP2), [Repl, Nchan], AtMost(0.75)),
            Target::new("TLS and HTTP/1.1, idle: memory per stream", memory(TLS)(Repl), AtMost(8.0), " KiB"),
            Target::ratio("HTTP/2 and gzip, idle: memory per stream, against no gzip", compressed_memory, AtMost(1.05)),
            Target::ratio("HTTP/2 and gzip, paced: bytes per delivery, against nchan", bytes, AtMost(0.7)),
            users(LOW_RATE, AtMost(1.0)),
            users(HIGH_RATE, AtMost(0.8)),
        ]
    }

    /// Tables by the name of their `<!-- marker -->` in the page.
    pub(super) fn tables(&self) -> Vec<(&'static str, Table)> {
        let paced = table(
            &self.paced,
            &["Protocol", "System"],
            |row| vec![protocol(row.0.clients), name(row.0.system)],
            &[
                ("CPU µs/delivery", |row| Some(row.0.server_us_per_delivery)),
                ("Bytes/delivery", |row| Some(row.0.wire_bytes_per_delivery)),
                ("Delivery p50 ms", |row| Some(ms(row.0.delivery.p50_us))),
                ("Delivery p99 ms", |row| Some(ms(row.0.delivery.p99_us))),
            ],
        );
        let idle = table(
            &self.idle,
            &["Protocol", "System"],
            |row| vec![protocol(row.clients), name(row.system)],
            &[("KiB/stream", |row| Some(row.pss_kib_per_subscriber))],
        );
        let users = table(
            &self.users,
            &["System", "Offered/s"],
            |row| vec![name(row.0.system), optional(row.0.rate())],
            &[
                ("Acks/s", |row| Some(row.0.publishes_per_second)),
                ("CPU µs/message", |row| Some(row.0.server_us_per_delivery)),
                ("Messages/fsync", |row| row.0.messages_per_fsync),
                ("Ack p50 ms", |row| Some(ms(row.0.ack.p50_us))),
                ("Delivery p50 ms", |row| Some(ms(row.0.delivery.p50_us))),
                ("Delivery p99 ms", |row| Some(ms(row.0.delivery.p99_us))),
            ],
        );
        let resume = table(
            &self.resume,
            &["System"],
            |row| vec![name(row.system)],
            &[
                ("All caught up, s", |row| Some(row.caught_up_seconds)),
                ("CPU µs/subscriber", |row| Some(row.server_us_per_subscriber)),
                ("TLS sessions resumed, %", |row| Some(row.resumed_percent)),
                ("Ack p99 during, ms", |row| Some(ms(row.ack.p99_us))),
            ],
        );
        vec![
            ("production-latency", paced),
            ("production-idle", idle),
            ("production-users", users),
            ("production-fanout", self.saturated.table()),
            ("production-resume", resume),
        ]
    }
}

fn protocol(clients: Clients) -> String {
    let transport = match clients.transport {
        Transport::Http1 => "HTTP/1.1",
        Transport::Tls => "TLS, HTTP/1.1",
        Transport::Http2 => "TLS, HTTP/2",
    };
    format!("{transport}{}", if clients.compress { ", gzip" } else { "" })
}
