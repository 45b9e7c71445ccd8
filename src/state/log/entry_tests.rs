//! Whole entries, and the commands of formats 6 to 8. If one of these tests fails, existing logs can no longer be read.

use super::codec::CodecError;
use super::{Command, DedupWindow, EncodedCommand, Entry, FormatVersion, Quotas};
use crate::domain::{
    DefaultSettings, Expiry, Headers, IdempotencyKey, JsonText, MemberData, NewMessage, NodeId, Pattern,
    RevocationTarget, SettingsChange, TicketId, Timestamp, TokenIdentity, TopicName, TopicPolicy, UserId,
};
use crate::state::{PresenceEntry, Ticket};

fn entry() -> Entry {
    let topic = TopicName::parse("orders:1").expect("a name");
    let key = IdempotencyKey::parse("k").expect("a key");
    let value = JsonText::parse("[1]").expect("JSON");
    let user = UserId::parse("ada").expect("a user");
    let data = MemberData::new(JsonText::parse("7").expect("JSON")).expect("small");
    let message = NewMessage::new(value, Headers::default(), None, Some(key));
    Entry {
        time: Timestamp::from_millis(1_000),
        dedup_window: DedupWindow { max_age_ms: 600_000, max_keys: 7 },
        quotas: Quotas { topics: 5, subject_tickets: 3 },
        commands: vec![
            Command::CreateTopic {
                name: topic.clone(),
                settings: SettingsChange::default(),
                default: DefaultSettings::default(),
            },
            Command::Publish { topic: topic.clone(), messages: vec![message], create: None },
            Command::AllocateNodeId,
            Command::Tick,
            Command::RecordDigest,
            Command::CreateTicket {
                id: TicketId::of("t"),
                ticket: Ticket {
                    identity: TokenIdentity::default(),
                    subscribe: vec![Pattern::parse("news:*").expect("a pattern")],
                    presence: Vec::new(),
                    data: None,
                },
                expires_at: Timestamp::from_millis(9_000),
            },
            Command::Revoke {
                target: RevocationTarget::Subject("eve".to_owned()),
                until: Timestamp::from_millis(9_000),
            },
            Command::UpdatePresence {
                node: NodeId::new(2),
                joined: vec![PresenceEntry { topic: topic.clone(), user: user.clone(), data: Some(data) }],
                left: vec![(topic, user)],
            },
            Command::ClearPresence { node: NodeId::new(2) },
        ],
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn a_log_entry_round_trips_through_encode_and_decode() {
    assert_eq!(Entry::decode(&entry().encode()), Ok(entry()));
}

#[test]
fn an_entry_built_from_pre_encoded_commands_has_the_same_bytes_as_one_encoded_directly() {
    let Entry { time, dedup_window, quotas, commands } = entry();
    let forwarded: Vec<EncodedCommand> = commands
        .iter()
        .map(|command| EncodedCommand::parse(command.encode().as_bytes().clone()).expect("a command"))
        .collect();
    assert_eq!(Entry::join(time, dedup_window, quotas, &forwarded), entry().encode());
}

#[test]
fn the_encoding_of_format_version_6_is_stable() {
    assert_eq!(
        hex(&entry().encode()),
        concat!(
            "06e807c0cf2407050309",
            "00086f72646572733a3100000000e80780808008",
            "80a30500",
            "03086f72646572733a3101035b315d027b7d0001016b",
            "db77acc8f384a99366be185f5892ca21",
            "00",
            "04",
            "05",
            "06",
            "07e3b98a4da31a127d4bde6e43033f66ba274cab0eb7eb1c70ec41402bf6273dd8",
            "00000000",
            "01066e6577733a2a0000a846",
            "080103657665a846",
            "090201086f72646572733a310361646101013701086f72646572733a3103616461",
            "0a02"
        )
    );
}

#[test]
fn an_entry_has_the_lowest_format_version_that_its_commands_need() {
    let expiry = |expiry| SettingsChange { expiry: Some(expiry), ..SettingsChange::default() };
    let policy = TopicPolicy { settings: expiry(Expiry::AfterSeconds(60)), auto_create: Some(true) };
    let name = TopicName::parse("a").expect("a name");
    let added = [
        Command::SetPolicy { pattern: Pattern::parse("a:*").expect("a pattern"), policy },
        Command::DeletePolicy { pattern: Pattern::parse("a:*").expect("a pattern") },
        Command::CreateTopic {
            name: name.clone(),
            settings: expiry(Expiry::AfterSeconds(60)),
            default: DefaultSettings::default(),
        },
        Command::ChangeTopic { name, change: expiry(Expiry::Never) },
    ];
    let bytes = added.iter().map(|command| hex(command.encode().as_bytes())).collect::<Vec<_>>();
    assert_eq!(
        bytes,
        [
            "070b03613a2a000000000101013c",
            "070c03613a2a",
            "070d016100000000e8078080800880a30500013c",
            "070e01610000000000"
        ]
    );
    let mut entry = entry();
    entry.commands.extend(added);
    assert_eq!(entry.encode().first(), Some(&7));
    assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
}

#[test]
fn the_mercure_hub_topic_needs_a_newer_format_version() {
    let command = Command::Publish { topic: TopicName::hub(), messages: Vec::new(), create: None }.encode();
    assert_eq!(hex(command.as_bytes()), "080308246d6572637572650000");
    assert_eq!(EncodedCommand::parse(command.as_bytes().clone()), Ok(command));
}

#[test]
fn invalid_entries_are_refused() {
    let good = entry().encode();
    for length in 0..good.len() {
        assert!(Entry::decode(&good[..length]).is_err(), "cut to {length} bytes");
    }
    assert_eq!(Entry::decode(&[good.as_ref(), &[0]].concat()), Err(CodecError::Trailing { bytes: 1 }));
    let newest = FormatVersion::NEWEST.get();
    assert_eq!(Entry::decode(&[newest + 1, 0]), Err(CodecError::Version { found: newest + 1, expected: newest }));
    assert!(EncodedCommand::parse(vec![newest, 99].into()).is_err());
    let tick = EncodedCommand::parse([&[newest], &Command::Tick.encode().as_bytes()[1..]].concat().into());
    assert!(tick.is_err(), "a command has the lowest format that it needs");
}
