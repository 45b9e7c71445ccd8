//! What the files of deploy/ name in the manual, and what the image is built from.

use std::collections::BTreeSet;

use crate::sources::{read, tracked_files};

/// The names of repl's metrics in a text.
fn metrics(text: &str) -> BTreeSet<&str> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    words.filter(|word| word.starts_with("repl_")).collect()
}

#[test]
fn every_metric_in_the_alerts_the_dashboard_and_the_autoscaler_exists() {
    let reference = read("docs/reference/metrics.md");
    let known = metrics(&reference);
    for file in ["deploy/prometheus/alerts.yml", "deploy/grafana/repl.json", "deploy/kubernetes/autoscaling.yaml"] {
        let text = read(file);
        let named = metrics(&text);
        assert!(!named.is_empty(), "{file}");
        // The reference names a histogram once, and Prometheus stores three series of it.
        let is_series = |name: &str| {
            ["_bucket", "_count", "_sum"].iter().any(|end| {
                name.strip_suffix(end).is_some_and(|name| reference.contains(&format!("| `{name}` | histogram |")))
            })
        };
        let unknown: Vec<_> = named.iter().filter(|name| !known.contains(*name) && !is_series(name)).collect();
        assert!(unknown.is_empty(), "{file}: {unknown:?}");
    }
}

#[test]
fn every_alert_has_a_section_in_the_operations_guide() {
    let headings: BTreeSet<String> = read("docs/reference/operations.md")
        .lines()
        .filter_map(|line| line.strip_prefix("## "))
        .map(|heading| heading.to_lowercase().replace(',', "").replace(' ', "-"))
        .collect();
    let alerts = read("deploy/prometheus/alerts.yml");
    let runbooks: Vec<_> = alerts.lines().filter_map(|line| line.split_once("docs/reference/operations.md#")).collect();
    assert_eq!(runbooks.len(), alerts.matches("- alert: ").count(), "each alert has a runbook");
    for (_, anchor) in runbooks {
        assert!(headings.contains(anchor), "{anchor} is none of {headings:?}");
    }
}

#[test]
fn every_health_finding_has_a_prometheus_alert() {
    // These alerts read the metric that the finding comes from.
    let by_metric = [
        ("no_quorum", "ReplNoLeader"),
        ("no_leader", "ReplNoLeader"),
        ("node_down", "ReplMemberDown"),
        ("certificate_expires", "ReplCertificateExpires"),
        ("certificate_expired", "ReplCertificateExpires"),
        ("clock_skew", "ReplClockWrong"),
    ];
    let (alerts, api) = (read("deploy/prometheus/alerts.yml"), read("docs/reference/openapi.json"));
    let selectors = alerts.split("repl_health_finding{code=").skip(1).filter_map(|rest| rest.split('"').nth(1));
    let mut alerted: BTreeSet<&str> = selectors.flat_map(|codes| codes.split('|')).collect();
    alerted.extend(by_metric.iter().filter(|(_, alert)| alerts.contains(alert)).map(|(code, _)| code));
    let (_, schema) = api.split_once(r#""FindingCode": {"#).expect("the schema");
    let list = schema.split(['[', ']']).nth(1).expect("its values");
    let needs_alert = |code: &&str| !["other", "access_settings_differ", "format_held_back"].contains(code);
    let codes: BTreeSet<&str> = list.split('"').skip(1).step_by(2).filter(needs_alert).collect();
    assert_eq!(Vec::from_iter(codes.symmetric_difference(&alerted)), Vec::<&&str>::new());
}

#[test]
fn systemd_never_gives_up_restarting_a_node() {
    let file = read("deploy/systemd/repl.service");
    // In the other section, systemd ignores the limit.
    let (unit, service) = file.split_once("\n[Service]\n").expect("two sections");
    assert!(unit.lines().any(|line| line == "StartLimitIntervalSec=0"));
    assert!(service.lines().any(|line| line == "Restart=always"));
}

#[test]
fn the_build_context_has_every_tracked_file() {
    let ignored = read(".dockerignore");
    let ignored: Vec<&str> = ignored.lines().filter(|line| !line.starts_with('#')).collect();
    for file in tracked_files() {
        let is_ignored = |pattern: &&str| match pattern.strip_prefix("**/") {
            Some(name) => file.split('/').any(|part| part == name),
            None => file == *pattern || file.starts_with(&format!("{pattern}/")),
        };
        assert!(!ignored.iter().any(is_ignored), ".dockerignore hides {file}");
    }
}
