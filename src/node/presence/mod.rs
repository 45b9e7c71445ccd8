//! Presence: reports the users with streams on this node to the cluster.
//!
//! A user is a member of the topics that their streams select by name ([`LocalPresence`]). Changes go to the log in
//! batches, one entry for each interval in which there are any. After the last stream of a user ends, they stay a member
//! for a *grace period*, since a page that is reloaded or moves to another node is back within it.
//!
//! The replicated state records which node reported each member. A node [reconciles](reconcile) that with its own streams
//! periodically, and when the state signals that they may differ. So after a restart it removes the users that have not
//! reconnected in time, and it reports all its users again if the cluster considered it lost.
//!
//! When the grace period runs, and what happens to the members of a lost node, is up to [`crate::control::grace`].

pub(super) mod expiry;
pub(super) mod profile;
pub(super) mod reconcile;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use self::profile::Profile;
use super::Node;
use crate::control::timing::RETURN_SHORT;
use crate::domain::{MemberData, Timestamp, TopicName, UserId};
use crate::state::{FormatVersion, Machine, Roster, UserStatus};

/// Maximum members per log entry: a bit more than a megabyte if all have the largest data.
const BATCH_MAX: usize = 1_000;

/// Timeout for writing one entry.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The user of a stream, as other members see them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresenceUser {
    pub user: UserId,
    pub data: Option<MemberData>,
}

/// The topics and users whose presence a stream reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PresenceTargets {
    /// Topics whose members are watched.
    pub topics: BTreeSet<TopicName>,
    /// Users whose online status is watched.
    pub users: BTreeSet<UserId>,
}

impl PresenceTargets {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.users.is_empty()
    }

    /// The internal topics on which the broker delivers presence changes.
    pub(super) fn internal_topics(&self) -> impl Iterator<Item = TopicName> {
        self.topics.iter().map(TopicName::presence).chain(self.users.iter().map(TopicName::status_of))
    }
}

/// A user in a topic.
type Membership = (TopicName, UserId);

/// The members of topics that have streams on this node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalPresence(Arc<Mutex<LocalMembers>>);

#[derive(Debug, Default)]
struct LocalMembers {
    members: BTreeMap<Membership, LocalMember>,
    /// Members without a stream, by when their grace period ends.
    expiring: BTreeSet<(Instant, Membership)>,
    /// The memberships that have to be reported if they differ from the replicated state.
    changed: BTreeSet<Membership>,
    /// See [`LocalPresence::expire`].
    expired_by: Option<Instant>,
    /// How often [`LocalPresence::keep_absent_until`] was called.
    outages: u32,
    /// The latest time that was passed to [`LocalPresence::keep_absent_until`].
    kept_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct LocalMember {
    /// The profile of each open stream, oldest stream first.
    streams: Vec<Profile>,
    /// The newest profile, or that of the last stream to close.
    shown: Profile,
    /// Until this time, `shown` counts as the profile of an open stream, because its client is expected to reconnect.
    shown_until: Option<Instant>,
    expires: Option<Instant>,
    /// The value of [`LocalMembers::outages`] when `expires` was set.
    outages: u32,
}

/// Keeps a user present in the topics of one stream.
#[derive(Debug)]
pub(super) struct PresenceGuard {
    presence: LocalPresence,
    user: UserId,
    profile: Profile,
    topics: Vec<TopicName>,
    grace: Duration,
    /// The earliest time at which the grace period begins.
    reconnect_by: Instant,
}

/// The desired state of a membership: the member's data, or `None` if they have left.
type Change = (Membership, Option<Option<MemberData>>);

impl LocalPresence {
    /// Marks a user as present until the guard is dropped and the grace period has passed.
    pub(super) fn join(
        &self,
        presence_user: PresenceUser,
        issued_at: Option<Timestamp>,
        topics: Vec<TopicName>,
        grace: Duration,
    ) -> PresenceGuard {
        let PresenceUser { user, data } = presence_user;
        let profile = Profile { issued_at: issued_at.unwrap_or_default(), data };

        let mut members = self.lock();
        for topic in &topics {
            members.add_stream((topic.clone(), user.clone()), profile.clone());
        }
        drop(members);
        PresenceGuard { presence: self.clone(), user, profile, topics, grace, reconnect_by: Instant::now() }
    }

    /// Lets the next reports remove the members whose grace period has ended by `expired_by`. With `None`, nobody
    /// expires.
    pub(super) fn expire(&self, expired_by: Option<Instant>) {
        self.lock().expired_by = expired_by;
    }

    /// Keeps all members that currently have no stream from expiring before `until`.
    pub(super) fn keep_absent_until(&self, until: Instant) {
        let mut members = self.lock();
        members.outages += 1;
        members.kept_until = members.kept_until.max(Some(until));
    }

    fn lock(&self) -> MutexGuard<'_, LocalMembers> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl PresenceGuard {
    /// Delays the grace period of a stream that the node will close at `end`, until its client has had time to
    /// reconnect.
    pub(super) fn await_return_from(&mut self, end: Instant) {
        self.reconnect_by = end + RETURN_SHORT;
    }

    /// Keeps the grace period from beginning before `time`.
    pub(super) fn await_return_by(&mut self, time: Instant) {
        self.reconnect_by = self.reconnect_by.max(time);
    }
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        let expires = Instant::now().max(self.reconnect_by) + self.grace;
        let mut members = self.presence.lock();
        for topic in self.topics.drain(..) {
            members.remove_stream((topic, self.user.clone()), &self.profile, self.reconnect_by, expires);
        }
    }
}

impl LocalMember {
    /// The member's newest profile, or `None` if they have no stream and none is expected.
    fn newest(&self) -> Option<&Profile> {
        let expected = self.shown_until.is_some_and(|until| Instant::now() < until).then_some(&self.shown);
        profile::newest(expected.into_iter().chain(&self.streams))
    }

    /// Makes the newest profile the shown one. Returns whether the member's data has changed.
    fn show_newest(&mut self) -> bool {
        let Some(newest) = self.newest().filter(|newest| **newest != self.shown).cloned() else { return false };
        let has_changed = newest.data != self.shown.data;
        self.shown = newest;
        self.shown_until = None;
        has_changed
    }
}

impl LocalMembers {
    fn add_stream(&mut self, membership: Membership, profile: Profile) {
        let member = self.members.entry(membership.clone()).or_default();
        // Most members have one stream, and a vector would make room for four.
        member.streams.reserve_exact(usize::from(member.streams.is_empty()));
        member.streams.push(profile);
        member.show_newest();

        if let Some(expires) = member.expires.take() {
            self.expiring.remove(&(expires, membership.clone()));
        }
        self.changed.insert(membership);
    }

    fn remove_stream(&mut self, membership: Membership, profile: &Profile, reconnect_by: Instant, expires: Instant) {
        let Some(member) = self.members.get_mut(&membership) else { return };
        if let Some(at) = member.streams.iter().position(|stream| stream == profile) {
            member.streams.remove(at);
        }
        if *profile == member.shown {
            member.shown_until = Some(reconnect_by);
        }

        if !member.streams.is_empty() {
            if member.show_newest() {
                self.changed.insert(membership);
            }
        } else if membership.0.is_hub() {
            // The hub needs no grace period, because a client that reconnects is a new subscriber.
            self.members.remove(&membership);
            self.changed.insert(membership);
        } else {
            self.begin_grace(membership, expires);
        }
    }

    /// Scans one batch of members after `after`. Returns the members that have streams, and where to continue if there
    /// may be more.
    fn with_streams_after(
        &self,
        after: Option<Membership>,
    ) -> (Vec<(Membership, Option<MemberData>)>, Option<Membership>) {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let batch: Vec<_> = self.members.range((start, Bound::Unbounded)).take(BATCH_MAX).collect();
        let last = batch.get(BATCH_MAX - 1).map(|(membership, _)| (*membership).clone());
        let with_streams = batch.into_iter().filter(|(_, member)| !member.streams.is_empty());
        (with_streams.map(|(membership, member)| (membership.clone(), member.shown.data.clone())).collect(), last)
    }

    /// Begins the grace period of the members that the replicated state lists for this node, but that are unknown
    /// locally.
    fn add_absent(&mut self, listed: Vec<Membership>, expires: Instant) {
        for membership in listed {
            // An unknown membership in `changed` has already expired, and its leave is yet to be reported.
            if !self.members.contains_key(&membership) && !self.changed.contains(&membership) {
                self.members.insert(membership.clone(), LocalMember::default());
                self.begin_grace(membership, expires);
            }
        }
    }

    fn begin_grace(&mut self, membership: Membership, expires: Instant) {
        let Some(member) = self.members.get_mut(&membership) else { return };
        member.expires = Some(expires);
        member.outages = self.outages;
        self.expiring.insert((expires, membership));
    }

    /// Removes the next member whose grace period is over, or extends the period if there was an outage. Returns
    /// `false` if no member is due.
    fn expire_next(&mut self) -> bool {
        let is_due = self.expiring.first().is_some_and(|(expires, _)| Some(*expires) <= self.expired_by);
        if !is_due {
            return false;
        }
        let Some((expires, membership)) = self.expiring.pop_first() else { return false };

        let had_outage = self.members.get(&membership).is_some_and(|member| member.outages != self.outages);
        if had_outage
            && let Some(kept_until) = self.kept_until
            && kept_until > expires
        {
            self.begin_grace(membership, kept_until);
        } else {
            self.members.remove(&membership);
            self.changed.insert(membership);
        }
        true
    }

    /// Marks a topic's connected members for reporting, because the state has dropped them or couldn't record them.
    fn report_again(&mut self, topic: TopicName) {
        let first = (topic, UserId::parse(" ").expect("the least of all ids"));
        let members = self.members.range(&first..).take_while(|((topic, _), _)| *topic == first.0);
        self.changed
            .extend(members.filter(|(_, member)| !member.streams.is_empty()).map(|(membership, _)| membership.clone()));
    }

    /// Marks connected members for reporting after they have left another node, since the state may still have that
    /// node's data for them.
    fn report_data_again(&mut self, memberships: Vec<Membership>) {
        let has_stream =
            |membership: &Membership| self.members.get(membership).is_some_and(|member| !member.streams.is_empty());
        self.changed.extend(memberships.into_iter().filter(has_stream));
    }

    /// Returns the next batch to report, and whether there may be more. Members expire only while the batch has room.
    fn take_changes(&mut self) -> (Vec<Change>, bool) {
        let has_more = (self.changed.len()..BATCH_MAX).all(|_| self.expire_next());

        let mut changes = Vec::new();
        while changes.len() < BATCH_MAX
            && let Some(membership) = self.changed.pop_first()
        {
            let data = self.members.get(&membership).map(|member| member.shown.data.clone());
            changes.push((membership, data));
        }
        (changes, has_more)
    }
}

impl Node {
    /// At most `limit` members of a topic after `after`. `None` if it has no presence, or neither exists nor has members.
    #[must_use]
    pub fn roster(&self, topic: &TopicName, after: Option<&UserId>, limit: usize) -> Option<Roster> {
        self.inner.consensus.replica().read(|machine| machine.roster(topic, after, limit))
    }

    /// Whether whoever reads this missing topic would be its member.
    pub(crate) fn gives_presence(&self, topic: &TopicName) -> bool {
        self.formats().held_until(FormatVersion::MISSING_TOPICS).is_none()
            && self
                .inner
                .consensus
                .replica()
                .read(|machine| self.inner.settings.new_topics.missing_topic_has_presence(machine, topic))
    }

    /// Whether a topic has no presence, or would be created without it by a publish.
    pub(super) fn is_presence_off(&self, topic: &TopicName) -> bool {
        match self.topic_info(topic) {
            Some(topic) => !topic.settings.presence,
            None => {
                let gets_presence =
                    |machine: &Machine| self.inner.settings.new_topics.missing_topic_has_presence(machine, topic);
                self.creates_topic(topic) && !self.inner.consensus.replica().read(gets_presence)
            }
        }
    }

    /// The topics that a user is a member of, if there are any.
    #[must_use]
    pub fn user_status(&self, user: &UserId) -> Option<UserStatus> {
        self.inner.consensus.replica().read(|machine| machine.user_status(user))
    }

    /// When a user came online, and the version of the presence state that this was read from.
    pub(super) fn online_since(&self, user: &UserId) -> (Option<Timestamp>, u64) {
        let status = |machine: &Machine| (machine.online_since(user), machine.presence_version());
        self.inner.consensus.replica().read(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(10);

    fn presence_user(user: &str) -> PresenceUser {
        PresenceUser { user: UserId::parse(user).expect(user), data: None }
    }

    fn topic() -> TopicName {
        TopicName::parse("topic").expect("a name")
    }

    fn join(presence: &LocalPresence, user: &str) -> PresenceGuard {
        presence.join(presence_user(user), None, vec![topic()], GRACE)
    }

    /// The users to report, and whether each is present.
    fn changes(presence: &LocalPresence) -> Vec<(String, bool)> {
        let (changes, _) = presence.lock().take_changes();
        changes.into_iter().map(|((_, user), data)| (user.to_string(), data.is_some())).collect()
    }

    fn expire(presence: &LocalPresence, after: Duration) {
        presence.expire(Some(Instant::now() + after));
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_stays_present_for_the_grace_period_after_their_last_stream() {
        let presence = LocalPresence::default();
        let [one, two] = [join(&presence, "ada"), join(&presence, "ada")];
        assert_eq!(changes(&presence), [("ada".to_owned(), true)]);
        drop(one);
        expire(&presence, GRACE);
        assert_eq!(changes(&presence), []);

        drop(two);
        expire(&presence, GRACE - Duration::from_millis(1));
        assert_eq!(changes(&presence), []);
        let back = join(&presence, "ada");
        expire(&presence, GRACE);
        assert_eq!(changes(&presence), [("ada".to_owned(), true)], "she was never away");

        drop(back);
        expire(&presence, GRACE);
        assert_eq!(changes(&presence), [("ada".to_owned(), false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_recheck_the_grace_period_begins_when_the_client_can_be_back() {
        let presence = LocalPresence::default();
        join(&presence, "ada").await_return_from(Instant::now());
        expire(&presence, RETURN_SHORT + GRACE - Duration::from_millis(1));
        assert_eq!(changes(&presence), [("ada".to_owned(), true)]);
        expire(&presence, RETURN_SHORT + GRACE);
        assert_eq!(changes(&presence), [("ada".to_owned(), false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn users_have_the_grace_period_to_reconnect_after_a_restart() {
        let presence = LocalPresence::default();
        let _ada = join(&presence, "ada");
        let known = ["ada", "bob", "carl"].map(|user| (topic(), presence_user(user).user));
        assert_eq!(changes(&presence), [("ada".to_owned(), true)]);
        presence.lock().add_absent(known.into(), Instant::now() + GRACE);
        assert_eq!(changes(&presence), []);
        let _bob = join(&presence, "bob");
        expire(&presence, GRACE);
        assert_eq!(changes(&presence), [("bob".to_owned(), true), ("carl".to_owned(), false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_keeps_only_the_users_who_were_absent_in_it() {
        let presence = LocalPresence::default();
        let [ada, bob] = [join(&presence, "ada"), join(&presence, "bob")];
        changes(&presence);
        drop(ada);
        presence.keep_absent_until(Instant::now() + 2 * GRACE);
        drop(bob);
        expire(&presence, GRACE);
        assert_eq!(changes(&presence), [("bob".to_owned(), false)]);
        expire(&presence, 2 * GRACE);
        assert!(presence.lock().expire_next());
        presence.lock().add_absent(vec![(topic(), presence_user("ada").user)], Instant::now() + GRACE);
        assert_eq!(changes(&presence), [("ada".to_owned(), false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_comparison_visits_the_members_with_streams_in_batches() {
        let presence = LocalPresence::default();
        let mut guards: Vec<_> = (0..2_500).map(|number| join(&presence, &format!("{number:04}"))).collect();
        guards.drain(990..1_010);
        let (mut after, mut found) = (None, Vec::new());
        while found.is_empty() || after.is_some() {
            let (batch, last) = presence.lock().with_streams_after(after);
            found.push(batch.len());
            after = last;
        }
        assert_eq!(found, [990, 990, 500]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_newest_token_counts_until_its_client_leaves() {
        let presence = LocalPresence::default();
        let open =
            |issued| presence.join(presence_user("ada"), Some(Timestamp::from_millis(issued)), vec![topic()], GRACE);
        let shown = || presence.lock().members.values().map(|member| member.shown.issued_at.as_millis()).max();
        open(2).await_return_from(Instant::now());
        let _laptop = open(1);
        assert_eq!(shown(), Some(2), "the phone is about to reconnect");
        let phone = open(2);
        let _tablet = open(1);
        assert_eq!(shown(), Some(2));
        drop(phone);
        assert_eq!(shown(), Some(1));
    }

    #[tokio::test]
    async fn a_subscription_of_the_hub_ends_even_while_nobody_expires() {
        let presence = LocalPresence::default();
        drop(presence.join(presence_user("ada"), None, vec![TopicName::hub()], Duration::ZERO));
        assert_eq!(changes(&presence), [("ada".to_owned(), false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn members_leave_in_batches_and_after_those_who_join() {
        let presence = LocalPresence::default();
        let crowd =
            |name: &str| (0..1_500).map(|number| join(&presence, &format!("{name}{number}"))).collect::<Vec<_>>();
        let next = || {
            let (changes, has_more) = presence.lock().take_changes();
            let joins = changes.iter().filter(|(_, data)| data.is_some()).count();
            (joins, changes.len() - joins, has_more)
        };
        drop(crowd("absent"));
        assert_eq!([next(), next()], [(1_000, 0, true), (500, 0, false)]);
        let _present = crowd("present");
        expire(&presence, GRACE);
        assert_eq!(
            [next(), next(), next(), next()],
            [(1_000, 0, true), (500, 500, true), (0, 1_000, true), (0, 0, false)]
        );
    }
}
