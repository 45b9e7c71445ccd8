//! Random histories of a log, checked against a simple model.

use bytes::Bytes;
use fastrand::Rng;
use proptest::prelude::*;
use repl::domain::LogIndex;
use repl::testing::{Log, LogOptions, LogState};

use crate::directory_in_memory;

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Append(Vec<(LogIndex, Bytes)>),
    Truncate(LogIndex),
    /// The last index to remove, and the Raft log id of that entry.
    Purge(LogIndex, Bytes),
    Vote(Bytes),
    Committed(Bytes),
}

impl Step {
    /// Calls the log. `done` is called when the step is durable, but never for `Step::Committed`.
    pub(crate) fn queue(self, log: &Log, done: impl FnOnce(std::io::Result<()>) + Send + 'static) {
        match self {
            Self::Append(entries) => log.append(entries, done),
            Self::Truncate(from) => log.truncate_from(from, done),
            Self::Purge(upto, log_id) => log.purge(upto, log_id, done),
            Self::Vote(vote) => log.save_vote(vote, done),
            Self::Committed(id) => log.save_committed(id),
        }
    }

    /// The parts that a crash can separate.
    pub(crate) fn parts(self) -> Vec<Self> {
        match self {
            Self::Append(entries) => entries.into_iter().map(|entry| Self::Append(vec![entry])).collect(),
            whole @ (Self::Truncate(_) | Self::Purge(..) | Self::Vote(_) | Self::Committed(_)) => vec![whole],
        }
    }
}

/// The content of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    state: LogState,
    entries: Vec<(LogIndex, Bytes)>,
}

impl Model {
    /// The approximate number of entries after a purge. Few enough to compare often.
    const ENTRIES_MAX: u64 = 200;

    /// The content of an open log.
    pub(crate) fn of(log: &Log) -> Self {
        let state = log.state();
        let entries = log.read(state.first, state.next, None).expect("readable");
        Self { state, entries }
    }

    /// A random valid step.
    pub(crate) fn random_step(&self, rng: &mut Rng) -> Step {
        let (first, next) = (self.state.first.get(), self.state.next.get());
        let random_text = |rng: &mut Rng| Bytes::from(format!("word {}", rng.u32(..)));
        match rng.u32(..20) {
            0..=11 => {
                let count = if rng.u32(..4) == 0 { rng.u64(2..=16) } else { 1 };
                let entry = |index| {
                    let mut payload = vec![0; rng.usize(..700)];
                    rng.fill(&mut payload);
                    (LogIndex::new(index), payload.into())
                };
                Step::Append((next..next + count).map(entry).collect())
            }
            12 | 13 => Step::Truncate(LogIndex::new(rng.u64(first.max(next.saturating_sub(20))..=next))),
            14 | 15 => {
                let oldest = first.max(next.saturating_sub(Self::ENTRIES_MAX));
                // Sometimes beyond the end, as after a snapshot.
                let newest = if rng.u32(..20) == 0 { next + 10 } else { next.max(oldest + 1) - 1 };
                Step::Purge(LogIndex::new(rng.u64(oldest..=newest)), random_text(rng))
            }
            16 | 17 => Step::Vote(random_text(rng)),
            _ => Step::Committed(random_text(rng)),
        }
    }

    pub(crate) fn apply(&mut self, step: &Step) {
        match step {
            Step::Append(entries) => self.entries.extend_from_slice(entries),
            Step::Truncate(from) => self.entries.retain(|(index, _)| index < from),
            Step::Purge(upto, log_id) => {
                if self.state.purged.as_ref().is_none_or(|(purged, _)| upto > purged) {
                    self.state.purged = Some((*upto, log_id.clone()));
                    self.entries.retain(|(index, _)| index > upto);
                }
            }
            Step::Vote(vote) => self.state.vote = Some(vote.clone()),
            Step::Committed(id) => self.state.committed = Some(id.clone()),
        }
        // These histories begin at 0, which is also the next index of an empty log without a purge.
        let purged_next = self.state.purged.as_ref().map_or(LogIndex::new(0), |(upto, _)| upto.next());
        self.state.first = purged_next;
        self.state.next = self.entries.last().map_or(purged_next, |(index, _)| index.next());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn a_log_matches_the_model(seed: u64, steps in 1_usize..250, segment_bytes in 1_u64..20_000) {
        let dir = directory_in_memory();
        // Nothing crashes here, so no fsync is needed.
        let options = LogOptions { segment_bytes, cache_bytes: 2_000, sync: |_| Ok(()) };
        let mut rng = Rng::with_seed(seed);
        let mut model = Model::default();
        let mut log = Log::open(dir.path(), options.clone()).expect("a new log");
        for _ in 0..steps {
            let step = model.random_step(&mut rng);
            model.apply(&step);
            step.queue(&log, |outcome| outcome.expect("durable"));
            if rng.u32(..20) == 0 {
                drop(log);
                log = Log::open(dir.path(), options.clone()).expect("reopens");
            }
            if rng.u32(..4) == 0 {
                prop_assert_eq!(&Model::of(&log), &model);
            }
        }
        drop(log);
        let log = Log::open(dir.path(), options).expect("reopens");
        prop_assert_eq!(&Model::of(&log), &model);
        prop_assert_eq!(log.read(LogIndex::new(0), LogIndex::new(0), None).expect("nothing to read"), vec![]);
    }
}
