//! Health evaluation and its events. `tests/it/operations/health.rs` injects the faults into real clusters.

use std::time::Duration;

use super::*;
use crate::domain::{NodeId, Timestamp};

/// Builds a cluster from one letter per node: `u` up, `d` down, `w` slow, `f` full disk, `b` behind, `c` cut off, `s`
/// stopping, or `l` a learner that is down.
fn observations(nodes: &str, writable: bool) -> Observations {
    let node = |(id, state): (u64, char)| ObservedNode {
        is_voter: state != 'l',
        is_draining: state == 's',
        down_reason: "dl".contains(state).then_some(DownReason::Down).or((state == 'w').then_some(DownReason::Slow)),
        has_leader_contact: !"cf".contains(state),
        lag: "bcf".contains(state).then_some(7),
        findings: (state == 'f').then(|| Finding::disk_full(NodeId::new(id))).into_iter().collect(),
        ..ObservedNode::healthy(NodeId::new(id), format!("n{id}"))
    };
    let own = NodeId::new(1);
    Observations {
        node: own,
        leader: writable.then_some(own),
        writable,
        is_starting_in_working_cluster: false,
        nodes: (1..).zip(nodes.chars()).map(node).collect(),
    }
}

/// Returns the events logged while a cluster goes through `states`. Each state consists of the two arguments of
/// `observations`, and a duration in seconds.
fn events(states: &[(&str, bool, usize)]) -> Vec<String> {
    let mut event_log = EventLog::default();
    let seconds = states.iter().flat_map(|(nodes, writable, seconds)| vec![observations(nodes, *writable); *seconds]);
    for (second, observations) in (0..).zip(seconds) {
        event_log.update(&observations, &Health::of(&observations), Timestamp::from_millis(second * 1_000));
    }
    event_log.events(Timestamp::default()).into_iter().map(|event| event.text).collect()
}

#[test]
fn health_names_the_causes_and_how_many_nodes_may_fail() {
    for (nodes, writable, summary, codes) in [
        ("u", true, "Healthy. No redundancy.", ""),
        ("uuu", true, "Healthy. Can lose 1 more node.", ""),
        ("uuuuu", true, "Healthy. Can lose 2 more nodes.", ""),
        ("uus", true, "Healthy. No redundancy.", ""),
        ("uuul", true, "Writes work. Can lose 1 more node.", "node_down"),
        ("uud", true, "Writes work. Can't lose another node.", "node_down"),
        ("uuf", true, "Writes work. Can't lose another node.", "disk_full"),
        ("uuuuucb", true, "Writes work. Can lose 1 more node.", "node_cut_off node_lags node_lags"),
        ("udf", false, "Nothing can be written.", "no_quorum node_down disk_full"),
        ("ccd", false, "Nothing can be written.", "no_leader node_down"),
        ("", false, "Nothing can be written.", "no_leader"),
    ] {
        let health = Health::of(&observations(nodes, writable));
        let found: Vec<&str> = health.findings.iter().map(|finding| finding.code.name()).collect();
        assert_eq!((&*health.summary, &*found.join(" ")), (summary, codes), "{nodes}");
    }
}

#[test]
fn each_fault_is_one_event_when_it_begins_and_one_when_it_ends() {
    let timeline = [
        ("uuu", true, 5),
        ("uud", true, 55),
        ("uud", false, 2),
        ("udd", false, 600),
        ("uud", true, 9),
        ("uu", true, 1),
    ];
    let expected = [
        "Node 3 (n3) is down. Writes work. Can't lose another node.",
        "Node 2 (n2) is down.",
        "Writes have been unavailable since 1970-01-01T00:01:00Z. 1 of 3 voters are up, but writes need 2.",
        "Node 2 (n2) is back, after 10m.",
        "Writes work again, after 10m 2s.",
        "Node 3 (n3) was removed from the cluster.",
    ];
    assert_eq!(events(&timeline), expected);
}

#[test]
fn a_brief_election_or_a_late_reply_emits_no_health_event() {
    assert_eq!(events(&[("uuu", false, 3), ("uud", true, 1), ("uuu", true, 1), ("uud", true, 1)]), [""; 0]);
}

#[test]
fn a_nodes_lag_finding_is_not_resolved_while_the_node_is_down() {
    let events = events(&[("uub", true, 5), ("uud", true, 5), ("uub", true, 5), ("uuu", true, 1)]);
    assert_eq!(events[2..], ["Node 3 (n3) is back, after 5s.", "Node 3 has caught up, after 15s."]);
}

#[test]
fn a_node_that_was_slow_is_reported_again_when_it_is_down() {
    let events = events(&[("uuuuw", true, 5), ("uuuud", true, 5)]);
    assert!(matches!(&events[..], [slow, down] if slow.contains("is slow") && down.contains("is down")), "{events:?}");
}

#[test]
fn only_the_last_events_are_kept() {
    assert_eq!(events(&[("uud", true, 2), ("uuu", true, 1)].repeat(500)).len(), 200);
}

#[test]
fn certificate_expiry_is_a_warning_in_the_last_week_and_critical_once_expired() {
    let day = |day: u64| Timestamp::default().plus(Duration::from_secs(day * 86_400));
    let status = |now| Finding::certificate(NodeId::new(1), "--tls-cert", day(10), day(now)).map(|found| found.status);
    assert_eq!([3, 4, 11].map(status), [None, Some(Severity::Warning), Some(Severity::Critical)]);
}

#[test]
fn a_health_finding_with_an_unknown_code_is_parsed_and_keeps_its_text() {
    let json = r#"{"code":"new","status":"warning","text":"New.","advice":"Act.","help":"faq","more":1}"#;
    let finding: Finding = serde_json::from_str(json).expect("a finding");
    assert_eq!((finding.code, &*finding.line()), (FindingCode::Other, "New. Act."));
}

#[test]
fn health_warns_if_the_other_nodes_could_not_take_the_streams_of_one() {
    for (nodes, connections, expected) in [
        ("uuu", &[(66, 100), (67, 100), (67, 100)][..], None),
        ("uuu", &[(66, 100), (68, 100), (67, 100)], Some("Node 2 has 68")),
        ("uuu", &[(30, 900), (90, 100), (90, 100)], Some("Node 1 has 30")),
        ("uud", &[(60, 100), (50, 100), (0, 100)], Some("Node 1 has 60")),
        ("uuu", &[(99, 100), (99, 100)], None),
        ("u", &[(99, 100)], None),
    ] {
        let mut observations = observations(nodes, true);
        for (node, &(open, max)) in observations.nodes.iter_mut().zip(connections) {
            node.stream_connections = Some(StreamConnections { open, max });
        }
        let finding = headroom::finding(&observations);
        assert_eq!(finding.as_ref().map(|finding| &finding.text[..13]), expected, "{connections:?}");
    }
}

#[test]
fn incompatible_access_settings_are_reported_and_leave_the_cluster_healthy() {
    let open = AccessSettings::default;
    let from_url = || AccessSettings { requires_credentials: true, ..open() };
    let keys = |keys: &[u64]| AccessSettings { key_check_values: Some(keys.iter().copied().collect()), ..from_url() };
    let subscribing = |template: &str| AccessSettings { user_subscribe: [template.to_owned()].into(), ..from_url() };
    let publishing = || AccessSettings { user_publish: ["a:{sub}".to_owned()].into(), ..from_url() };
    let rejecting = || AccessSettings { token_reject_claim: ["sts=pending".to_owned()].into(), ..from_url() };
    let no_common_key = Some("Nodes 1 and 2 have no token key in common.");

    for (first, second, expected) in [
        (open(), open(), None),
        (keys(&[1]), keys(&[1, 2]), None),
        (keys(&[1]), from_url(), None),
        (keys(&[]), keys(&[]), None),
        (subscribing("a:{sub}"), subscribing("a:{sub}"), None),
        (subscribing("a:{sub}"), subscribing("b:{sub}"), Some("Nodes 1 and 2 differ in `--user-subscribe`.")),
        (publishing(), from_url(), Some("Nodes 1 and 2 differ in `--user-publish`.")),
        (rejecting(), rejecting(), None),
        (rejecting(), from_url(), Some("Nodes 1 and 2 differ in `--token-reject-claim`.")),
        (keys(&[1]), keys(&[2]), no_common_key),
        (keys(&[1]), keys(&[]), no_common_key),
        (keys(&[1]), open(), Some("Node 2 requires no token or session, but node 1 does.")),
        (
            open(),
            AccessSettings { auto_create: true, ..open() },
            Some("Node 2 has `--auto-create`, but node 1 doesn't."),
        ),
    ] {
        // The third node is starting, and reports no settings.
        let mut observations = observations("uuu", true);
        observations.nodes[0].access = Some(first);
        observations.nodes[1].access = Some(second);

        let health = Health::of(&observations);
        assert_eq!(health.findings.first().map(|finding| &*finding.text), expected);
        assert_eq!(health.status, Severity::Ok);
    }
}

#[test]
fn every_finding_links_to_a_section_of_the_manual() {
    let headings =
        include_str!("../../docs/reference/operations.md").lines().filter_map(|line| line.strip_prefix("## "));
    let anchors: Vec<String> =
        headings.map(|heading| heading.to_lowercase().replace(',', "").replace(' ', "-")).collect();

    for code in FindingCode::ALL {
        assert!(anchors.iter().any(|anchor| anchor == code.section()), "{code:?}");
    }
}
