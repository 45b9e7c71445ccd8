//! Finding where two nodes differ, from the state hashes (digests) that `Command::RecordDigest` records.

use proptest::prelude::*;

use super::inspection::DigestCheckpoint;
use super::properties::entry;
use super::replica::Replica;
use super::{entry_at, name};
use crate::domain::{
    DefaultSettings, Headers, IdempotencyKey, JsonText, LogIndex, NewMessage, Position, Retention, TopicName,
};
use crate::state::TopicId;
use crate::state::log::Command;

fn publish(topic: &str, value: &str, key: Option<&str>) -> Command {
    let key = key.map(|key| IdempotencyKey::parse(key).expect("a key"));
    let message = NewMessage::new(JsonText::parse(value).expect("JSON"), Headers::default(), None, key);
    Command::Publish { topic: name(topic), messages: vec![message], create: Some(DefaultSettings::default()) }
}

fn replica(commands: &[Command]) -> Replica {
    let mut replica = Replica::default();
    for command in commands {
        replica.apply(&entry_at(7, vec![command.clone()]));
    }
    replica
}

fn checkpoint(replica: &Replica) -> DigestCheckpoint {
    replica.machine.digest_checkpoint(replica.machine.applied()).expect("the last entry takes a digest checkpoint")
}

/// Replaces a command that one of two nodes applies. Returns the first topic in which they differ, and the position
/// of the first message that differs.
fn difference(at: usize, other: Command) -> (Option<TopicName>, Option<Position>) {
    let allocate_node_id = Command::AllocateNodeId;
    let mut commands =
        vec![publish("a", "1", None), publish("b", "2", Some("k")), publish("b", "3", None), allocate_node_id];
    commands.push(Command::RecordDigest);
    let one = replica(&commands);
    commands[at] = other;
    let two = replica(&commands);
    assert_ne!(checkpoint(&one).digest, checkpoint(&two).digest);
    let topics = checkpoint(&one).topics.into_iter().zip(checkpoint(&two).topics);
    let Some((topic, _)) = topics.into_iter().find(|(one, two)| one != two) else { return (None, None) };
    let up_to = checkpoint(&one).position;
    let [digest, other] = [&one, &two].map(|replica| replica.machine.messages_up_to(topic.0, up_to));
    (one.machine.topic_name(topic.0).cloned(), digest.first_difference(&other))
}

#[test]
fn comparing_replica_digests_finds_the_first_diverging_topic_and_position() {
    assert_eq!(difference(0, publish("a", "7", None)), (Some(name("a")), Some(Position::new(1))));
    assert_eq!(difference(2, publish("b", "7", None)), (Some(name("b")), Some(Position::new(3))));
    assert_eq!(difference(1, publish("b", "2", Some("l"))), (Some(name("b")), None), "another key");
    assert_eq!(difference(3, Command::Tick), (None, None), "in no topic");
    let retention = Retention { max_messages: 1, ..Retention::default() };
    let command = Command::Publish { topic: name("a"), messages: Vec::new(), create: Some(retention.into()) };
    assert_eq!(difference(0, command).0, Some(name("a")), "other settings");
}

#[test]
fn only_the_last_digest_checkpoints_are_kept() {
    let replica = replica(&vec![Command::RecordDigest; 100]);
    let is_kept = |entry: &u64| replica.machine.digest_checkpoint(LogIndex::new(*entry)).is_some();
    assert_eq!((1..=100).filter(is_kept).collect::<Vec<_>>(), [97, 98, 99, 100]);
}

proptest! {
    #[test]
    fn digest_pages_show_the_state_at_their_checkpoint_despite_later_changes(
        rounds in prop::collection::vec(prop::collection::vec(entry(), 0..10), 4),
        limit in 1..4_usize,
    ) {
        let (mut replica, mut markers) = (Replica::default(), Vec::new());
        for entries in rounds {
            replica.apply(&entry_at(0, vec![Command::RecordDigest]));
            let digests: Vec<_> = replica.machine.topics.all().map(|topic| (topic.id, topic.row_digest)).collect();
            markers.push((replica.machine.applied(), digests));
            entries.iter().for_each(|entry| drop(replica.apply(entry)));
        }
        for (entry, digests) in markers {
            let mut after = TopicId::default();
            for page in digests.chunks(limit) {
                prop_assert_eq!(replica.machine.topic_digests(entry, after, limit), Some(page.to_vec()));
                after = page[page.len() - 1].0;
            }
            prop_assert_eq!(replica.machine.topic_digests(entry, after, limit), Some(Vec::new()));
        }
    }
}
