//! Resumes by pattern among thousands of topics that evict, expire and are deleted, against a list of all messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fastrand::Rng;

use super::replica::Replica;
use super::{entry_at, locate_all, name, scan_history};
use crate::domain::{
    DefaultSettings, Expiry, Headers, JsonText, NewMessage, Pattern, Position, RetentionChange, Selection,
    SettingsChange, TopicName, TopicPolicy,
};
use crate::state::log::Command;
use crate::state::{
    ChangeScan, Event, FormatVersion, HistoryScanResult, Machine, MessageRef, Search, TOMBSTONES_MAX, WantedMessages,
};

/// Several steps of a search.
const TOPICS: usize = 5 * Search::NAMES_PER_STEP / 2;

/// Each round changes the next names in their order, few enough to be found by their activity. So whichever name a
/// search changes over at is among them once.
const NEIGHBOURS: usize = 128;

/// The last level of a name, by which its policy is chosen.
const KINDS: [&str; 4] = ["kept", "last", "aging", "idle"];

#[derive(Default)]
struct Model {
    replica: Replica,
    millis: u64,
    /// The topic of each message, from the first position on.
    published: Vec<TopicName>,
    /// Each with the position of the last message before it.
    deletions: Vec<(Position, TopicName)>,
}

impl Model {
    /// Lets a second pass, and the leader tick until nothing is due.
    fn apply(&mut self, commands: impl IntoIterator<Item = Command>) {
        let mut commands = Vec::from_iter(commands);
        self.millis += 1_000;
        while !commands.is_empty() {
            for event in self.replica.apply(&entry_at(self.millis, commands)).1 {
                match event {
                    Event::Published(message) => self.published.push(message.topic.clone()),
                    Event::TopicDeleted { name, position } => self.deletions.push((position, name)),
                    Event::TopicCreated { .. }
                    | Event::TopicEmptied { .. }
                    | Event::Presence { .. }
                    | Event::Status { .. } => {}
                }
            }
            let is_due = self.replica.machine.next_expiry().is_some_and(|at| at.as_millis() <= self.millis);
            commands = Vec::from_iter(is_due.then_some(Command::Tick));
        }
    }

    /// A history scan finds each message that can be read, once, and the gaps that a stream of each single name would
    /// get.
    fn check(&self, pattern: &str, cursor: u64) {
        let (machine, what) = (&self.replica.machine, format!("{pattern} after {cursor}"));
        let (selection, after) = (Selection::pattern(Pattern::parse(pattern).expect(pattern)), Position::new(cursor));
        let HistoryScanResult { unread, gaps, has_unnamed_gap, .. } =
            scan_history(machine, &selection, WantedMessages::After(after));

        let later = (1..).zip(&self.published).skip(usize::try_from(cursor).expect("small"));
        let later =
            later.map(|(position, topic)| MessageRef { topic: topic.clone(), position: Position::new(position) });
        let (readable, lost): (Vec<_>, Vec<_>) =
            later.filter(|one| selection.contains(&one.topic)).partition(|one| is_retained(machine, one));
        assert!(locate_all(machine, unread, machine.position()) == readable, "{what}: other messages");

        let deleted = self.deletions.iter().filter(|(at, topic)| *at >= after && selection.contains(topic));
        let touched: BTreeSet<_> = lost.iter().map(|one| &one.topic).chain(deleted.map(|(_, topic)| topic)).collect();
        let (gaps, known) = (gaps.into_vec(), |topic: &&TopicName| machine.topic_or_tombstone_name(topic).is_some());
        let by_name: BTreeMap<_, _> = gaps.iter().cloned().collect();
        assert_eq!(by_name.len(), gaps.len(), "{what}: a gap is there twice");
        for topic in touched.into_iter().filter(known) {
            assert_eq!(by_name.get(topic).copied(), machine.gap(topic, after), "{what}: {topic}");
        }
        for MessageRef { topic, position } in &lost {
            let is_named = by_name.get(topic).is_some_and(|gap| gap.missed.is_some());
            assert!(is_named || has_unnamed_gap, "{what}: {position} of {topic} is lost in silence");
        }
        if self.deletions.iter().filter(|(at, _)| *at >= after).count() <= TOMBSTONES_MAX {
            let missed = gaps.iter().filter(|(_, gap)| gap.missed.is_some()).map(|(topic, _)| topic);
            let losers: BTreeSet<_> = lost.iter().map(|one| &one.topic).collect();
            assert!(!has_unnamed_gap && missed.collect::<BTreeSet<_>>() == losers, "{what}: a false gap");
        }
    }

    /// The position of each topic's newest retained message.
    fn latest_values(&self) -> BTreeMap<TopicName, Position> {
        let topics = self.replica.machine.topics.all();
        topics.filter_map(|topic| Some((topic.name.clone(), topic.kept.newest()?.position))).collect()
    }

    /// Applies the changes since a position to the latest values of that time.
    fn update(&self, values: &mut BTreeMap<TopicName, Position>, since: Position) {
        let machine = &self.replica.machine;
        let upto = machine.position().next();
        let selection = Selection::pattern(Pattern::parse("t:**").expect("a pattern"));
        let mut scan = ChangeScan::new(Arc::new(selection), since, upto, None);
        loop {
            while scan.step(machine).is_some() {}
            let Some(topic) = scan.topics().next().cloned() else { return };
            let change = machine.change_since(&topic, since, upto).expect("a change");
            match change.newest {
                Some(newest) => values.insert(topic.clone(), newest.position()),
                None => values.remove(&topic),
            };
            scan.advance_past(&topic);
        }
    }
}

fn is_retained(machine: &Machine, MessageRef { topic, position }: &MessageRef) -> bool {
    let oldest = machine.topics.get(topic).and_then(|topic| topic.kept.oldest());
    oldest.is_some_and(|oldest| oldest.position <= *position)
}

fn policies() -> impl Iterator<Item = Command> {
    let keeping = |max_messages, max_age_seconds| SettingsChange {
        retention: RetentionChange { max_messages, max_bytes: None, max_age_seconds },
        ..SettingsChange::default()
    };
    let idle = SettingsChange { expiry: Some(Expiry::AfterSeconds(2)), ..SettingsChange::default() };
    let all = [("t:*:last", keeping(Some(1), None)), ("t:*:aging", keeping(None, Some(1))), ("t:*:idle", idle)];
    all.into_iter().map(|(pattern, settings)| Command::SetPolicy {
        pattern: Pattern::parse(pattern).expect("a pattern"),
        policy: TopicPolicy { settings, auto_create: None },
    })
}

fn numbered(number: usize) -> TopicName {
    name(&format!("t:{number:05}:{}", KINDS[number % KINDS.len()]))
}

fn publish(topic: TopicName) -> Command {
    let message = NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, None);
    Command::Publish { topic, messages: vec![message], create: Some(DefaultSettings::default()) }
}

/// A message, and then perhaps another, or a deletion, or a new topic of that name.
fn stir(rng: &mut Rng, name: TopicName) -> Vec<Command> {
    let delete = Command::DeleteTopic { name: name.clone() };
    let create = Command::CreateTopic { name: name.clone(), settings: Default::default(), default: Default::default() };
    match rng.u8(..10) {
        0 => vec![publish(name.clone()), publish(name)],
        1 => vec![delete],
        2 => vec![publish(name), delete],
        3 => vec![publish(name), delete, create],
        _ => vec![publish(name)],
    }
}

#[test]
fn a_resume_among_many_topics_finds_each_message_or_reports_its_loss() {
    let (mut model, mut rng, mut cursors) = (Model::default(), Rng::with_seed(1), Vec::new());
    model.apply(policies().chain([Command::Upgrade(FormatVersion::NEWEST)]));
    model.apply((0..TOPICS).map(numbered).map(publish));
    for round in 0..TOPICS / NEIGHBOURS {
        cursors.push(model.published.len() as u64);
        let scattered = rng.choose_multiple(0..TOPICS, 16);
        let stirred = (round * NEIGHBOURS..).take(NEIGHBOURS).chain(scattered).map(numbered);
        model.apply(stirred.flat_map(|topic| stir(&mut rng, topic)));
        model.check("t:**", cursors[round]);
        model.apply([Command::Tick]);
        if round % 10 == 5 {
            model.replica.checkpoint();
            model.replica.restart();
        }
        model.check("t:*:*", cursors[round]);
        let earlier = rng.u64(cursors[round.saturating_sub(4)]..=model.published.len() as u64);
        model.check(&format!("t:*:{}", KINDS[round % KINDS.len()]), earlier);
    }

    // Enough deletions to merge the tombstones of about half of the rounds.
    let recent = model.deletions.iter().filter(|(at, _)| at.get() >= cursors[cursors.len() / 2]).count();
    model.apply((0..TOMBSTONES_MAX + 1_000 - recent).map(|number| publish(name(&format!("t:wave-{number}:idle")))));
    (0..2).for_each(|_| model.apply([Command::Tick]));
    model.replica.checkpoint();
    model.replica.restart();
    for kind in KINDS {
        let pattern = format!("t:*:{kind}");
        let is_forgotten = |topic: &TopicName| model.replica.machine.topic_or_tombstone_name(topic).is_none();
        let last = model.published.iter().rposition(|topic| topic.as_str().ends_with(kind) && is_forgotten(topic));
        // The newest cursor that has missed a message of a forgotten topic.
        model.check(&pattern, last.expect("some are forgotten") as u64);
        model.check(&pattern, cursors[rng.usize(..cursors.len())]);
    }
    model.check("t:**", 0);
}

#[test]
fn the_changes_since_a_position_bring_the_latest_values_up_to_date_also_after_a_restart() {
    let (mut model, mut rng) = (Model::default(), Rng::with_seed(1));
    model.apply(policies().chain([Command::Upgrade(FormatVersion::NEWEST)]));
    model.apply((0..TOPICS).map(numbered).map(publish));

    let mut values = model.latest_values();
    for round in 0..12 {
        let since = model.replica.machine.position();
        let stirred = rng.choose_multiple(0..TOPICS, 16).into_iter().map(numbered);
        model.apply(stirred.flat_map(|topic| stir(&mut rng, topic)));
        if round % 4 == 3 {
            model.replica.checkpoint();
            model.replica.restart();
        }

        model.update(&mut values, since);
        assert!(values == model.latest_values(), "other values in round {round}");
    }
}
