//! Runs the golden scripts. `UPDATE_GOLDENFILES=1 cargo test state::tests::scripts` records their output; read it
//! before you commit it. It shows messages with their position and `#seq`.
//! A topic has *ended* once a final message has closed it.

use std::error::Error;
use std::iter;

use goldenscript::{Argument, Context};

use super::replica::Replica;
use super::{locate_all, scan_history, scan_history_up_to};
use crate::domain::{
    DefaultSettings, EndingChange, Epoch, Expiry, Headers, IdempotencyKey, JsonText, MemberData, NewMessage, NodeId,
    Pattern, Position, Retention, RetentionChange, RevocationTarget, Selection, SettingsChange, TicketId, Timestamp,
    TokenIdentity, TopicName, TopicPolicy, TopicSettings, UserId, WriterSeq,
};
use crate::state::log::{Command, Entry, Outcome, Refusal, Reply};
use crate::state::topics::TopicInfo;
use crate::state::{
    BatchItem, DedupWindow, Event, FormatVersion, Gap, HistoryRange, HistoryScanResult, Limits, MessageSource, Missed,
    OutboxRow, Page, PageLimit, PresenceEntry, PresentUser, Published, Quotas, Roster, RosterChange, Ticket,
    UserStatus, View, WantedMessages,
};

macro_rules! scripts {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            let path = concat!("src/state/scripts/", stringify!($name));
            goldenscript::run(&mut Runner::default(), path).expect("the script runs");
        }
    )*};
}

scripts! {
    a_batch_is_stored_whole_or_not_at_all
    a_live_only_topic_retains_nothing
    a_missing_topic_has_members
    a_new_term_takes_its_first_position_from_the_clock
    a_page_of_history_is_a_range_of_positions
    a_repeated_key_gives_the_first_message
    a_selection_is_read_in_one_order
    a_topic_that_ended_and_expired_is_gone
    a_writers_number_outlasts_its_key
    an_age_that_was_set_never_changes
    idempotency_keys_are_evicted_by_age
    idempotency_keys_are_evicted_by_number
    joins_and_leaves_are_logged
    keys_are_lost_with_their_topic
    lines_are_stored_together_or_not_at_all
    members_come_and_go
    messages_are_evicted_by_age
    messages_are_evicted_by_bytes
    messages_are_evicted_by_number
    messages_have_positions_and_seqs
    node_ids_are_never_used_again
    nobody_fills_a_limit_for_the_others
    only_what_is_retained_is_written
    policies_set_defaults_for_new_topics
    quotas_limit_topics_and_tickets
    readers_are_notified_of_deleted_topics
    row_encoding_is_stable
    the_backlog_holds_evicted_messages_until_they_are_acknowledged
    the_backlog_loses_deleted_and_expired_messages
    the_last_position_survives_tombstone_pruning
    the_outbox_takes_each_batch_once
    the_webhook_only_advances
    tickets_are_valid_until_they_expire_or_are_revoked
    time_never_runs_backwards
    topics_are_created_once
    topics_end_when_their_writer_is_silent
    topics_end_with_their_last_message
    topics_expire_when_nothing_is_published
}

/// Runs commands on a replica, with these values in the log entries.
#[derive(Default)]
struct Runner {
    replica: Replica,
    clock_ms: u64,
    window: DedupWindow,
    quotas: Quotas,
}

type Fallible<T = String> = Result<T, Box<dyn Error>>;

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &Context) -> Fallible {
        let mut args = Args(&command.args);
        match command.name.as_str() {
            "at" => self.clock_ms = args.text()?.parse()?,
            "window" => {
                self.window = DedupWindow { max_age_ms: args.number("age_ms")?, max_keys: args.number("keys")? };
            }
            "quotas" => {
                self.quotas = Quotas { topics: args.number("topics")?, subject_tickets: args.number("tickets")? };
            }
            "create-and-delete" => {
                let (prefix, count) = (args.topic()?, args.number("count")?);
                for number in 0..count {
                    let name = TopicName::parse(&format!("{prefix}{number}"))?;
                    self.apply(&Command::CreateTopic {
                        name: name.clone(),
                        settings: SettingsChange::default(),
                        default: DefaultSettings::default(),
                    })?;
                    self.apply(&Command::DeleteTopic { name })?;
                }
            }
            "checkpoint" => self.replica.checkpoint(),
            "begin-checkpoint" => self.replica.begin_checkpoint(),
            "end-checkpoint" => self.replica.end_checkpoint(),
            "restart" => self.replica.restart(),
            "new-term" => self.replica.begin_term(),
            name => {
                return match parse_command(name, &mut args)? {
                    Some(command) => self.apply(&command),
                    None => self.query(name, &mut args),
                };
            }
        }
        Ok(String::new())
    }
}

/// The command for the state machine, unless this line of a script is something else.
fn parse_command(name: &str, args: &mut Args<'_>) -> Fallible<Option<Command>> {
    let command = match name {
        "create" => Command::CreateTopic {
            name: args.topic()?,
            settings: args.settings()?,
            default: DefaultSettings::default(),
        },
        "change" => Command::ChangeTopic { name: args.topic()?, change: args.settings()? },
        "policy" => {
            let pattern = Pattern::parse(&args.text()?)?;
            let policy = TopicPolicy { settings: args.settings()?, auto_create: args.option("auto_create")? };
            Command::SetPolicy { pattern, policy }
        }
        "delete-policy" => Command::DeletePolicy { pattern: Pattern::parse(&args.text()?)? },
        "delete" => Command::DeleteTopic { name: args.topic()? },
        // A message is a value, or key=value. Its size is the value as JSON plus 2 bytes for empty headers.
        "publish" | "publish-or-create" | "publish-last" => {
            let topic = args.topic()?;
            let mut messages: Vec<NewMessage> = args.0.iter().map(message).collect::<Fallible<_>>()?;
            if name == "publish-last" {
                messages = messages.into_iter().map(NewMessage::closing_topic).collect();
            }
            Command::Publish { topic, messages, create: (name == "publish-or-create").then(DefaultSettings::default) }
        }
        "publish-numbered" => {
            let (topic, first) = (args.topic()?, WriterSeq::new(args.text()?.parse()?));
            let messages = args.0.iter().map(message).collect::<Fallible<_>>()?;
            Command::PublishWithWriterSeq { topic, messages, create: Some(DefaultSettings::default()), first }
        }
        "publish-lines" => Command::PublishItems(args.lines()?),
        "feed" => {
            let after_batch = args.text()?.parse()?;
            Command::PublishOutboxBatch {
                after_batch,
                rows: (1..).map(|id| OutboxRow { id, key: 7 }).zip(args.lines()?).collect(),
            }
        }
        "advance" => {
            Command::AdvanceWebhookCursor { epoch: Epoch::from_seed([0; 16]), to: Position::new(args.text()?.parse()?) }
        }
        "webhook-topics" => Command::SetWebhookTopics(args.selection()?.patterns),
        "ticket" => {
            let id = TicketId::of(&args.text()?);
            let subscribe = vec![Pattern::parse(&args.text()?)?];
            let ticket = Ticket { identity: args.identity()?, subscribe, presence: Vec::new(), data: None };
            Command::CreateTicket { id, ticket, expires_at: args.time("until")? }
        }
        "revoke" => {
            let target = match args.identity()? {
                TokenIdentity { token: Some(token), .. } => RevocationTarget::Token(token),
                TokenIdentity { subject: Some(subject), .. } => RevocationTarget::Subject(subject),
                TokenIdentity { ticket, .. } => RevocationTarget::Ticket(ticket.ok_or("nothing to revoke")?),
            };
            Command::Revoke { target, until: args.time("until")? }
        }
        "lift" => Command::LiftRevocation(RevocationTarget::Subject(args.text()?)),
        "update-presence" | "join-missing" => update_presence(name, args)?,
        "clear-presence" => Command::ClearPresence { node: args.node()? },
        "limits" => Command::SetLimits(Limits {
            members: args.number("members")?,
            tickets: args.number("tickets")?,
            revocations: args.number("revocations")?,
            subscriptions: args.number("subscriptions")?,
        }),
        "allocate-node-id" => Command::AllocateNodeId,
        "upgrade" => Command::Upgrade(FormatVersion::new(args.option("format")?.unwrap_or(9)).ok_or("no format")?),
        "tick" => Command::Tick,
        _ => return Ok(None),
    };
    Ok(Some(command))
}

/// Joining is +topic@user or +topic@user=data, leaving is -topic@user.
fn update_presence(name: &str, args: &mut Args<'_>) -> Fallible<Command> {
    let node = args.node()?;
    let (mut joined, mut left) = (Vec::new(), Vec::new());
    for arg in args.0 {
        let Argument::Positional(text) = arg else { return Err("not a member".into()) };
        let (member, data) = text.split_once('=').map_or((text.as_str(), None), |(member, data)| (member, Some(data)));
        let data = data.map(|data| JsonText::parse(&format!("{data:?}"))).transpose()?;
        let data = data.map(MemberData::new).transpose()?;
        let (topic, user) = member.get(1..).and_then(|member| member.split_once('@')).ok_or("the topic is missing")?;
        let (topic, user) = (TopicName::parse(topic)?, UserId::parse(user)?);
        if member.starts_with('+') {
            joined.push(PresenceEntry { topic, user, data });
        } else {
            left.push((topic, user));
        }
    }
    Ok(if name == "join-missing" {
        Command::JoinMissingTopics { node, joined }
    } else {
        Command::UpdatePresence { node, joined, left }
    })
}

impl Runner {
    /// Reads from the replica.
    fn query(&self, name: &str, args: &mut Args<'_>) -> Fallible {
        let machine = &self.replica.machine;
        Ok(match name {
            "policies" => {
                lines(machine.policy_rows().into_iter().map(|row| format!("{}: {:?}", row.pattern, row.policy)))
            }
            // The highest command format version applied so far.
            "format" => machine.format().get().to_string(),
            "outbox" => {
                let batch = machine.outbox_batch();
                let rows = batch.rows.iter().map(|(row, refusal)| format!("row {}: refused {refusal:?}", row.id));
                lines(iter::once(format!("batch {}", batch.number)).chain(rows))
            }
            "webhook" => machine.webhook_cursor().map_or("never".into(), |cursor| format!("after {}", cursor.position)),
            "backlog" => {
                format!("{} bytes, and {} retained", machine.webhook_backlog_bytes(), machine.retained_bytes())
            }
            "cursor" => {
                let position = Position::new(args.text()?.parse()?);
                let lost = if machine.is_lost_position(position) { ", lost" } else { "" };
                format!("{} messages after {position}{lost}", machine.messages_after(position))
            }
            "lost-changes" => {
                let log = machine.broken_presence_log(Timestamp::from_millis(self.clock_ms));
                format!("{}, log {:?}", machine.lost_presence_changes(), log.as_ref().map(TopicName::as_str))
            }
            "dedup-window" => {
                let (topic, now) = (args.topic()?, Timestamp::from_millis(self.clock_ms));
                let messages = args.0.iter().map(message).collect::<Fallible<Vec<_>>>()?;
                format!("{} ms", machine.effective_dedup_window(&topic, &messages, self.window, now).as_millis())
            }
            "is-valid" => if machine.is_revoked(&args.identity()?) { "no" } else { "yes" }.into(),
            "roster" => {
                let after = args.option::<String>("after")?.map(|after| UserId::parse(&after)).transpose()?;
                let roster = machine.roster(&args.topic()?, after.as_ref(), args.limit()?);
                roster.as_ref().map_or("no presence".into(), describe_roster)
            }
            "status" => {
                let status = machine.user_status(&UserId::parse(&args.text()?)?);
                status.as_ref().map_or("offline".into(), describe_status)
            }
            "presence-entries" => {
                lines(machine.presence_entries(args.node()?).map(|(topic, user)| format!("{topic}@{user}")))
            }
            "rows" => lines(self.replica.rows.keys().map(|key| describe_row_key(key))),
            "row-bytes" => {
                let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
                lines(self.replica.rows.iter().map(|(key, value)| format!("{} → {}", hex(key), hex(value))))
            }
            "changed" => format!("{} rows, {} bytes", machine.changed_rows(), machine.changed_bytes()),
            "state" => {
                let expiry = machine.next_expiry().map_or("never".into(), |at| at.as_millis().to_string());
                let (position, time) = (machine.position(), machine.time().as_millis());
                format!("position {position}, time {time}, next expiry {expiry}")
            }
            "topics" => {
                let prefix: String = args.option("prefix")?.unwrap_or_default();
                let after = args.option::<String>("after")?.map(|after| TopicName::parse(&after)).transpose()?;
                lines(machine.topic_infos(&prefix, after.as_ref(), args.limit()?).iter().map(describe_topic))
            }
            "history" => {
                let range = HistoryRange {
                    after: Position::new(args.option("after")?.unwrap_or(0)),
                    before: args.option("before")?.map(Position::new),
                    reverse: args.option("reverse")?.unwrap_or(false),
                    view: if args.option("backlog")?.unwrap_or(false) { View::WithBacklog } else { View::Retained },
                };
                let page = machine.history(&args.topic()?, range, args.page_limit()?);
                page.map_or("no such topic".into(), |page| self.describe_page(&page))
            }
            "read" => {
                let after = Position::new(args.option("after")?.unwrap_or(0));
                let up_to = args.option("up_to")?.map_or(machine.position(), Position::new);
                let unread =
                    scan_history_up_to(machine, &args.selection()?, WantedMessages::After(after), up_to).unread;
                self.describe_page(&machine.read_refs(
                    &locate_all(machine, unread, up_to),
                    args.page_limit()?,
                    View::Retained,
                ))
            }
            "gaps" => {
                let wanted = WantedMessages::After(Position::new(args.number("after")?));
                let HistoryScanResult { gaps, has_unnamed_gap, .. } = scan_history(machine, &args.selection()?, wanted);
                let gaps = gaps.into_vec().into_iter().map(|(name, gap)| format!("{name}: {}", describe_gap(gap)));
                lines(gaps.chain(has_unnamed_gap.then(|| "perhaps others, deleted long ago".into())))
            }
            "tail" => {
                let HistoryScanResult { start_after: after, unread, .. } =
                    scan_history(machine, &args.selection()?, WantedMessages::Tail(args.number("count")?));
                let page = machine.read_refs(
                    &locate_all(machine, unread, machine.position()),
                    args.page_limit()?,
                    View::Retained,
                );
                format!("after {after}\n{}", self.describe_page(&page))
            }
            "since" => scan_history(machine, &args.selection()?, WantedMessages::Since(args.time("ms")?))
                .start_after
                .to_string(),
            other => return Err(format!("no command {other:?}").into()),
        })
    }

    fn apply(&mut self, command: &Command) -> Fallible {
        let entry = Entry::join(Timestamp::from_millis(self.clock_ms), self.window, self.quotas, &[command.encode()]);
        let (outcomes, events) = self.replica.apply_encoded(entry);
        let applied = self.replica.machine.applied();
        let outcomes = outcomes.iter().map(|outcome| format!("{applied} {}", describe_outcome(outcome)));
        let events = events.iter().map(|event| format!("  → {}", describe_event(event)));
        Ok(lines(outcomes.chain(events)))
    }

    fn describe_page(&self, Page { sources, more, .. }: &Page) -> String {
        let sources = sources.iter().map(|source| {
            let place = match source {
                MessageSource::Memory(_) => "memory",
                MessageSource::Stored { .. } => "store",
            };
            let message = self.replica.fetch(source);
            let (position, topic, seq, value) = (message.position, &message.topic, message.seq, message.value.as_str());
            format!("{position} {topic}#{seq} {value} ({place})")
        });
        lines(sources.chain(more.then(|| "and more".into())))
    }
}

/// Positional and named arguments.
struct Args<'a>(&'a [Argument]);

impl Args<'_> {
    fn topic(&mut self) -> Fallible<TopicName> {
        Ok(TopicName::parse(&self.text()?)?)
    }

    fn text(&mut self) -> Fallible {
        let Some((Argument::Positional(text), rest)) = self.0.split_first() else {
            return Err("an argument is missing".into());
        };
        self.0 = rest;
        Ok(text.clone())
    }

    fn node(&mut self) -> Fallible<NodeId> {
        Ok(NodeId::new(self.text()?.parse()?))
    }

    fn option<T: std::str::FromStr<Err: Error + 'static>>(&self, wanted: &str) -> Fallible<Option<T>> {
        let value = self.0.iter().find_map(|arg| match arg {
            Argument::KeyValue(name, value) if name == wanted => Some(value),
            _ => None,
        });
        Ok(value.map(|value| value.parse()).transpose()?)
    }

    fn limit(&self) -> Fallible<usize> {
        Ok(self.option("limit")?.unwrap_or(usize::MAX))
    }

    fn page_limit(&self) -> Fallible<PageLimit> {
        Ok(PageLimit { messages: self.limit()?, bytes: self.option("bytes")?.unwrap_or(u64::MAX) })
    }

    fn number(&self, wanted: &str) -> Fallible<u64> {
        Ok(self.option(wanted)?.ok_or_else(|| format!("{wanted}= is missing"))?)
    }

    fn time(&self, wanted: &str) -> Fallible<Timestamp> {
        Ok(Timestamp::from_millis(self.number(wanted)?))
    }

    fn identity(&self) -> Fallible<TokenIdentity> {
        Ok(TokenIdentity {
            subject: self.option("subject")?,
            token: self.option("token")?,
            issued_at: self.option("issued")?.map(Timestamp::from_millis),
            ticket: self.option::<String>("ticket")?.as_deref().map(TicketId::of),
        })
    }

    /// `expire`, `end_after`: seconds, or 0 for never. `log`: a topic, or `none`.
    fn settings(&self) -> Fallible<SettingsChange> {
        let retention = RetentionChange {
            max_messages: self.option("messages")?,
            max_bytes: self.option("bytes")?,
            max_age_seconds: self.option("age")?,
        };
        let expiry = self
            .option("expire")?
            .map(|seconds| if seconds == 0 { Expiry::Never } else { Expiry::AfterSeconds(seconds) });
        let after_seconds = self.option::<u32>("end_after")?.map(|seconds| (seconds > 0).then_some(seconds));
        let log = self.option::<String>("log")?.map(|log| TopicName::parse(&log).ok().filter(|_| log != "none"));
        let end = EndingChange { after_seconds, ..EndingChange::default() };
        Ok(SettingsChange { retention, presence: self.option("presence")?, presence_log: log, expiry, end })
    }

    /// Each is "topic value" or "topic value key". `+` before the topic creates it, and the value `end` ends it.
    fn lines(&mut self) -> Fallible<Vec<BatchItem>> {
        let mut lines = Vec::new();
        while let Ok(text) = self.text() {
            let (topic, value, key) = match text.split(' ').collect::<Vec<_>>()[..] {
                [topic, value] => (topic, value, None),
                [topic, value, key] => (topic, value, Some(IdempotencyKey::parse(key)?)),
                _ => return Err("not a line".into()),
            };
            let message = NewMessage::new(JsonText::parse(&format!("{value:?}"))?, Headers::default(), None, key);
            lines.push(BatchItem {
                topic: TopicName::parse(topic.trim_start_matches('+'))?,
                message: if value == "end" { message.closing_topic() } else { message },
                create: topic.starts_with('+').then(DefaultSettings::default),
            });
        }
        Ok(lines)
    }

    /// Names and patterns: an argument with a `*` is a pattern.
    fn selection(&self) -> Fallible<Selection> {
        let mut selection = Selection::default();
        for arg in self.0 {
            match arg {
                Argument::Positional(text) if text.contains('*') => {
                    selection.patterns.insert(Pattern::parse(text)?);
                }
                Argument::Positional(text) => {
                    selection.topics.insert(TopicName::parse(text)?);
                }
                _ => {}
            }
        }
        Ok(selection)
    }
}

fn message(arg: &Argument) -> Fallible<NewMessage> {
    let (key, value) = match arg {
        Argument::KeyValue(key, value) => (Some(IdempotencyKey::parse(key)?), value),
        Argument::Positional(value) => (None, value),
        _ => return Err("neither a value nor key=value".into()),
    };
    let value = JsonText::parse(&serde_json::to_string(value)?)?;
    Ok(NewMessage::new(value, Headers::default(), None, key))
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}

fn describe_outcome(outcome: &Outcome) -> String {
    match outcome {
        Ok(Reply::TopicCreated(info)) => format!("created: {}", describe_topic(info)),
        Ok(Reply::TopicExists(info)) => format!("exists: {}", describe_topic(info)),
        Ok(Reply::TopicChanged(info)) => format!("changed: {}", describe_topic(info)),
        Ok(Reply::TopicDeleted) => "deleted".into(),
        Ok(Reply::Published(published)) => {
            format!("published: {}", published.iter().map(describe_published).collect::<Vec<_>>().join(", "))
        }
        Ok(Reply::NodeIdAllocated(node)) => format!("allocated node {node}"),
        Ok(Reply::DigestRecorded { entry }) => format!("state digest recorded at {entry}"),
        Ok(Reply::Done) => "done".into(),
        Ok(Reply::TicketCreated) => "ticket created".into(),
        Ok(Reply::Revoked) => "revoked".into(),
        Ok(Reply::PresenceUpdated { skipped }) => format!("presence updated, {skipped} skipped"),
        Ok(Reply::PresenceCleared { members }) => format!("presence cleared, {members} left"),
        Ok(Reply::PolicySet { is_new }) => if *is_new { "policy created" } else { "policy replaced" }.into(),
        Ok(Reply::PolicyDeleted) => "policy deleted".into(),
        Err(Refusal::TopicExists { existing: TopicSettings { retention, presence, .. } }) => format!(
            "refused: the topic exists with {} messages, {} bytes, {} s{}",
            retention.max_messages,
            retention.max_bytes,
            retention.max_age_seconds,
            if *presence { ", presence" } else { "" }
        ),
        Err(Refusal::Item(Some((index, refusal)))) => format!("refused: line {index}, {refusal:?}"),
        Err(refusal) => format!("refused: {refusal}"),
    }
}

fn describe_topic(info: &TopicInfo) -> String {
    let TopicInfo { name, messages, bytes, first_seq, next_seq, last_position, .. } = info;
    let TopicSettings { retention: Retention { max_messages, max_bytes, max_age_seconds }, presence, expiry, .. } =
        info.settings;
    let presence = if presence { ", presence" } else { "" };
    let closed = if info.ended { ", closed" } else { "" };
    let expiry = match expiry {
        Expiry::Never => String::new(),
        Expiry::AfterSeconds(seconds) => format!(", expires after {seconds} s"),
    };
    let created_at = info.created_at.as_millis();
    format!(
        "{name} created at {created_at}: {messages}/{max_messages} messages, {bytes}/{max_bytes} bytes, \
         {max_age_seconds} s, seqs {first_seq}..{next_seq}, last position {last_position}{presence}{expiry}{closed}"
    )
}

fn describe_published(published: &Published) -> String {
    let Published { position, seq, created_at, repeated: is_duplicate } = published;
    format!("{position}#{seq} at {}{}", created_at.as_millis(), if *is_duplicate { " (duplicate)" } else { "" })
}

fn describe_event(event: &Event) -> String {
    match event {
        Event::TopicCreated { name, position } => format!("{name} created after {position}"),
        Event::TopicDeleted { name, position } => format!("{name} deleted after {position}"),
        Event::TopicEmptied { name, position } => format!("{name} emptied after {position}"),
        Event::Published(message) => {
            format!("{} {}#{} {}", message.position, message.topic, message.seq, message.value.as_str())
        }
        Event::Presence { topic, position, version, change } => {
            let RosterChange { joined, updated, left } = &**change;
            let joined = joined.iter().map(|member| format!("+{}", describe_member(member)));
            let updated = updated.iter().map(|member| format!("~{}", describe_member(member)));
            let left = left.iter().map(|user| format!("-{user}"));
            let changes = joined.chain(updated).chain(left).collect::<Vec<_>>().join(", ");
            format!("{topic} after {position}, version {version}: {changes}")
        }
        Event::Status { user, position, version, since } => {
            let status = since.map_or("offline".to_owned(), |since| format!("online since {}", since.as_millis()));
            format!("{user} after {position}, version {version}: {status}")
        }
    }
}

fn describe_roster(roster: &Roster) -> String {
    let members = roster.members.iter().map(describe_member);
    lines(iter::once(format!("{} at version {}", roster.count, roster.version)).chain(members))
}

fn describe_status(status: &UserStatus) -> String {
    let topics = status.topics.iter().map(|(topic, since, nodes)| {
        let nodes = nodes.iter().map(|node| node.get()).collect::<Vec<_>>();
        format!("{topic} since {} by {nodes:?}", since.as_millis())
    });
    lines(iter::once(format!("online since {}", status.since.as_millis())).chain(topics))
}

fn describe_member(member: &PresentUser) -> String {
    let data = member.data.as_ref().map_or(String::new(), |data| format!(" {}", data.as_str()));
    format!("{} since {}{data}", member.user, member.since.as_millis())
}

fn describe_gap(Gap { deleted, missed }: Gap) -> String {
    let deleted = deleted.then(|| "deleted".to_owned());
    let missed = missed.map(|missed| match missed {
        Missed::Evicted { up_to } => format!("evicted up to {up_to}"),
        Missed::Deleted { up_to } => format!("missed up to {up_to}"),
    });
    deleted.into_iter().chain(missed).collect::<Vec<_>>().join(", ")
}

fn describe_row_key(key: &[u8]) -> String {
    let kinds = ["", "meta", "topic", "message", "key", "tombstone", "ticket", "revocation", "member", "policy"];
    let numbers = key[1..].chunks(8).map(|number| u64::from_be_bytes(number.try_into().expect("8 bytes")));
    format!("{} {:?}", kinds[usize::from(key[0])], numbers.collect::<Vec<_>>())
}
