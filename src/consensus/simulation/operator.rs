//! The commands of operators and of a leader's housekeeping. The nodes' digests cover all their effects.

use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Client, name};
use super::publisher::{line, refused_line};
use super::world::epoch;
use crate::domain::{
    DefaultSettings, EndingChange, Expiry, Headers, JsonText, LogIndex, NewMessage, NodeId, Pattern, Position,
    RetentionChange, RevocationTarget, SettingsChange, TicketId, TokenIdentity, TopicName, TopicPolicy, WriterSeq,
};
use crate::state::{Command, FormatVersion, Machine, Refusal, Reply, Ticket};

/// A topic to which nobody publishes. It ends after a second, and expires after another.
const IDLE: &str = "idle";

const SECOND: Duration = Duration::from_secs(1);

/// Creates, changes, ends and deletes topics and their policies. The topics also evict, end and expire by themselves.
pub(super) async fn churn_topics(mut client: Client, stop: CancellationToken) {
    client.apply_all([create(name(IDLE), ending_after(Some(1), expiring_after(1)))]).await;
    let [wide, narrow] = ["answers:**", "answers:*"].map(|pattern| Pattern::parse(pattern).expect("a pattern"));
    loop {
        let rng = &mut client.rng;
        let [one, other, third] = [(); 3].map(|()| name(&format!("answers:{}", rng.u32(..5))));
        let (expiring, end) = (expiring_after(rng.u64(1..4)), rng.bool().then_some(1));
        let policy = |settings| TopicPolicy { settings, auto_create: None };
        let retention = RetentionChange {
            max_messages: Some(rng.u64(..4)),
            max_bytes: Some(rng.u64(..20)),
            max_age_seconds: Some(rng.u64(..3)),
        };
        // Without a key, which would keep the topic from expiring.
        let message = NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, None);
        let publish = |topic: &TopicName, messages| Command::Publish {
            topic: topic.clone(),
            messages,
            create: Some(DefaultSettings::default()),
        };
        let commands = [
            Command::SetPolicy { pattern: wide.clone(), policy: policy(expiring.clone()) },
            Command::SetPolicy { pattern: narrow.clone(), policy: policy(ending_after(end, expiring.clone())) },
            create(one.clone(), expiring),
            Command::ChangeTopic { name: one.clone(), change: SettingsChange { retention, ..expiring_after(2) } },
            publish(&one, vec![message.clone(); 3]),
            Command::PublishWithWriterSeq {
                topic: other.clone(),
                messages: vec![message.clone()],
                create: Some(DefaultSettings::default()),
                first: WriterSeq::new(rng.u64(1..5)),
            },
            Command::ChangeTopic {
                name: other.clone(),
                change: ending_after(end, SettingsChange { retention, ..SettingsChange::default() }),
            },
            Command::DeletePolicy { pattern: narrow.clone() },
            publish(&third, vec![message.closing_topic()]),
            Command::DeleteTopic { name: one },
            // The checker finds a phantom if the first line is stored.
            Command::PublishItems(vec![line(&name("a"), "beside a refused line"), refused_line()]),
        ];
        client.apply_all(commands).await;
        if stop.is_cancelled() {
            return;
        }
    }
}

/// Grants and revokes access, sets the webhook's topics and moves its cursor, and allots the ids of nodes.
pub(super) async fn administer(mut client: Client, stop: CancellationToken) {
    client.apply_all([Command::Upgrade(FormatVersion::NEWEST)]).await;
    let (mut newest_node, mut newest_position, mut delivered) = (NodeId::new(0), Position::ZERO, Position::ZERO);
    for round in 0.. {
        grant_and_revoke(&mut client, round).await;

        let patterns = client.rng.choice([None, Some("answers:*"), Some("**")]).flatten();
        let patterns = patterns.into_iter().map(|pattern| Pattern::parse(pattern).expect("a pattern"));
        client.apply_all([Command::SetWebhookTopics(patterns.collect())]).await;

        // Often backwards, as a former leader would.
        let to = Position::new(client.rng.u64(..=newest_position.get()));
        let (_, replica) = client.apply(Command::AdvanceWebhookCursor { epoch: epoch(), to }).await;
        let cursor = replica.read(Machine::webhook_cursor).map(|cursor| cursor.position);
        (delivered, newest_position) = (delivered.max(to), replica.read(Machine::position));
        client.require(cursor == Some(delivered), "the webhook's cursor is the highest that was recorded");

        let (outcome, _) = client.apply(Command::AllocateNodeId).await;
        let Ok(Reply::NodeIdAllocated(node)) = outcome else { panic!("{outcome:?}") };
        client.require(node > newest_node, "the id of a node is never reused");
        newest_node = node;
        if stop.is_cancelled() {
            return;
        }
    }
}

/// The last commands of a run. Returns the entry at which each node has recorded its digest.
pub(super) async fn finish(mut client: Client) -> LogIndex {
    // Only now, since a retry whose key is forgotten would be stored again.
    client.apply_all([Command::EvictIdempotencyKeys { total_max: 50 }]).await;
    sleep(SECOND).await;
    client.apply_all([Command::Tick]).await;
    sleep(SECOND).await;
    let (outcome, replica) = client.apply(Command::RecordDigest).await;
    client.require(
        replica.read(|machine| machine.has_ended_and_expired(&name(IDLE))),
        "an idle topic ends, and then expires",
    );
    let Ok(Reply::DigestRecorded { entry }) = outcome else { panic!("{outcome:?}") };
    entry
}

/// Each round has a token of its own, so that no late attempt of an earlier one disturbs it.
async fn grant_and_revoke(client: &mut Client, round: u32) {
    let text = round.to_string();
    let identity = TokenIdentity { subject: Some(text.clone()), token: Some(text.clone()), ..TokenIdentity::default() };
    let [id, other_id] = ["revoked", "expiring"].map(|purpose| TicketId::of(&format!("{purpose} {round}")));
    let target = if client.rng.bool() { RevocationTarget::Subject(text) } else { RevocationTarget::Token(text) };
    let (soon, late) = (client.net.now().plus(3 * SECOND), client.net.now().plus(3_600 * SECOND));
    let grant = |id, identity, expires_at| {
        let ticket = Ticket { identity, subscribe: Vec::new(), presence: Vec::new(), data: None };
        Command::CreateTicket { id, ticket, expires_at }
    };
    let expiring = Command::Revoke { target: RevocationTarget::Token(format!("expiring {round}")), until: soon };
    let commands = [grant(id, identity.clone(), late), grant(other_id, TokenIdentity::default(), soon), expiring];
    client.apply_all(commands).await;
    client.apply_all([Command::Revoke { target: target.clone(), until: late }]).await;
    let (outcome, replica) = client.apply(grant(id, identity, late)).await;
    let is_locked_out = outcome == Err(Refusal::Revoked) && replica.read(|machine| machine.ticket(id).is_none());
    client.require(is_locked_out, "a revoked token loses its tickets, and gets no new ones");
    if client.rng.bool() || round == 0 {
        client.apply_all([Command::LiftRevocation(target)]).await;
    }
}

fn create(name: TopicName, settings: SettingsChange) -> Command {
    Command::CreateTopic { name, settings, default: DefaultSettings::default() }
}

fn expiring_after(seconds: u64) -> SettingsChange {
    SettingsChange { expiry: Some(Expiry::AfterSeconds(seconds)), ..SettingsChange::default() }
}

fn ending_after(seconds: Option<u32>, change: SettingsChange) -> SettingsChange {
    SettingsChange { end: EndingChange { after_seconds: Some(seconds), ..EndingChange::default() }, ..change }
}
