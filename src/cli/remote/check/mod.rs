//! `repl check`: checks the health of the cluster, for monitoring systems that run commands and use their exit codes.

mod certificates;
mod verdict;

use anyhow::bail;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command, value_parser};
use futures_util::future::join_all;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

use self::verdict::{ClusterFigures, Finding, Level, Thresholds, check_cluster};
use super::{block_on, read};
use crate::api::cluster::ClusterBody;
use crate::cli::arguments::option;
use crate::cli::health;
use crate::cli::output::{self, CommandOutput};
use crate::client::{Certificates, Client, ClientError, Options, Server, TlsFault};
use crate::health::{CERTIFICATE_WARNING_DAYS, FindingCode, Health, Severity};

pub(super) const EXIT_CODES: &str = "\
Exit codes, as in Nagios and similar monitors:
  0  ok
  1  warning: writes work, but something needs attention, such as a node that is
     down, a full disk, or a certificate that expires soon
  2  critical: writes fail, no server is ready, a certificate has expired, or
     --lag-critical or --down-critical is reached
  3  unknown: the command line is invalid, or the token gives no access to the
     state of the cluster";

const AFTER_HELP: &str = "\
This command asks each server whether it is ready (/readyz). A server is ready if it has caught up with the cluster, \
has a leader that can commit writes, and has free disk space. The command also asks one server for the health of the \
cluster (/cluster). Unless you pass --lag-warning, a node that is five seconds behind also causes a warning.

The command checks when each server's TLS certificate expires. With an `admin` token, it also checks the certificate \
that the server presents to other nodes, by reading /metrics.

The output is one line, with performance data after a pipe (|). The state is always critical if a majority of the \
voting nodes is down.

Examples:
  repl check --server https://node1:7375,https://node2:7375,https://node3:7375
  repl check --nodes 3 --lag-critical 100000 --token-file /etc/monitor/token";

pub(super) fn command() -> Command {
    let number = |name, help| option(name, "NUMBER", help).value_parser(value_parser!(u64));
    Command::new("check")
        .about("Check the health of the cluster, for monitoring systems")
        .after_help(AFTER_HELP)
        .arg(number("lag-warning", "Warn if a node is this many messages behind").default_value("1000"))
        .arg(
            number("lag-critical", "Report a critical state if a node is this many messages behind")
                .default_value("10000"),
        )
        .arg(number("down-warning", "Warn if this many nodes don't respond").default_value("1"))
        .arg(number("down-critical", "Report a critical state if this many nodes don't respond"))
        .arg(number("nodes", "Warn if the cluster has fewer than this many nodes"))
        .arg(
            number("certificate-warning", "Warn if a certificate expires within this many days")
                .default_value(CERTIFICATE_WARNING_DAYS.to_string()),
        )
        .arg(output::argument())
}

/// Always returns a result to print: errors are reported as `unknown`.
pub(super) fn run(matches: &ArgMatches, options: anyhow::Result<Options>) -> CommandOutput {
    let inspected = options.and_then(|options| block_on(Box::pin(inspect(matches, options))));
    let report = inspected.unwrap_or_else(|error| Report {
        findings: vec![Finding::new(Level::Unknown, format!("{error:#}"))],
        measured: None,
        health: None,
        thresholds: Thresholds::default(),
    });
    let level = report.level();
    CommandOutput { text: output::choose(matches, &report.document(), || report.line()), code: level.code() }
}

struct Report {
    /// `None` if no server has responded.
    health: Option<Health>,
    /// Detected problems.
    findings: Vec<Finding>,
    /// `None` if the command has failed.
    measured: Option<Measured>,
    thresholds: Thresholds,
}

/// The performance data for monitors.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Measured {
    #[serde(flatten)]
    cluster: Option<ClusterFigures>,
    certificate_days: Option<i64>,
}

/// Reads the thresholds from the command line.
fn read_thresholds(matches: &ArgMatches) -> anyhow::Result<Thresholds> {
    let number = |name: &str| matches.get_one::<u64>(name).copied();

    let mut overridden = Vec::new();
    if matches.value_source("lag-warning") == Some(ValueSource::CommandLine) {
        overridden.push(FindingCode::NodeLagging);
    }
    if number("certificate-warning") < Some(CERTIFICATE_WARNING_DAYS) {
        overridden.push(FindingCode::CertificateExpiring);
    }

    let thresholds = Thresholds {
        overridden,
        lag_warning: number("lag-warning").unwrap_or(u64::MAX),
        lag_critical: number("lag-critical").unwrap_or(u64::MAX),
        down_warning: number("down-warning").unwrap_or(u64::MAX),
        down_critical: number("down-critical").unwrap_or(u64::MAX),
        nodes: number("nodes").unwrap_or(0),
        certificate_days: number("certificate-warning").unwrap_or(0),
    };
    if thresholds.lag_warning > thresholds.lag_critical || thresholds.down_warning > thresholds.down_critical {
        bail!("a --…-critical limit is lower than its --…-warning limit");
    }
    Ok(thresholds)
}

async fn inspect(matches: &ArgMatches, options: Options) -> anyhow::Result<Report> {
    let mut thresholds = read_thresholds(matches)?;
    let single = |server| Client::new(Options { servers: vec![server], ..options.clone() });
    let clients = options.servers.iter().cloned().map(single).collect::<Result<Vec<_>, _>>()?;
    let now = Timestamp::now();
    let ready = join_all(clients.iter().map(|client| client.get_once("/readyz"))).await;

    // Servers that didn't respond are not asked again.
    let responds = |response: &Result<Value, ClientError>| matches!(response, Ok(_) | Err(ClientError::Problem { .. }));
    // Ready servers first: one that is partitioned may have an outdated view of the cluster.
    let responding = clients.iter().zip(&ready).filter(|(_, response)| responds(response));
    let (ready_ones, others): (Vec<_>, Vec<_>) = responding.partition(|(_, response)| response.is_ok());
    let mut cluster = None;
    let mut first_error = None;
    for (client, _) in ready_ones.into_iter().chain(others) {
        match client.get_once("/cluster").await.map(|view| read::<ClusterBody>(client, &view)) {
            Ok(Ok(view)) if !view.nodes.is_empty() => {
                cluster = Some(view);
                break;
            }
            Ok(Ok(ClusterBody { health: Some(health), .. })) => {
                let causes = health.findings.into_iter().filter_map(|finding| finding.cause);
                let parts: Vec<_> =
                    [format!("{} is still joining it", client.server())].into_iter().chain(causes).collect();
                first_error = first_error.or(Some(parts.join(": ")));
            }
            Ok(_) => first_error = first_error.or(Some(ClientError::Garbled(client.server()).to_string())),
            Err(error) => first_error = first_error.or(Some(error.to_string())),
        }
    }

    let cluster = cluster.as_ref();
    // Whether the caller has `admin` rights.
    let is_operator = cluster.is_some_and(verdict::is_for_operator);
    let certificates_of = async |(client, ready): (&Client, &Result<Value, ClientError>)| {
        if responds(ready) {
            client.certificates(is_operator).await.unwrap_or_default()
        } else {
            Certificates::default()
        }
    };
    let presented = join_all(clients.iter().zip(&ready).map(certificates_of)).await;

    let mut findings = Vec::new();
    // A server that is not ready is only a warning while clients can fail over to another one.
    let level = if ready.iter().any(Result::is_ok) { Level::Warning } else { Level::Critical };
    for ((client, response), presented) in clients.iter().zip(&ready).zip(&presented) {
        let server = client.server();
        let expiring = certificates::check(&server, *presented, thresholds.certificate_days, now);
        if !expiring.is_empty() {
            thresholds.overridden.push(FindingCode::CertificateExpiring);
        }
        findings.extend(expiring);
        let error = response.as_ref().err();
        findings.extend(error.and_then(|error| check_error(&server, error, level, cluster, &thresholds)));
    }
    if !ready.iter().any(responds)
        && let Some(last) = findings.last_mut()
    {
        last.text += ". Check that the node is running, or name the others with --server";
    }

    if let Some(cluster) = cluster {
        findings.extend(check_cluster(cluster, &thresholds));
    } else if let Some(first_error) = first_error {
        if findings.is_empty() {
            bail!(
                "can't get the state of the cluster: {first_error}. This command takes a token from --token-file or REPL_TOKEN"
            );
        }
        findings.push(Finding::new(Level::Unknown, format!("can't get the state of the cluster: {first_error}")));
    }

    let measured =
        Measured { cluster: cluster.map(verdict::measure), certificate_days: certificates::days(&presented, now) };
    Ok(Report { health: cluster.and_then(health::of), findings, measured: Some(measured), thresholds })
}

/// The finding for a server that is not ready. `None` if the findings on the cluster already cover it.
fn check_error(
    server: &Server,
    error: &ClientError,
    level: Level,
    cluster: Option<&ClusterBody>,
    thresholds: &Thresholds,
) -> Option<Finding> {
    match error {
        error if error.tls_fault() == Some(TlsFault::Expired) => Some(certificates::expired(server)),
        ClientError::Problem { .. } => cluster
            .and_then(health::of)
            .is_none_or(|health| !health.reports_outage())
            .then(|| Finding::new(level, format!("{server} is not ready: {error}"))),
        _ if cluster.is_some_and(|cluster| verdict::reports_down(cluster, thresholds, &server.to_string())) => None,
        ClientError::Timeout(_) => Some(Finding::new(level, format!("{error} from {server}"))),
        _ => Some(Finding::new(level, error.to_string())),
    }
}

impl Report {
    /// The worst level of all findings. Known faults are worse than `Unknown`.
    fn level(&self) -> Level {
        self.findings.iter().map(|finding| finding.level).max().unwrap_or(Level::Ok)
    }

    fn document(&self) -> Value {
        let findings: Vec<Value> = self
            .findings
            .iter()
            .map(|Finding { level, text }| json!({ "status": level.name(), "text": text }))
            .collect();
        let measured = self.measured.as_ref().map_or_else(|| json!({}), |measured| json!(measured));
        json!({ "status": self.level().name(), "findings": findings, "measured": measured })
    }

    fn line(&self) -> String {
        let Thresholds { lag_warning, lag_critical, certificate_days, .. } = self.thresholds;
        let mut texts: Vec<String> = self.findings.iter().map(|finding| finding.text.clone()).collect();
        let mut measured = Vec::new();
        if let Some(Measured { cluster: Some(cluster), .. }) = &self.measured {
            let ClusterFigures { leader, nodes, down, voters, voters_up, lag, connections, .. } = cluster;
            if texts.is_empty() {
                let leader = leader.unwrap_or_default();
                texts.push(format!("node {leader} is the leader, {voters_up} of {voters} voters are up"));
            }
            measured.push(format!("lag={lag};{lag_warning};{lag_critical}"));
            measured.push(format!("nodes={nodes} down={down} votersUp={voters_up} connections={connections}"));
        }
        if let Some(Measured { certificate_days: Some(days), .. }) = self.measured {
            measured.push(format!("certificateDays={days};{certificate_days}:;0:"));
        }

        let bar = if measured.is_empty() { "" } else { " | " };
        let texts: Vec<&str> = texts.iter().map(|text| text.trim_end_matches('.')).collect();
        let texts = match &self.health {
            // Omit a "Healthy" summary if this command found problems that the cluster didn't.
            Some(health) if self.level() == Level::Ok || health.status != Severity::Ok => {
                format!("{}. {}", texts.join("; "), health.summary)
            }
            _ => texts.join("; "),
        };

        // Monitoring systems parse everything after a pipe as performance data.
        let texts = texts.replace('|', "/").replace('\n', " ");
        format!("{}: {texts}{bar}{}\n", self.level().name().to_uppercase(), measured.join(" "))
    }
}
