//! Users who come and go in two rooms that share a presence log, and subscriptions of the hub.

use fastrand::Rng;
use tokio_util::sync::CancellationToken;

use super::client::{Client, name};
use super::history::{Presence, PresenceChange};
use super::subscriber::retained;
use super::world::Process;
use crate::domain::{
    JsonText, MemberData, Pattern, Position, Selection, SettingsChange, TopicName, TopicPolicy, UserId,
};
use crate::state::{Command, Limits, PresenceEntry};

const ROOMS: [&str; 2] = ["room:a", "room:b"];

const LOG: &str = "comings";

/// Reports joins and leaves in the name of nodes, and removes members in every other way that there is.
pub(super) async fn come_and_go(mut client: Client, stop: CancellationToken) {
    for topic in [name(LOG), TopicName::hub_subscriptions(), TopicName::hub()] {
        client.create(topic).await;
    }
    let settings = SettingsChange { presence_log: Some(Some(name(LOG))), ..with_presence(true) };
    let (pattern, policy) = (Pattern::parse("room:*").expect("a pattern"), TopicPolicy { settings, auto_create: None });
    client.apply_all([Command::SetPolicy { pattern, policy }, set_presence(TopicName::hub(), true)]).await;
    // Fewer than want a place, so that some give way.
    client.apply_all([Command::SetLimits(Limits { members: 5, subscriptions: 3, ..Limits::default() })]).await;
    loop {
        let joined = (0..4).map(|_| any_entry(&mut client.rng)).filter(|entry| !entry.topic.is_hub()).collect();
        let node = client.any_node();
        client.apply_all([Command::JoinMissingTopics { node, joined }]).await;
        for room in ROOMS {
            client.create(name(room)).await;
        }
        for _ in 0..8 {
            let (node, rng) = (client.any_node(), &mut client.rng);
            let joined = (0..rng.u32(..4)).map(|_| any_entry(rng)).collect();
            let left = (0..rng.u32(..8)).map(|_| any_entry(rng)).map(|entry| (entry.topic, entry.user)).collect();
            client.apply_all([Command::UpdatePresence { node, joined, left }]).await;
        }
        let node = client.any_node();
        client.apply_all([Command::ClearPresence { node }]).await;
        // While there are still members.
        if stop.is_cancelled() {
            return;
        }
        let room = name(client.rng.choice(ROOMS).expect("a room"));
        if client.rng.bool() {
            client.apply_all([Command::DeleteTopic { name: room }]).await;
        } else {
            client.apply_all([set_presence(room.clone(), false), set_presence(room, true)]).await;
        }
    }
}

/// The log and the members, as a node has them.
pub(super) fn presence(process: &Process) -> Presence {
    let messages = retained(process, &Selection::topic(name(LOG)), Position::ZERO, Position::new(u64::MAX));
    let changes = |value: &str| -> Vec<PresenceChange> {
        let mut value: serde_json::Value = serde_json::from_str(value).expect("JSON");
        serde_json::from_value(value["changes"].take()).expect("changes")
    };
    let members_of = |room: &'static str| {
        let roster = process.replica.read(|machine| machine.roster(&name(room), None, usize::MAX)).unwrap_or_default();
        roster.members.into_iter().map(move |member| (room.to_owned(), member.user.as_str().to_owned()))
    };
    Presence {
        log: messages.iter().flat_map(|message| changes(&message.key)).collect(),
        members: ROOMS.into_iter().flat_map(members_of).collect(),
    }
}

/// The hub has members of its own, since the log says whether a user is a member of any topic.
fn any_entry(rng: &mut Rng) -> PresenceEntry {
    let (topic, kind) = match ROOMS.get(rng.usize(..=ROOMS.len())) {
        Some(room) => (name(room), "user"),
        None => (TopicName::hub(), "subscription"),
    };
    let user = UserId::parse(&format!("{kind}-{}", rng.u32(..4))).expect("a user");
    let data = MemberData::new(JsonText::parse(&rng.u32(..2).to_string()).expect("JSON")).expect("small");
    PresenceEntry { topic, user, data: Some(data) }
}

fn set_presence(name: TopicName, is_on: bool) -> Command {
    Command::ChangeTopic { name, change: with_presence(is_on) }
}

fn with_presence(is_on: bool) -> SettingsChange {
    SettingsChange { presence: Some(is_on), ..SettingsChange::default() }
}
