//! If one of these fails, existing logs can no longer be read, or nodes no longer understand each other. The commands
//! of formats 6 to 8 are in `entry_tests`.

use super::{Command, EncodedCommand, FormatVersion, Outcome, Refusal, Reply, codec, serialize_outcomes};
use crate::domain::{
    DefaultSettings, EndPermission, EndingChange, Expiry, Headers, JsonText, NewMessage, NodeId, Pattern, Retention,
    RevocationTarget, SettingsChange, TopicName, TopicPolicy, TopicSettings, UserId, WriterSeq,
};
use crate::state::{BatchItem, ItemRefusal, Limits, OutboxRow, PresenceEntry};

const RETENTION: Retention = Retention { max_messages: 1, max_bytes: 2, max_age_seconds: 3 };

fn name(text: &str) -> TopicName {
    TopicName::parse(text).expect("a name")
}

fn line() -> BatchItem {
    let message = NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, None);
    BatchItem { topic: name("a"), message, create: Some(DefaultSettings { retention: RETENTION, presence: true }) }
}

#[test]
fn the_encoding_of_format_version_9_is_stable() {
    let end = EndingChange { permission: Some(EndPermission::Manage), after_seconds: Some(Some(60)) };
    let change = SettingsChange { end, presence_log: Some(Some(name("b"))), ..SettingsChange::default() };
    let expiring = SettingsChange { expiry: Some(Expiry::AfterSeconds(5)), ..change.clone() };
    let policy = TopicPolicy { settings: expiring.clone(), auto_create: None };
    let (settings, line_bytes) =
        ([1, 1, 1, 1, 60, 1, 1, 1, b'b'], [1, b'a', 1, b'1', 2, b'{', b'}', 0, 0, 1, 1, 2, 3, 1]);
    let expected: [(Command, &[&[u8]]); 8] = [
        (Command::Upgrade(FormatVersion::V9), &[&[0]]),
        (Command::EvictIdempotencyKeys { total_max: 7 }, &[&[1, 7]]),
        (Command::ChangeTopic { name: name("a"), change }, &[&[2, 1, 1, b'a', 0, 0, 0, 0], &settings]),
        (
            Command::CreateTopic { name: name("a"), settings: expiring, default: RETENTION.into() },
            &[&[2, 13, 1, b'a', 0, 0, 0, 0, 1, 2, 3, 0, 1, 5], &settings],
        ),
        (
            Command::SetPolicy { pattern: Pattern::parse("a").expect("a pattern"), policy },
            &[&[2, 11, 1, b'a', 0, 0, 0, 0, 0, 1, 5], &settings],
        ),
        (Command::LiftRevocation(RevocationTarget::Subject("a".to_owned())), &[&[3, 1, 1, b'a']]),
        (Command::PublishItems(vec![line()]), &[&[4, 1], &line_bytes]),
        (
            Command::PublishOutboxBatch { after_batch: 7, rows: vec![(OutboxRow { id: 1, key: 8 }, line())] },
            &[&[5, 7, 1, 2, 8], &line_bytes],
        ),
    ];
    for (command, format_and_body) in expected {
        let bytes = [&[9, 15], &format_and_body.concat()[..]].concat();
        assert_eq!(command.encode().as_bytes()[..], bytes, "{command:?}");
        assert_eq!(Command::take(&bytes[1..]), Ok((command, &[][..])));
    }
}

#[test]
fn the_encoding_of_format_version_10_is_stable() {
    let joined = vec![PresenceEntry { topic: name("a"), user: UserId::parse("b").expect("a user"), data: None }];
    let expected: [(Command, &[u8]); 2] = [
        (Command::Upgrade(FormatVersion::V10), &[10, 16]),
        (Command::JoinMissingTopics { node: NodeId::new(2), joined }, &[10, 17, 2, 1, 1, b'a', 1, b'b', 0]),
    ];
    for (command, bytes) in expected {
        assert_eq!(command.encode().as_bytes(), bytes, "{command:?}");
        assert_eq!(Command::take(&bytes[1..]), Ok((command, &[][..])));
    }
}

#[test]
fn the_encoding_of_format_version_11_is_stable() {
    let (topic, messages, first) = (name("a"), vec![line().message], WriterSeq::new(7));
    let limits = Limits { members: 1, tickets: 2, revocations: 3, subscriptions: 4 };
    let expected: [(Command, &[u8]); 3] = [
        (Command::Upgrade(FormatVersion::V11), &[11, 18]),
        (Command::SetLimits(limits), &[11, 20, 1, 2, 3, 4]),
        (
            Command::PublishWithWriterSeq { topic, messages, create: None, first },
            &[11, 19, 1, b'a', 1, 1, b'1', 2, b'{', b'}', 0, 0, 0, 7],
        ),
    ];
    for (command, bytes) in expected {
        assert_eq!(command.encode().as_bytes(), bytes, "{command:?}");
        assert_eq!(Command::take(&bytes[1..]), Ok((command, &[][..])));
    }
}

#[test]
fn the_encoding_of_format_version_12_is_stable() {
    let expected: [(Command, &[u8]); 2] = [
        (Command::Upgrade(FormatVersion::V12), &[12, 21]),
        (Command::SetWebhookTopics([Pattern::parse("a").expect("a pattern")].into()), &[12, 22, 1, 1, b'a']),
    ];
    for (command, bytes) in expected {
        assert_eq!(command.encode().as_bytes(), bytes, "{command:?}");
        assert_eq!(Command::take(&bytes[1..]), Ok((command, &[][..])));
    }
}

#[test]
fn a_settings_extension_around_an_unsupported_or_nested_command_fails_to_parse() {
    let nested = [[9].as_slice(), &[15, 2].repeat(100_000)].concat();
    for bytes in [vec![9, 15, 2, 5, 0, 0, 0], nested] {
        assert!(EncodedCommand::parse(bytes.into()).is_err());
    }
}

#[test]
fn command_outcomes_keep_their_released_wire_encoding() {
    let existing = TopicSettings { retention: RETENTION, expiry: Expiry::AfterSeconds(5), ..TopicSettings::default() };
    let refused = Err(Refusal::Item(Some((0, ItemRefusal::TopicEnded))));
    let mut serializer = postcard::Serializer::from_flavor(postcard::ser_flavors::ExtendFlavor::new(Vec::new()));
    serialize_outcomes(&[Ok(Reply::Done), Err(Refusal::TopicExists { existing }), refused], &mut serializer)
        .expect("a vector can grow");
    let bytes = serializer.finalize().expect("bytes");
    assert_eq!(bytes, [3, 0, 6, 1, 1, 1, 2, 3, 0, 0, 4, 0]);

    let none_stored = codec::decode_unversioned::<Vec<Outcome>>(&bytes).expect("outcomes").remove(2);
    let meaning = |command: Command| command.encode().restore_forwarded_outcome(none_stored.clone());
    assert_eq!(meaning(Command::PublishItems(vec![line()])), Err(Refusal::Item(None)));
    assert_eq!(meaning(Command::PublishItems(Vec::new())), none_stored);
    assert_eq!(meaning(Command::Publish { topic: name("a"), messages: Vec::new(), create: None }), none_stored);
}
