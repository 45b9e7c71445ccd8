//! What a member costs, the indexes of members, and who gives way at the limit of the hub. The scripts have the other
//! limits.

use super::replica::Replica;
use super::{entry_at, name};
use crate::domain::{DefaultSettings, JsonText, LogIndex, MemberData, NodeId, SettingsChange, TopicName, UserId};
use crate::state::log::Command;
use crate::state::presence::MEMBERSHIPS_PER_USER_MAX;
use crate::state::{Limits, MEMBERS_PER_TOPIC_MAX, Machine, MemberLimit, PresenceEntry};

fn user(id: &str) -> UserId {
    UserId::parse(id).expect("a user")
}

fn entry(topic: TopicName, id: &str) -> PresenceEntry {
    PresenceEntry { topic, user: user(id), data: None }
}

fn create(name: TopicName) -> Command {
    let settings = SettingsChange { presence: Some(true), ..SettingsChange::default() };
    Command::CreateTopic { name, settings, default: DefaultSettings::default() }
}

fn join(node: u64, joined: impl IntoIterator<Item = PresenceEntry>) -> Command {
    Command::UpdatePresence { node: NodeId::new(node), joined: joined.into_iter().collect(), left: Vec::new() }
}

fn apply(machine: &mut Machine, commands: impl IntoIterator<Item = Command>) {
    let outcomes = machine.apply(LogIndex::new(1), entry_at(0, commands.into_iter().collect()), &mut Vec::new());
    assert!(outcomes.iter().all(Result::is_ok));
}

#[test]
fn the_only_member_of_a_topic_takes_at_most_300_bytes() {
    const MEMBERS: i64 = 10_000;
    let topics = || (0..MEMBERS).map(|number| name(&format!("user:{}", number * 7_919 % MEMBERS)));
    let mut machine = Machine::new();
    apply(&mut machine, topics().map(create));
    let allocated = allocation_counter::measure(|| {
        apply(&mut machine, [join(1, topics().map(|topic| entry(topic.clone(), topic.as_str())))]);
    });
    assert_eq!(machine.member_count(), 10_000);
    assert!(allocated.bytes_current <= 300 * MEMBERS, "{} bytes each", allocated.bytes_current / MEMBERS);
}

#[test]
fn a_member_leaving_one_of_two_nodes_is_reannounced_only_if_their_member_data_differs_by_node() {
    let data = MemberData::new(JsonText::parse("1").expect("JSON")).ok();
    let [ada, bob] = ["ada", "bob"].map(|id| entry(name("room"), id));
    let other_bob = PresenceEntry { data, ..bob.clone() };
    let mut machine = Machine::new();
    apply(&mut machine, [create(name("room")), join(1, [ada.clone(), bob]), join(2, [ada, other_bob])]);
    apply(&mut machine, [Command::ClearPresence { node: NodeId::new(2) }]);
    assert_eq!(machine.partial_leaves_since(0), Some(vec![(name("room"), user("bob"))]));
}

#[test]
fn the_per_user_membership_limit_counts_pending_joins() {
    let mut machine = Machine::new();
    apply(&mut machine, [create(name("room")), join(1, [entry(name("room"), "ada")])]);
    let limit = |pending| machine.member_limit(&name("missing"), &user("ada"), pending);
    assert_eq!(limit(MEMBERSHIPS_PER_USER_MAX - 2), None);
    assert_eq!(limit(MEMBERSHIPS_PER_USER_MAX - 1), Some(MemberLimit::User));
}

#[test]
fn the_subscription_limit_evicts_from_the_largest_subscriber_and_is_separate_from_the_member_limit() {
    let subscribe = |ids: &[&str]| join(1, ids.iter().map(|id| entry(TopicName::hub(), id)));
    let limits = Limits { members: 1, subscriptions: 3, ..Limits::default() };
    let mut replica = Replica::default();
    let start = [Command::SetLimits(limits), create(TopicName::hub()), create(name("room"))];
    replica.apply(&entry_at(0, start.into()));
    replica.apply(&entry_at(0, vec![subscribe(&["a/0", "a/1", "a/2", "a/3"])]));
    replica.checkpoint();
    replica.restart();
    replica.apply(&entry_at(0, vec![join(1, [entry(name("room"), "ada")]), subscribe(&["b/0", "b/1", "c/0", "d/0"])]));
    let listed = replica.machine.roster(&TopicName::hub(), None, usize::MAX).expect("it has presence").members;
    assert_eq!(Vec::from_iter(listed.iter().map(|member| member.user.as_str())), ["a/0", "b/0", "c/0"]);
    assert_eq!(replica.machine.limit_usage(), Limits { members: 1, tickets: 0, revocations: 0, subscriptions: 3 });
}

#[test]
fn in_an_older_data_format_joins_at_the_member_limit_are_rejected_instead_of_evicting() {
    let mut machine = Machine::new();
    // No command can do this, and the defaults take long to reach.
    machine.limits = Limits { members: 3, ..Limits::default() };
    let joined = ["a", "b"].map(|room| entry(name(room), "eve")).into();
    apply(&mut machine, [create(TopicName::hub()), create(name("room"))]);
    apply(&mut machine, [Command::JoinMissingTopics { node: NodeId::new(1), joined }]);
    apply(&mut machine, [join(1, [entry(TopicName::hub(), "a/0"), entry(name("room"), "ada")])]);
    assert_eq!((machine.member_count(), machine.online_since(&user("ada"))), (3, None));

    apply(&mut machine, [join(1, [entry(TopicName::hub(), "b/0")])]);
    assert_eq!(machine.member_count(), 3);
}

fn crowd(topic: &str, numbers: std::ops::Range<usize>) -> Command {
    join(1, numbers.map(|number| entry(name(topic), &number.to_string())))
}

#[test]
fn an_up_to_date_client_can_resume_presence_of_a_large_topic_despite_churn_in_other_topics() {
    let mut machine = Machine::new();
    apply(&mut machine, ["large", "small", "busy"].map(name).map(create));
    apply(&mut machine, [crowd("large", 0..50), crowd("small", 0..2)]);
    let before = machine.presence_version();
    apply(&mut machine, [crowd("large", 50..51)]);
    let after = machine.presence_version();
    let resumes = |machine: &Machine| {
        [("large", before), ("large", after), ("small", after)]
            .map(|(topic, version)| machine.remembers_presence_since(Some(&name(topic)), version))
    };
    assert_eq!(resumes(&machine), [true, true, true]);
    apply(&mut machine, [crowd("busy", 0..3_000), crowd("large", 51..52)]);
    assert_eq!(resumes(&machine), [false, true, false]);
}

#[test]
fn after_a_restart_a_topic_is_still_at_its_member_limit_but_has_no_presence_history() {
    let room = name("room");
    let mut replica = Replica::default();
    replica.apply(&entry_at(0, vec![create(room.clone()), crowd("room", 0..MEMBERS_PER_TOPIC_MAX)]));
    replica.checkpoint();
    replica.restart();
    assert_eq!(replica.machine.topic_at_member_limit(), Some(&room));
    let version = replica.machine.presence_version();
    let resumes = [version - 1, version].map(|known| replica.machine.remembers_presence_since(Some(&room), known));
    assert_eq!(resumes, [false, true]);

    let node = NodeId::new(1);
    let left = vec![(room.clone(), user("0"))];
    replica.apply(&entry_at(0, vec![Command::UpdatePresence { node, joined: Vec::new(), left }]));
    assert_eq!(replica.machine.topic_at_member_limit(), None);
    replica.apply(&entry_at(0, vec![Command::ClearPresence { node }]));
    assert!(replica.machine.encoded_list(&room).is_none());
}

#[test]
fn subscriptions_are_found_by_their_selector_and_subscriber() {
    let subscription = |(id, selector): (&str, &str)| {
        let data = MemberData::new(JsonText::parse(&format!(r#"{{"selector":"{selector}"}}"#)).expect("JSON")).ok();
        PresenceEntry { data, ..entry(TopicName::hub(), id) }
    };
    let all = [("c/0", "x"), ("a/0", "x"), ("a/1", "y"), ("b/0", "y")].map(subscription);
    let mut replica = Replica::default();
    replica.apply(&entry_at(0, vec![create(TopicName::hub()), join(1, all)]));
    replica.checkpoint();
    replica.restart();
    replica.apply(&entry_at(0, vec![join(1, [subscription(("b/0", "x"))])]));
    let found = |selector: &str, prefix: &str, after: Option<&str>| {
        let after = after.map(user);
        let members = replica.machine.subscriptions_to(selector, prefix, after.as_ref());
        members.map(|member| member.user.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(found("x", "", None), ["a/0", "b/0", "c/0"]);
    assert_eq!(found("x", "", Some("b/0")), ["c/0"]);
    assert_eq!(found("x", "b", None), ["b/0"]);
    assert_eq!(found("y", "", None), ["a/1"]);
}
