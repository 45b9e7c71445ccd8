//! Coverage points: the situations that the invariants are about. An invariant proves nothing in a run that never
//! reached its situation.

use super::delivery::DeliveryCheck;
use super::fault::Fault;
use super::late_commands;
use super::scenario::{Feature, Protocol, Scenario};
use super::stalls::{Activity, STALL_LIMIT};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CoveragePoint {
    Fault(Fault),
    Feature(Feature),
    Stream(Protocol),
    /// An activity stalled for 30 s, and a finding reported it.
    ReportedStall(Activity),
    TwoFaultsAtOnce,
    StopWithWritesInFlight,
    UnknownOutcome,
    /// A publish with an unknown outcome was retried, and turned out to have been stored.
    RetryOfStored,
    KeyExpired,
    /// A key was evicted by a count limit.
    KeyEvicted,
    /// A key was retried that one more message would have evicted.
    OldestKeyRepeated,
    /// All nodes restarted from rows whose evicted keys had been swept out.
    RestartAfterSweep,
    InsufficientStorage,
    /// Thousands of topics were removed from disks at their watermark while a store file was corrupt.
    SpaceFreedDespiteDamage,
    /// A subscriber that had received messages opened another stream.
    Resume,
    /// A subscriber gave up a stream that had been silent for 30 s.
    SilentStream,
    /// A node that couldn't deliver asked a subscriber to move.
    MovedDuringFault,
    /// A topic was created and deleted just after the leader was cut off.
    DeletedDuringFailover,
    GapByCount,
    GapBySize,
    GapByAge,
    /// One connection had two gaps, with messages between them.
    GapAfterGap,
    GapOfPattern,
    /// A pattern that matches thousands of topics resumed after few messages.
    GapAmongIdleTopics,
    /// A gap could name only some of its topics.
    GapOfTooManyTopics,
    /// A gap named no topic, because their tombstones had been merged.
    GapOfForgottenTopics,
    /// Dozens of pattern readers followed thousands of topics through the faults.
    PatternFanout,
    /// Hundreds of pattern readers were idle after one message from each of thousands of topics.
    IdlePatternFanout,
    /// Thousands of messages of one topic were evicted at once.
    EvictionInBlocks,
    /// Before `repl.ready`, a gap came right before a message that was older than two checkpoints.
    StoreReadDuringEviction,
    RawStreamResumed,
    /// A competing writer was refused although the topic had forgotten the key of its chunk.
    CompetingWriterRefusedWithoutKey,
    RevokedWhileReading,
    /// A few users had exhausted both limits before the others arrived.
    MembersAndTicketsFull,
    RevocationsFull,
    /// A user whose page stayed open had no stream for longer than the grace period.
    DisconnectedBeyondGrace,
    /// A row for another topic followed hundreds of rows for a webhook topic that keeps one message.
    RowBehindRetentionOfOne,
    WebhookGap,
    /// The receiver got a message again after acknowledging it.
    WebhookRepeat,
    /// A node started without its data, or without its checkpoint.
    NodeRebuilt,
    SnapshotInstalled,
    EphemeralLeft,
    /// An ephemeral node was removed while it was paused, and rejoined without a restart.
    EphemeralRejoined,
}

impl CoveragePoint {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let others = [
            Self::ReportedStall(Activity::Publishes),
            Self::ReportedStall(Activity::Outbox),
            Self::ReportedStall(Activity::Webhook),
            Self::TwoFaultsAtOnce,
            Self::StopWithWritesInFlight,
            Self::UnknownOutcome,
            Self::RetryOfStored,
            Self::KeyExpired,
            Self::KeyEvicted,
            Self::OldestKeyRepeated,
            Self::RestartAfterSweep,
            Self::InsufficientStorage,
            Self::SpaceFreedDespiteDamage,
            Self::Resume,
            Self::SilentStream,
            Self::MovedDuringFault,
            Self::DeletedDuringFailover,
            Self::GapByCount,
            Self::GapBySize,
            Self::GapByAge,
            Self::GapAfterGap,
            Self::GapOfPattern,
            Self::GapAmongIdleTopics,
            Self::GapOfTooManyTopics,
            Self::GapOfForgottenTopics,
            Self::PatternFanout,
            Self::IdlePatternFanout,
            Self::EvictionInBlocks,
            Self::StoreReadDuringEviction,
            Self::RawStreamResumed,
            Self::CompetingWriterRefusedWithoutKey,
            Self::RevokedWhileReading,
            Self::MembersAndTicketsFull,
            Self::RevocationsFull,
            Self::DisconnectedBeyondGrace,
            Self::RowBehindRetentionOfOne,
            Self::WebhookGap,
            Self::WebhookRepeat,
            Self::NodeRebuilt,
            Self::SnapshotInstalled,
            Self::EphemeralLeft,
            Self::EphemeralRejoined,
        ];
        Self::faults_and_features().chain(Protocol::ALL.map(Self::Stream)).chain(others)
    }

    /// The points that a scenario reaches by its parameters alone, whatever the timing.
    pub(super) fn faults_and_features() -> impl Iterator<Item = Self> {
        let faults = Fault::ALL.into_iter().chain([Fault::DiskWatermark, Fault::DamageTopics]).map(Self::Fault);
        faults.chain(Feature::ALL.map(Self::Feature))
    }

    /// Whether the scenario has what a rare coverage point needs. The common ones are reachable in any scenario.
    pub(super) fn is_reachable_in(self, scenario: &Scenario) -> bool {
        let lasts = |fault| scenario.phases.iter().any(|one| one.duration > STALL_LIMIT && one.faults.contains(&fault));
        match self {
            Self::Fault(fault) => scenario.faults().any(|drawn| drawn == fault),
            Self::Feature(feature) => scenario.has(feature),
            Self::ReportedStall(Activity::Publishes) => lasts(Fault::KillMajority),
            Self::ReportedStall(Activity::Outbox) => lasts(Fault::DatabaseDown),
            Self::ReportedStall(Activity::Webhook) => lasts(Fault::ReceiverDown),
            Self::MovedDuringFault => {
                scenario.phases.iter().any(|phase| DeliveryCheck::applies_to(phase, scenario.nodes))
            }
            Self::DeletedDuringFailover => {
                scenario.phases.iter().any(|phase| late_commands::applies_to(phase, scenario.nodes))
            }
            Self::RestartAfterSweep => scenario.key_limit.is_some() && scenario.erase_within.is_some(),
            Self::PatternFanout | Self::IdlePatternFanout => scenario.pattern_fanout,
            Self::CompetingWriterRefusedWithoutKey => scenario.competing_writers,
            Self::RowBehindRetentionOfOne => scenario.has(Feature::Outbox) && scenario.has(Feature::Webhook),
            Self::EphemeralLeft | Self::EphemeralRejoined => scenario.ephemerals,
            _ => true,
        }
    }
}
