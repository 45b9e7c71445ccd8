//! Presence: reports the users with streams on this node to the cluster.
//!
//! A user is a member of the topics that their streams select by name ([`LocalPresence`]). Changes go to the log in
//! batches, one entry for each interval in which there are any. After the last stream of a user ends, they stay a member
//! for a *grace period*, since a page that is reloaded or moves to another node is back within it.
//!
//! The replicated state records which node reported each member. A node reconciles that with its own streams
//! periodically, and when the state signals that they may differ. So after a restart it removes the users that have not
//! reconnected in time, and it reports all its users again if the cluster considered it lost.
//!
//! When the grace period runs, and what happens to the members of a lost node, is up to [`self::grace`].

pub(super) mod grace;
pub(super) mod isolation;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::Instant;
use tracing::warn;

use self::grace::RETURN_SHORT;
use super::{Node, ticker};
use crate::domain::{MemberData, Timestamp, TopicName, UserId};
use crate::state::{FormatVersion, Machine, Roster, UserStatus};

/// How often changes are reported.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum members per log entry: a bit more than a megabyte if all have the largest data.
const BATCH_MAX: usize = 1_000;

/// Timeout for writing one entry.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often all members are compared with the state, even if it reports no difference: members that exceeded a limit may
/// fit in now, and the state may have been replaced by a snapshot.
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);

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
    /// The memberships to report, if the state doesn't agree.
    changed: BTreeSet<Membership>,
}

#[derive(Debug, Default)]
struct LocalMember {
    /// The data of each open stream, oldest first.
    streams: Vec<Option<MemberData>>,
    /// That of the newest stream, or of the last one to close.
    data: Option<MemberData>,
    expires: Option<Instant>,
}

/// Keeps a user present in the topics of one stream.
#[derive(Debug)]
pub(super) struct PresenceGuard {
    presence: LocalPresence,
    user: UserId,
    data: Option<MemberData>,
    topics: Vec<TopicName>,
    grace: Duration,
    /// The grace period begins no sooner.
    back_by: Instant,
}

/// The desired state of a membership: the member's data, or `None` if they have left.
type Change = (Membership, Option<Option<MemberData>>);

impl LocalPresence {
    /// Marks a user as present until the guard is dropped and the grace period has passed.
    pub(super) fn join(&self, presence_user: PresenceUser, topics: Vec<TopicName>, grace: Duration) -> PresenceGuard {
        let PresenceUser { user, data } = presence_user;
        let mut members = self.lock();
        for topic in &topics {
            members.add_stream((topic.clone(), user.clone()), data.clone());
        }
        drop(members);
        PresenceGuard { presence: self.clone(), user, data, topics, grace, back_by: Instant::now() }
    }

    /// Removes members whose grace period is over.
    pub(super) fn expire(&self, now: Instant) {
        let LocalMembers { members, expiring, changed } = &mut *self.lock();
        while expiring.first().is_some_and(|(expires, _)| *expires <= now)
            && let Some((_, membership)) = expiring.pop_first()
        {
            members.remove(&membership);
            changed.insert(membership);
        }
    }

    /// Lets none of the members that have no stream now expire before this time.
    pub(super) fn keep_absent_until(&self, until: Instant) {
        let LocalMembers { members, expiring, .. } = &mut *self.lock();
        while expiring.first().is_some_and(|(expires, _)| *expires < until)
            && let Some((_, membership)) = expiring.pop_first()
        {
            if let Some(member) = members.get_mut(&membership) {
                member.expires = Some(until);
            }
            expiring.insert((until, membership));
        }
    }

    fn lock(&self) -> MutexGuard<'_, LocalMembers> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl PresenceGuard {
    /// For a stream that the node ends at this time: as after a fault, the grace period begins when its client can be back.
    pub(super) fn await_return_from(&mut self, end: Instant) {
        self.back_by = end + RETURN_SHORT;
    }
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        let expires = Instant::now().max(self.back_by) + self.grace;
        let mut members = self.presence.lock();
        for topic in self.topics.drain(..) {
            members.remove_stream((topic, self.user.clone()), self.data.as_ref(), expires);
        }
    }
}

impl LocalMembers {
    fn add_stream(&mut self, membership: Membership, data: Option<MemberData>) {
        let member = self.members.entry(membership.clone()).or_default();
        member.streams.push(data.clone());
        member.data = data;
        if let Some(expires) = member.expires.take() {
            self.expiring.remove(&(expires, membership.clone()));
        }
        self.changed.insert(membership);
    }

    fn remove_stream(&mut self, membership: Membership, data: Option<&MemberData>, expires: Instant) {
        let Some(member) = self.members.get_mut(&membership) else { return };
        if let Some(at) = member.streams.iter().position(|stream| stream.as_ref() == data) {
            member.streams.remove(at);
        }
        match member.streams.last() {
            None => {
                member.expires = Some(expires);
                self.expiring.insert((expires, membership));
            }
            Some(newest) if *newest != member.data => {
                member.data.clone_from(newest);
                self.changed.insert(membership);
            }
            Some(_) => {}
        }
    }

    /// Compares the local members with those that the replicated state lists for this node. Their data is not compared:
    /// for a user with streams on several nodes, the last report wins.
    fn compare(&mut self, known: &BTreeSet<Membership>, expires: Instant) {
        let is_missing = |(membership, member): &(&Membership, &LocalMember)| {
            !member.streams.is_empty() && !known.contains(*membership)
        };
        self.changed.extend(self.members.iter().filter(is_missing).map(|(membership, _)| membership.clone()));
        for membership in known {
            // One that has changed has expired, and is yet to be reported.
            if !self.members.contains_key(membership) && !self.changed.contains(membership) {
                let member = LocalMember { expires: Some(expires), ..LocalMember::default() };
                self.members.insert(membership.clone(), member);
                self.expiring.insert((expires, membership.clone()));
            }
        }
    }

    /// For a topic whose members the state has dropped, or had no place for.
    fn report_again(&mut self, topic: TopicName) {
        let first = (topic, UserId::parse(" ").expect("the least of all ids"));
        let members = self.members.range(&first..).take_while(|((topic, _), _)| *topic == first.0);
        self.changed
            .extend(members.filter(|(_, member)| !member.streams.is_empty()).map(|(membership, _)| membership.clone()));
    }

    /// For members who have left another node, whose data the state may still have. `None`: for all.
    fn report_data_again(&mut self, memberships: Option<Vec<Membership>>) {
        let memberships = memberships.unwrap_or_else(|| self.members.keys().cloned().collect());
        let has_stream =
            |membership: &Membership| self.members.get(membership).is_some_and(|member| !member.streams.is_empty());
        self.changed.extend(memberships.into_iter().filter(has_stream));
    }

    /// The next batch to report.
    fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        while changes.len() < BATCH_MAX
            && let Some(membership) = self.changed.pop_first()
        {
            let data = self.members.get(&membership).map(|member| member.data.clone());
            changes.push((membership, data));
        }
        changes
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
        self.held_until(FormatVersion::MISSING_TOPICS).is_none()
            && self
                .inner
                .consensus
                .replica()
                .read(|machine| self.inner.settings.new_topics.give_presence(machine, topic))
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

    /// Keeps the state up to date with the members on this node.
    pub(super) async fn report_presence(self) {
        if !self.wait_until_serving().await {
            return;
        }
        let replica = self.inner.consensus.replica();
        let mut ticks = ticker(REPORT_INTERVAL);
        let mut compared: Option<(u64, Instant)> = None;
        let mut partial_leaves = 0;
        while self.inner.stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let now = Instant::now();
            let (resets, topics) = replica.read(|machine| {
                (machine.presence_resets(), compared.and_then(|(seen, _)| machine.topics_reset_since(seen)))
            });
            match compared.zip(topics) {
                Some(((_, at), topics)) if now.duration_since(at) < COMPARE_INTERVAL => {
                    compared = Some((resets, at));
                    topics.into_iter().for_each(|topic| self.inner.presence.lock().report_again(topic));
                }
                Some(_) | None => {
                    let back_by = if compared.is_none() { self.back_after_start().await } else { now };
                    compared = Some((resets, now));
                    let known = self.reported_members().await;
                    self.inner.presence.lock().compare(&known, back_by + self.inner.settings.presence_grace);
                }
            }
            let partly_left = replica
                .read(|machine| machine.partly_left_since(mem::replace(&mut partial_leaves, machine.partial_leaves())));
            self.inner.presence.lock().report_data_again(partly_left);
            loop {
                let changes = self.inner.presence.lock().take_changes();
                if changes.is_empty() {
                    break;
                }
                match self.report(&changes).await {
                    Ok(0) => self.inner.presence_reports.send_replace(()),
                    Ok(skipped) => warn!(passed_over = skipped, "presence limit reached, users not recorded"),
                    // Reported again at the next tick, which does no harm if it was written.
                    Err(_) => {
                        let changed = changes.into_iter().map(|(membership, _)| membership);
                        self.inner.presence.lock().changed.extend(changed);
                        break;
                    }
                }
            }
        }
    }

    /// The members that the state lists for this node. Read in steps, between which entries can be applied.
    async fn reported_members(&self) -> BTreeSet<Membership> {
        let (consensus, mut members, mut row) = (&self.inner.consensus, BTreeSet::new(), 0);
        loop {
            let page: Vec<_> = consensus.replica().read(|machine| {
                let page = machine.presence_entries_from(consensus.node(), row).take(BATCH_MAX);
                page.map(|(next, topic, user)| (next, (topic.clone(), user.clone()))).collect()
            });
            let Some((next, _)) = page.last() else { return members };
            row = *next;
            members.extend(page.into_iter().map(|(_, membership)| membership));
            yield_now().await;
        }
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
        presence.join(presence_user(user), vec![topic()], GRACE)
    }

    /// The users to report, and whether each is present.
    fn changes(presence: &LocalPresence) -> Vec<(String, bool)> {
        let changes = presence.lock().take_changes();
        changes.into_iter().map(|((_, user), data)| (user.to_string(), data.is_some())).collect()
    }

    fn expire(presence: &LocalPresence, after: Duration) {
        presence.expire(Instant::now() + after);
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
        let known = BTreeSet::from(["ada", "bob", "carl"].map(|user| (topic(), presence_user(user).user)));
        assert_eq!(changes(&presence), [("ada".to_owned(), true)]);
        presence.lock().compare(&known, Instant::now() + GRACE);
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
        presence.lock().compare(&BTreeSet::from([(topic(), presence_user("ada").user)]), Instant::now() + GRACE);
        assert_eq!(changes(&presence), [("ada".to_owned(), false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn users_that_are_missing_in_the_state_are_reported_again() {
        let presence = LocalPresence::default();
        let _ada = join(&presence, "ada");
        let bob = join(&presence, "bob");
        changes(&presence);
        drop(bob);
        presence.lock().compare(&BTreeSet::new(), Instant::now() + GRACE);
        assert_eq!(changes(&presence), [("ada".to_owned(), true)]);
    }
}
