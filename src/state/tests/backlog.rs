//! The limit of the webhook's backlog, which is 4 KiB in these tests.

use super::replica::Replica;
use super::{entry_at, name};
use crate::domain::{Epoch, Headers, JsonText, NewMessage, Pattern, Position, Retention};
use crate::state::{BatchItem, Command, HistoryRange, MessageSource, PageLimit, View};

/// How many messages the backlog holds.
const MESSAGES_MAX: u64 = 16;

fn replica_with_webhook() -> Replica {
    let mut replica = Replica::default();
    replica.apply(&entry_at(0, vec![Command::SetWebhookTopics([Pattern::parse("*").expect("a pattern")].into())]));
    replica
}

/// A message that takes 256 bytes of the backlog, for a topic that keeps nothing.
fn item(topic: &str) -> BatchItem {
    let value = JsonText::parse(&"1".repeat(230)).expect("JSON");
    let retention = Retention { max_messages: 0, ..Retention::default() };
    let message = NewMessage::new(value, Headers::default(), None, None);
    BatchItem { topic: name(topic), message, create: Some(retention.into()) }
}

fn publish(replica: &mut Replica, topic: &str, count: u64) {
    replica.apply(&entry_at(0, vec![Command::PublishItems((0..count).map(|_| item(topic)).collect())]));
}

fn held(replica: &Replica, topic: &str) -> Vec<u64> {
    let range = HistoryRange { after: Position::ZERO, before: None, reverse: false, view: View::WithBacklog };
    let page = replica.machine.history(&name(topic), range, PageLimit { messages: usize::MAX, bytes: u64::MAX });
    page.expect("the topic exists").sources.iter().map(MessageSource::position).map(Position::get).collect()
}

#[test]
fn a_backlog_at_its_limit_loses_its_oldest_messages() {
    let mut replica = replica_with_webhook();
    publish(&mut replica, "a", 2);
    publish(&mut replica, "b", MESSAGES_MAX - 2);
    assert_eq!(held(&replica, "a"), [1, 2]);

    publish(&mut replica, "c", 3);
    assert!(held(&replica, "a").is_empty());
    assert_eq!(held(&replica, "b"), Vec::from_iter(4..=MESSAGES_MAX));
    assert_eq!(held(&replica, "c").len(), 3);
}

#[test]
fn the_backlog_counts_as_full_while_it_still_has_room_for_other_publishers() {
    let mut replica = replica_with_webhook();
    publish(&mut replica, "a", 12);
    assert!(!replica.machine.is_webhook_backlog_full());

    publish(&mut replica, "a", 1);
    assert!(replica.machine.is_webhook_backlog_full());
}

#[test]
fn acknowledged_messages_of_many_topics_are_freed_over_several_entries() {
    let mut replica = replica_with_webhook();
    for topic in ["a", "b", "c", "d", "e"] {
        publish(&mut replica, topic, 1);
    }

    let advance = Command::AdvanceWebhookCursor { epoch: Epoch::from_seed([0; 16]), to: replica.machine.position() };
    replica.apply(&entry_at(0, vec![advance]));
    let mut sizes = vec![replica.machine.webhook_backlog_bytes()];
    while replica.machine.next_expiry() == Some(replica.machine.time()) {
        replica.apply(&entry_at(0, vec![Command::Tick]));
        sizes.push(replica.machine.webhook_backlog_bytes());
    }
    assert_eq!(sizes, [3 * 256, 256, 0]);
}
