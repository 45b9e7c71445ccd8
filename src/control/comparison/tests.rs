use std::sync::Arc;

use super::*;
use crate::control::NodeState;
use crate::control::testing::{SECOND, cluster, report};

/// The samples at entries 1, 2 and so on. Equal letters are equal digests, and `.` is an entry without a sample.
fn samples(letters: &str) -> DigestSamples {
    let mut samples = DigestSamples::default();
    for (entry, letter) in (1..).zip(letters.bytes()).filter(|(_, letter)| *letter != b'.') {
        samples.add(LogIndex::new(entry), serde_json::from_value(letter.into()).expect("a digest"));
    }
    samples
}

/// One node's comparison in a cluster.
struct Observer {
    cluster: ClusterState,
    comparison: Comparison,
    has_room: bool,
}

type Change = fn(&mut Observer);

impl Observer {
    /// `data` has the samples of each node, separated by spaces.
    fn new(node: u64, nodes: &str, data: &str) -> Self {
        let cluster = ClusterState { node: NodeId::new(node), ..cluster(nodes) };
        let mut observer = Self { comparison: Comparison::new(cluster.now, None), cluster, has_room: true };
        observer.set_data(data);
        observer
    }

    fn set_data(&mut self, data: &str) {
        for (id, letters) in (1..).zip(data.split(' ')) {
            report(&mut self.cluster, id).samples = samples(letters);
        }
    }

    fn choose(&mut self, node: u64, entry: u64) {
        self.comparison.choose(KeepData { node: NodeId::new(node), entry: LogIndex::new(entry) }, self.cluster.now);
    }

    /// Lets this time pass, and returns the ids of the nodes from which the store is then replaced.
    fn step_after(&mut self, time: Duration) -> Option<Vec<u64>> {
        self.cluster.now += time;
        let own = self.cluster.member(self.cluster.node).and_then(|own| own.report.clone()).expect("a report");
        let right = self.comparison.step(&self.cluster, &own.samples, || self.has_room)?;
        Some(right.iter().map(|member| member.id.get()).collect())
    }

    /// What the node does if nothing changes.
    fn outcome(&mut self) -> String {
        assert_eq!(self.step_after(Duration::ZERO), None, "a replacement is announced first");
        match (self.step_after(ANNOUNCEMENT_TIME), self.comparison.finding()) {
            (Some(sources), _) => format!("replaces from {sources:?}"),
            (None, Some(Finding { node: Some(_), advice, .. })) => advice,
            (None, Some(_)) => "undecided".to_owned(),
            (None, None) => "nothing".to_owned(),
        }
    }
}

#[test]
fn a_node_replaces_its_store_only_if_a_majority_of_the_voters_contradicts_it() {
    for (nodes, data, expected) in [
        ("uuu", "aa aa aa", "nothing"),
        ("uuu", "ax aa aa", "replaces from [2, 3]"),
        ("uuu", "aa ax aa", "nothing"),
        ("uuu", "ax ay az", "undecided"),
        ("uu", "ax aa", "undecided"),
        ("uuuu", "x x a a", "undecided"),
        ("uuuuu", "x x a a a", "replaces from [3, 4, 5]"),
        // Learners have no say, but are compared too.
        ("uull", "x a a a", "undecided"),
        ("ul", "x a", "nothing"),
        ("lu", "x a", "replaces from [2]"),
        // A missing sample proves nothing, and a difference may end when its message expires.
        ("uuu", "x. .a .a", "nothing"),
        ("uuu", "x a .", "undecided"),
        ("uuu", "xa aa aa", "nothing"),
        // The report of a node may be a sample behind.
        ("uuu", "axx aaa aa.", "replaces from [2, 3]"),
        ("uuu", "aaa axx aa.", "nothing"),
        // A node that stands still agrees with both sides only because it is behind.
        ("uuu", "ax aa a.", "undecided"),
    ] {
        assert_eq!(Observer::new(1, nodes, data).outcome(), expected, "{nodes}: {data}");
    }
}

#[test]
fn a_node_keeps_its_store_and_says_why_unless_replacing_it_is_safe() {
    let cases: [(Change, &str); 7] = [
        (|observer| observer.has_room = false, "room for a second one"),
        (|observer| report(&mut observer.cluster, 5).ready = false, "wait for node 5"),
        (|observer| observer.cluster.members[4].state = NodeState::Draining, "wait for node 5"),
        (|observer| report(&mut observer.cluster, 1).replaces_store = true, "wait for node 1"),
        (|observer| report(&mut observer.cluster, 5).replaces_store = true, "replaces from [1, 3, 4]"),
        (
            |observer| Arc::make_mut(observer.cluster.members[2].status.as_mut().unwrap()).version = "9".to_owned(),
            "node 3 runs another release",
        ),
        (
            |observer| observer.comparison = Comparison::new(observer.cluster.now, Some(60 * SECOND)),
            "`repl cluster verify --keep NODE`",
        ),
    ];
    for (change, expected) in cases {
        let mut observer = Observer::new(2, "uuuuu", "a x a a y");
        change(&mut observer);
        let outcome = observer.outcome();
        assert!(outcome.contains(expected), "{outcome}");
    }
}

#[test]
fn a_node_that_cannot_replace_its_store_does_not_hold_up_the_others() {
    let mut observer = Observer::new(1, "uuu", "x a a");
    for (has_room, announces) in [(true, true), (false, false)] {
        observer.has_room = has_room;
        observer.step_after(SECOND);
        assert_eq!(observer.comparison.replaces_store(), announces);
    }
}

#[test]
fn a_node_tries_again_a_day_after_its_last_attempt() {
    let mut observer = Observer::new(1, "uuu", "x a a");
    observer.comparison = Comparison::new(observer.cluster.now, Some(REPLACEMENT_INTERVAL - 20 * SECOND));
    assert!(observer.outcome().contains("within the last day"));
    observer.cluster.now += 20 * SECOND;
    assert_eq!(observer.outcome(), "replaces from [2, 3]");
}

#[test]
fn an_announcement_begins_again_after_a_pause_of_the_process_another_verdict_or_an_unready_voter() {
    let interruptions: [Change; 3] = [
        |observer| {
            report(&mut observer.cluster, 2).ready = false;
            observer.step_after(SECOND);
            report(&mut observer.cluster, 2).ready = true;
        },
        |observer| observer.cluster.local.paused += SECOND,
        |observer| {
            observer.set_data("a a a");
            observer.step_after(Duration::ZERO);
            observer.set_data("x a a");
        },
    ];
    for interrupt in interruptions {
        let mut observer = Observer::new(1, "uuu", "x a a");
        observer.step_after(Duration::ZERO);
        observer.step_after(SECOND);
        interrupt(&mut observer);
        assert_eq!(observer.step_after(ANNOUNCEMENT_TIME - SECOND / 2), None);
        assert_eq!(observer.step_after(ANNOUNCEMENT_TIME), Some(vec![2, 3]));
    }
}

#[test]
fn the_choice_of_an_operator_overrides_the_majority_and_the_daily_limit() {
    for (data, chosen, expected) in [
        ("x y z", 3, "replaces from [3]"),
        ("a a x", 3, "replaces from [3]"),
        ("x a a", 1, "nothing"),
        ("x x a", 2, "nothing"),
    ] {
        let mut observer = Observer::new(1, "uuu", data);
        observer.comparison = Comparison::new(observer.cluster.now, Some(SECOND));
        observer.choose(chosen, 1);
        assert_eq!(observer.outcome(), expected, "{data}");
    }
}

#[test]
fn a_choice_lasts_until_all_voters_agree_at_its_entry_or_later() {
    let mut observer = Observer::new(1, "uuu", "a a a");
    observer.choose(1, 2);
    for (data, expected) in [
        ("a a a", "nothing"),
        ("ax aa aa", "nothing"),
        ("axx ..x aaa", "nothing"),
        ("axxx ..xx ...x", "nothing"),
        ("axxxy ..xxx ...xx", "replaces from [2, 3]"),
    ] {
        observer.set_data(data);
        assert_eq!(observer.outcome(), expected, "{data}");
    }
}

#[test]
fn a_choice_that_is_never_carried_out_expires() {
    let mut observer = Observer::new(1, "uuu", "x a a");
    observer.choose(1, 1);
    assert_eq!(observer.outcome(), "nothing");
    observer.cluster.now += CHOICE_TTL;
    assert_eq!(observer.outcome(), "replaces from [2, 3]");
}

#[test]
fn the_last_entry_is_sampled_once_after_a_period_without_entries() {
    let Observer { mut cluster, mut comparison, .. } = Observer::new(1, "u", "");
    let due: Vec<u64> = (1..60)
        .filter(|second| {
            cluster.now += SECOND;
            cluster.local.applied = *second.min(&20);
            comparison.is_idle_sample_due(&cluster)
        })
        .collect();
    assert_eq!(due, [20 + SAMPLE_PERIOD.as_secs()]);
}
