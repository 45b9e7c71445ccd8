//! The clock that the leader uses to timestamp log entries.
//!
//! Log time (the timestamp of the last entry) never runs backwards. If the leader used its wall clock as is, a brief
//! jump forward would freeze all later timestamps, and nothing would expire any more. So:
//!
//! - A jump of the clock is accepted once it has lasted for [a hundredth](JUMP_TRUST_DELAY_DIVISOR) of its length.
//!   Until then the monotonic clock is used, which can't be set, and continues while the machine sleeps.
//! - A leader whose clock is [far](ClockOffset::TOLERANCE) from the median of all nodes' clocks uses the median.
//! - If the log is ahead anyway, its time advances [a tenth slower](at_slewed_rate) until the clocks have caught up.
//!
//! Followers have the same clock, since they may be the next leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::clock_gettime;
use tracing::{info, warn};

use crate::consensus::disk::replica::Replica;
use crate::domain::{ClockOffset, NodeId, Timestamp};
use crate::platform;

/// A jump of the wall clock is trusted once it has lasted for its size divided by this number. A VM that was paused for
/// a night keeps the old time for five more minutes, and a clock that is a year ahead for an hour has no effect.
const JUMP_TRUST_DELAY_DIVISOR: u32 = 100;

/// The source of cluster time on this node, which guards against wrong wall clocks. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LogClock {
    replica: Replica,
    clocks: Arc<Mutex<Clocks>>,
}

/// The clocks of the nodes. Each is stored as its wall time minus this machine's uptime, which changes only if a
/// clock is set.
#[derive(Debug)]
struct Clocks {
    /// This machine's wall time minus its uptime. After the wall clock jumps, this keeps its old value until the jump
    /// has lasted long enough to be trusted.
    own_boot_time: Timestamp,
    /// The monotonic time at which this machine's wall clock was seen to jump, while the new time is not yet trusted.
    jump_seen_at: Option<Duration>,
    peer_boot_times: BTreeMap<NodeId, Timestamp>,
    /// The point from which cluster time advances more slowly while it is ahead of the wall clocks: an entry's
    /// timestamp, and the monotonic time at which it was read.
    slew_start: Option<(Timestamp, Duration)>,
    /// Whether a warning was logged that this machine's clock is far from cluster time.
    has_warned_of_offset: bool,
}

/// The current time, by different clocks.
#[derive(Clone, Copy, Debug)]
struct ClockReadings {
    /// This machine's clock.
    wall: Timestamp,
    /// This machine's time, or the median of all nodes' clocks if this machine is far from it.
    cluster: Timestamp,
    /// The timestamp for the next entry. It equals `cluster` unless the last entry's timestamp is later than that.
    log: Timestamp,
}

impl LogClock {
    pub(in crate::consensus) fn new(replica: Replica) -> Self {
        let clocks = Clocks::new(Timestamp::now().minus(monotonic_time()));
        Self { replica, clocks: Arc::new(Mutex::new(clocks)) }
    }

    /// The time for the next entry of the log.
    pub(crate) fn now(&self) -> Timestamp {
        self.readings().log
    }

    /// A lower bound for [`Self::now`] on the leader, whose clock may differ from this node's within the tolerance. On
    /// a follower it is early by the time that the leader's last status took to arrive.
    pub(crate) fn leader_time(&self, leader: Option<NodeId>) -> Timestamp {
        let log = self.replica.read_state(|state| state.machine.time());
        let mut clocks = self.clocks.lock();
        if let Some(clock) = leader.and_then(|leader| clocks.peer_boot_times.get(&leader).copied()) {
            let now = monotonic_time();
            // Subtract a millisecond to keep the result a lower bound: rounding two readings of the monotonic clock can
            // add that much.
            let cluster = clocks.median_if_outlier(clock).plus(now).minus(Duration::from_millis(1));
            return clocks.log_time(cluster, log, now);
        }

        drop(clocks);
        self.now()
    }

    /// Converts a future time on this machine's clock to cluster time. The two are equal unless one of the clocks is
    /// wrong.
    pub(crate) fn to_log_time(&self, time: Timestamp) -> Timestamp {
        self.readings().to_log_time(time)
    }

    /// Converts a future cluster time to the time that this machine's clock will show then.
    pub(crate) fn to_wall_time(&self, time: Timestamp) -> Timestamp {
        self.readings().to_wall_time(time)
    }

    /// Whether cluster time is far ahead of the nodes' wall clocks.
    pub(crate) fn is_ahead(&self) -> bool {
        let ClockReadings { cluster, log, .. } = self.readings();
        ClockOffset::between(cluster, log).is_large()
    }

    /// How far this machine's clock is from cluster time.
    pub(crate) fn offset(&self) -> ClockOffset {
        self.readings().offset()
    }

    /// How far each other node's clock is from cluster time, for the nodes whose clocks are known.
    pub(crate) fn peer_clock_offsets(&self) -> BTreeMap<NodeId, ClockOffset> {
        let log = self.now();
        let now = monotonic_time();
        let clocks = self.clocks.lock();
        clocks
            .peer_boot_times
            .iter()
            .map(|(node, started)| (*node, ClockOffset::between(started.plus(now), log)))
            .collect()
    }

    /// Notes the time that another node has just sent.
    pub(crate) fn record_peer_time(&self, node: NodeId, time: Timestamp) {
        self.clocks.lock().peer_boot_times.insert(node, time.minus(monotonic_time()));
    }

    /// Forgets the clocks of nodes that have left.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.clocks.lock().peer_boot_times.retain(|node, _| is_member(*node));
    }

    fn readings(&self) -> ClockReadings {
        let log = self.replica.read_state(|state| state.machine.time());
        let mut clocks = self.clocks.lock();
        let readings = clocks.read(Timestamp::now(), monotonic_time(), log);
        let offset = readings.offset();
        let had_warned = std::mem::replace(&mut clocks.has_warned_of_offset, offset.is_large());
        drop(clocks);

        match (had_warned, offset.is_large()) {
            (false, true) => warn!("this machine's clock is {offset}; timestamps and expiry use cluster time"),
            (true, false) => info!("this machine's clock is back in sync with the cluster"),
            (false, false) | (true, true) => {}
        }
        readings
    }
}

/// The monotonic clock: the time since this machine was started, including sleep.
fn monotonic_time() -> Duration {
    clock_gettime(platform::CLOCK_WITH_SLEEP).try_into().unwrap_or_default()
}

impl Clocks {
    fn new(own_boot_time: Timestamp) -> Self {
        Self {
            own_boot_time,
            jump_seen_at: None,
            peer_boot_times: BTreeMap::new(),
            slew_start: None,
            has_warned_of_offset: false,
        }
    }

    /// Updates the jump detection and reads the clocks. `now` is the monotonic time, and `log` is the timestamp of the
    /// last entry.
    fn read(&mut self, wall: Timestamp, now: Duration, log: Timestamp) -> ClockReadings {
        let boot_time = wall.minus(now);
        let jump = time_between(boot_time, self.own_boot_time);
        let jump_seen_at = *self.jump_seen_at.get_or_insert(now);
        if jump <= ClockOffset::TOLERANCE || now.saturating_sub(jump_seen_at) >= jump / JUMP_TRUST_DELAY_DIVISOR {
            self.own_boot_time = boot_time;
            self.jump_seen_at = None;
        }

        let cluster = self.median_if_outlier(self.own_boot_time).plus(now);
        ClockReadings { wall, cluster, log: self.log_time(cluster, log, now) }
    }

    fn log_time(&mut self, cluster: Timestamp, log: Timestamp, now: Duration) -> Timestamp {
        if cluster < log { self.slewed_time(log, now) } else { cluster }
    }

    /// Returns `clock`, or the median of all nodes' clocks if `clock` is far from that median.
    fn median_if_outlier(&self, clock: Timestamp) -> Timestamp {
        let mut all: Vec<Timestamp> = self.peer_boot_times.values().copied().chain([self.own_boot_time]).collect();
        all.sort_unstable();
        // With an even number of clocks, the earlier median is safer, since cluster time can't go back.
        let median = all.get((all.len() - 1) / 2).copied().unwrap_or(self.own_boot_time);
        if time_between(clock, median) > ClockOffset::TOLERANCE { median } else { clock }
    }

    /// Computes cluster time while it is ahead of the wall clocks. It then advances more slowly, so that they can catch
    /// up.
    fn slewed_time(&mut self, log: Timestamp, now: Duration) -> Timestamp {
        let time = self.slew_start.map(|(time, then)| time.plus(at_slewed_rate(now.saturating_sub(then))));
        if let Some(time) = time
            && time >= log
        {
            return time;
        }

        self.slew_start = Some((log, now));
        log
    }
}

impl ClockReadings {
    fn offset(self) -> ClockOffset {
        ClockOffset::between(self.wall, self.log)
    }

    fn to_log_time(self, time: Timestamp) -> Timestamp {
        let left = time.since(self.wall);
        self.log.plus(at_slewed_rate(left)).max(self.cluster.plus(left))
    }

    fn to_wall_time(self, time: Timestamp) -> Timestamp {
        let left = (time.since(self.log) * 10 / 9).min(time.since(self.cluster));
        self.wall.plus(left)
    }
}

/// Scales elapsed time to 90%, the rate at which cluster time advances while it is ahead of the wall clocks.
fn at_slewed_rate(time: Duration) -> Duration {
    time * 9 / 10
}

fn time_between(one: Timestamp, other: Timestamp) -> Duration {
    one.since(other).max(other.since(one))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3_600);
    const YEAR: Duration = Duration::from_secs(365 * 86_400);

    /// When the machine was started, by an accurate clock.
    fn true_boot_time() -> Timestamp {
        Timestamp::from_millis(1_800_000_000_000)
    }

    /// A leader, whose clock may be wrong.
    struct Leader {
        clocks: Clocks,
        now: Duration,
        log: Timestamp,
    }

    impl Leader {
        /// An hour after its machine was started, with the time of the last entry.
        fn starting_after(log: Timestamp) -> Self {
            Self { clocks: Clocks::new(true_boot_time()), now: HOUR, log }
        }

        fn read(&mut self, skew: impl Fn(Timestamp) -> Timestamp) -> ClockReadings {
            self.clocks.read(skew(true_boot_time().plus(self.now)), self.now, self.log)
        }

        /// Writes an entry every second, with `skew` applied to its clock.
        fn lead(&mut self, time: Duration, skew: impl Fn(Timestamp) -> Timestamp) {
            for _ in 0..time.as_secs() {
                self.now += SECOND;
                self.log = self.log.max(self.read(&skew).log);
            }
        }

        /// How far the log is ahead of the right time, in seconds.
        fn seconds_ahead(&self) -> i64 {
            ClockOffset::between(self.log, true_boot_time().plus(self.now)).as_millis() / 1_000
        }
    }

    #[test]
    fn a_temporarily_wrong_clock_does_not_shift_cluster_time() {
        let mut leader = Leader::starting_after(true_boot_time());
        for skew in [Timestamp::plus, Timestamp::minus] {
            leader.lead(HOUR, |time| skew(time, YEAR));
            assert_eq!(leader.seconds_ahead(), 0);
            leader.lead(SECOND, |time| time);
            assert_eq!(leader.seconds_ahead(), 0);
        }
    }

    #[test]
    fn a_wall_clock_jump_is_accepted_once_it_has_lasted_a_hundredth_of_its_size() {
        let mut leader = Leader::starting_after(true_boot_time());
        leader.lead(35 * SECOND, |time| time.plus(HOUR));
        assert_eq!(leader.seconds_ahead(), 0);
        leader.lead(2 * SECOND, |time| time.plus(HOUR));
        assert_eq!(leader.seconds_ahead(), 3_600);
    }

    #[test]
    fn a_long_gap_since_the_last_entry_is_not_mistaken_for_a_clock_jump() {
        let mut leader = Leader::starting_after(true_boot_time().minus(YEAR));
        leader.lead(SECOND, |time| time);
        assert_eq!(leader.seconds_ahead(), 0);
    }

    #[test]
    fn cluster_time_that_is_ahead_runs_slower_until_the_clocks_catch_up() {
        let mut leader = Leader::starting_after(true_boot_time().plus(2 * HOUR));
        leader.lead(SECOND, |time| time);
        let ahead = leader.seconds_ahead();
        leader.lead(100 * SECOND, |time| time);
        assert_eq!(leader.seconds_ahead(), ahead - 10);
        leader.lead(10 * HOUR, |time| time);
        assert_eq!(leader.seconds_ahead(), 0);
    }

    #[test]
    fn log_time_that_is_ahead_still_advances_when_entries_are_under_a_millisecond_apart() {
        let mut leader = Leader::starting_after(true_boot_time().plus(YEAR));
        let started = leader.log;
        for _ in 0..10_000 {
            leader.now += Duration::from_micros(100);
            leader.log = leader.read(|time| time).log;
        }
        assert!(leader.log.since(started) >= Duration::from_millis(890));
    }

    #[test]
    fn the_median_is_used_if_the_leaders_clock_is_far_from_it() {
        let check = |peer_boot_times: &[Timestamp], expected: Timestamp| {
            let mut clocks = Clocks::new(true_boot_time());
            clocks.peer_boot_times = (2..).map(NodeId::new).zip(peer_boot_times.iter().copied()).collect();
            assert_eq!(clocks.median_if_outlier(clocks.own_boot_time), expected, "{peer_boot_times:?}");
        };
        let [behind, ahead] = [true_boot_time().minus(HOUR), true_boot_time().plus(HOUR)];
        check(&[], true_boot_time());
        check(&[behind, ahead], true_boot_time());
        check(&[true_boot_time(), behind], true_boot_time());
        check(&[behind, behind], behind);
        check(&[ahead, ahead.plus(SECOND)], ahead);
        check(&[true_boot_time().minus(SECOND), true_boot_time().minus(SECOND)], true_boot_time());
        // With two clocks, the earlier one is used.
        check(&[ahead], true_boot_time());
        check(&[behind], behind);
    }

    #[test]
    fn a_ttl_keeps_its_duration_whether_the_wall_clock_or_log_time_is_wrong() {
        for log in [true_boot_time(), true_boot_time().plus(3 * HOUR), true_boot_time().plus(YEAR)] {
            let mut leader = Leader::starting_after(log);
            for skew in [Timestamp::plus, Timestamp::minus] {
                let skew = |time| skew(time, YEAR);
                let readings = leader.read(skew);
                let expires_at = readings.to_log_time(readings.wall.plus(24 * HOUR));
                leader.lead(23 * HOUR, skew);
                let readings = leader.read(skew);
                assert!(time_between(readings.to_wall_time(expires_at), readings.wall.plus(HOUR)) <= SECOND);
                leader.lead(HOUR + SECOND, skew);
                assert!(leader.log >= expires_at);
            }
        }
    }
}
