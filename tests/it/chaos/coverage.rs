//! Coverage points: the situations that a run must reach, such as a retry or a gap. A check that passes proves nothing
//! if the situation that it guards against never occurred.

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
    /// An activity stalled for 30 s, and a health warning reported it.
    ReportedStall(Activity),
    TwoFaultsAtOnce,
    StopWithWritesInFlight,
    UnknownOutcome,
    /// A publish with an unknown outcome was retried, and turned out to have been stored.
    RetryOfStored,
    KeyExpired,
    /// An idempotency key was evicted because the limit on the number of keys was reached.
    KeyEvicted,
    /// A publish was retried with the oldest idempotency key that its topic still had to remember.
    OldestKeyRepeated,
    /// All nodes restarted after they had erased evicted idempotency keys from their disks.
    RestartAfterSweep,
    InsufficientStorage,
    /// Thousands of topics were deleted to free nearly full disks, while a file of a store was corrupt.
    SpaceFreedDespiteDamage,
    /// A subscriber that had received messages opened another stream.
    Resume,
    /// A subscriber gave up a stream that had been silent for 30 s.
    SilentStream,
    /// A node that couldn't deliver messages asked a subscriber to reconnect to another node.
    MovedDuringFault,
    /// A topic was created and deleted just after the leader was cut off.
    DeletedDuringFailover,
    GapByCount,
    GapBySize,
    GapByAge,
    /// One connection had two gaps, with messages between them.
    GapAfterGap,
    GapOfPattern,
    /// A subscriber whose pattern matches thousands of topics resumed after missing only a few messages, and got a gap
    /// event.
    GapAmongIdleTopics,
    /// A gap event concerned more topics than it can list.
    GapOfTooManyTopics,
    /// A gap event listed no topics, because the node no longer remembered the names of the deleted ones.
    GapOfForgottenTopics,
    /// Dozens of pattern readers followed thousands of topics through the faults.
    PatternFanout,
    /// Hundreds of pattern readers stayed connected and idle, after each had received one message from each of
    /// thousands of topics.
    IdlePatternFanout,
    /// Thousands of messages of one topic were evicted at once.
    EvictionInBlocks,
    /// Messages were evicted while a stream replayed them from disk. The evidence is a gap event during the replay,
    /// followed by a message so old that it can't have come from memory.
    StoreReadDuringEviction,
    RawStreamResumed,
    /// The second of two competing writers was refused, although the topic had forgotten the idempotency key that would
    /// have revealed the conflict.
    CompetingWriterRefusedWithoutKey,
    RevokedWhileReading,
    /// A few users had exhausted the limits on presence members and on tickets before the other users arrived.
    MembersAndTicketsFull,
    RevocationsFull,
    /// A user whose page stayed open had no stream for longer than the grace period.
    DisconnectedBeyondGrace,
    /// An outbox row for an unrelated topic was queued behind hundreds of rows for a topic that keeps one message and
    /// is sent to the webhook.
    RowBehindRetentionOfOne,
    WebhookGap,
    /// Topics evicted messages while the receiver was down, and the receiver had to get all of them.
    WebhookBacklog,
    /// The receiver got a message again after acknowledging it.
    WebhookRepeat,
    /// A node started without its data, or without its checkpoint.
    NodeRebuilt,
    SnapshotInstalled,
    VolumesRestored,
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
            Self::WebhookBacklog,
            Self::WebhookRepeat,
            Self::NodeRebuilt,
            Self::SnapshotInstalled,
            Self::VolumesRestored,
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

    /// Whether the scenario has the features and faults that this point needs. Only rare points have such needs.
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
            Self::WebhookBacklog => scenario.has(Feature::Webhook) && !scenario.floods(),
            Self::VolumesRestored => scenario.has(Feature::Backups),
            Self::EphemeralLeft | Self::EphemeralRejoined => scenario.ephemerals,
            _ => true,
        }
    }
}
