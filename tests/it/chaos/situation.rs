//! The situations that the rules need. A rule proves nothing in a run that never brought its situation about.

use super::fault::Fault;
use super::honesty::{Flow, STANDSTILL};
use super::world::{Feature, Protocol, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    Fault(Fault),
    Feature(Feature),
    Stream(Protocol),
    /// It stood still for 30 s, and a finding named it.
    NamedStandstill(Flow),
    TwoFaultsAtOnce,
    StopWithWritesInFlight,
    UnknownOutcome,
    /// A publish with an unknown outcome was sent again, and had been stored.
    RetryOfStored,
    KeyExpired,
    /// By a limit on their number.
    KeyEvicted,
    /// One more message would have evicted it.
    OldestKeyRepeated,
    /// All nodes started from rows that had lost their evicted keys.
    RestartAfterSweep,
    NoRoom,
    /// Thousands of topics went from disks at their watermark while a file of a store was damaged.
    WayOutDespiteDamage,
    /// A subscriber that had received messages opened another stream.
    Resume,
    /// A subscriber gave up a stream that had been silent for 30 s.
    SilentStream,
    GapByCount,
    GapBySize,
    GapByAge,
    /// On one connection, with messages between them.
    GapAfterGap,
    GapOfPattern,
    /// A pattern that matches thousands of topics resumed after few messages.
    GapAmongQuietTopics,
    /// It could name only some of them.
    GapOfTooManyTopics,
    /// Their tombstones were merged, so it named none.
    GapOfForgottenTopics,
    /// Dozens of readers of patterns followed thousands of topics through the faults.
    PatternCrowd,
    /// Hundreds were idle after a message of each of those topics.
    PatternCrowdAtRest,
    /// Thousands of messages of one topic were evicted at once.
    EvictionInBlocks,
    /// Before `repl.ready`, a gap came right before a message that was older than two checkpoints.
    StoreReadDuringEviction,
    RawStreamResumed,
    /// A second writer lost although the topic had forgotten the key of its piece.
    RivalRefusedWithoutKey,
    RevokedWhileReading,
    /// A few users had taken all places before the others came.
    MembersAndTicketsFull,
    RevocationsFull,
    /// A user whose page stayed open had no stream for longer than the grace.
    AwayBeyondGrace,
    /// A row of another topic came after hundreds for a topic of the webhook that keeps one message.
    RowBehindRetentionOfOne,
    WebhookGap,
    /// The receiver got a message again that it had acknowledged.
    WebhookRepeat,
    /// A node started without its data, or without its checkpoint.
    NodeRebuilt,
    SnapshotInstalled,
    EphemeralLeft,
    /// It was removed while it hung, and joined anew in the same process.
    EphemeralJoinedAnew,
}

impl Situation {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let others = [
            Self::NamedStandstill(Flow::Publishes),
            Self::NamedStandstill(Flow::Rows),
            Self::NamedStandstill(Flow::Webhook),
            Self::TwoFaultsAtOnce,
            Self::StopWithWritesInFlight,
            Self::UnknownOutcome,
            Self::RetryOfStored,
            Self::KeyExpired,
            Self::KeyEvicted,
            Self::OldestKeyRepeated,
            Self::RestartAfterSweep,
            Self::NoRoom,
            Self::WayOutDespiteDamage,
            Self::Resume,
            Self::SilentStream,
            Self::GapByCount,
            Self::GapBySize,
            Self::GapByAge,
            Self::GapAfterGap,
            Self::GapOfPattern,
            Self::GapAmongQuietTopics,
            Self::GapOfTooManyTopics,
            Self::GapOfForgottenTopics,
            Self::PatternCrowd,
            Self::PatternCrowdAtRest,
            Self::EvictionInBlocks,
            Self::StoreReadDuringEviction,
            Self::RawStreamResumed,
            Self::RivalRefusedWithoutKey,
            Self::RevokedWhileReading,
            Self::MembersAndTicketsFull,
            Self::RevocationsFull,
            Self::AwayBeyondGrace,
            Self::RowBehindRetentionOfOne,
            Self::WebhookGap,
            Self::WebhookRepeat,
            Self::NodeRebuilt,
            Self::SnapshotInstalled,
            Self::EphemeralLeft,
            Self::EphemeralJoinedAnew,
        ];
        let faults = Fault::ALL.into_iter().chain([Fault::Clutter, Fault::DamageTopics]).map(Self::Fault);
        faults.chain(Feature::ALL.map(Self::Feature)).chain(Protocol::ALL.map(Self::Stream)).chain(others)
    }

    /// Whether the world has drawn what a rare situation needs. Any world suits the common ones.
    pub(super) fn suits(self, world: &World) -> bool {
        let lasts = |fault| world.disturbances.iter().any(|one| one.length > STANDSTILL && one.faults.contains(&fault));
        match self {
            Self::Fault(fault) => world.faults().any(|drawn| drawn == fault),
            Self::Feature(feature) => world.has(feature),
            Self::NamedStandstill(Flow::Publishes) => lasts(Fault::KillMajority),
            Self::NamedStandstill(Flow::Rows) => lasts(Fault::DatabaseDown),
            Self::NamedStandstill(Flow::Webhook) => lasts(Fault::ReceiverDown),
            Self::RestartAfterSweep => world.key_limit.is_some() && world.erase_within.is_some(),
            Self::PatternCrowd | Self::PatternCrowdAtRest => world.crowd,
            Self::RivalRefusedWithoutKey => world.rivals,
            Self::RowBehindRetentionOfOne => world.has(Feature::Outbox) && world.has(Feature::Webhook),
            Self::EphemeralLeft | Self::EphemeralJoinedAnew => world.ephemerals,
            _ => true,
        }
    }
}
