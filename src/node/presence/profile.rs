//! Chooses the data that others see of a member with several tokens. The newest token wins, on whichever node it is
//! used.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::{LocalPresence, Membership, MembershipChange};
use crate::consensus::Consensus;
use crate::domain::{MemberData, NodeId, Timestamp};
use crate::node::Node;
use crate::rpc::Channel;

/// How long to wait for another node to say which token a member uses there. Without an answer, this node replicates
/// its own data for the member.
const PROFILE_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The member data that a user's token supplies for presence, and when that token was issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    /// The token's `iat`, or 0 without one.
    pub(super) issued_at: Timestamp,
    pub(super) data: Option<MemberData>,
}

/// Asks a node for the data and the issue time of the newest token that each of these members uses there.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct AskProfiles(Vec<Membership>);

impl Node {
    pub(crate) fn local_profiles(&self, AskProfiles(memberships): &AskProfiles) -> Vec<Option<Profile>> {
        let local = self.inner.presence.lock();
        memberships.iter().map(|membership| local.members.get(membership)?.newest_profile().cloned()).collect()
    }
}

/// Replaces a member's data in `changes` if another node has a newer token for that member.
pub(super) async fn prefer_newest_tokens(
    consensus: &Consensus,
    presence: &LocalPresence,
    changes: &mut [MembershipChange],
) {
    let mut questions = member_data_conflicts(consensus, changes);
    let calls = consensus.members_with_roles().into_iter().filter_map(|(node, member, _)| {
        let question = questions.remove(&node)?;
        let peer = consensus.peers().connect(&member.peer, Some(node), Channel::Status);
        Some(async move { (peer.ask(&question, PROFILE_REQUEST_TIMEOUT).await.unwrap_or_default(), question) })
    });

    let mut elsewhere: BTreeMap<Membership, Vec<Profile>> = BTreeMap::new();
    for (profiles, AskProfiles(memberships)) in join_all(calls.collect::<Vec<_>>()).await {
        for (membership, profile) in memberships.into_iter().zip(profiles) {
            elsewhere.entry(membership).or_default().extend(profile);
        }
    }

    for (membership, data) in changes {
        let Some(mut profiles) = elsewhere.remove(membership) else { continue };
        profiles.extend(presence.lock().members.get(membership).map(|member| member.shown_profile.clone()));
        if let Some(newest) = newest(&profiles) {
            *data = Some(newest.data.clone());
        }
    }
}

/// Finds the members whose replicated data `changes` would overwrite. They are grouped by the other nodes that they are
/// connected to, which may have a newer token.
fn member_data_conflicts(consensus: &Consensus, changes: &[MembershipChange]) -> BTreeMap<NodeId, AskProfiles> {
    let mut conflicts: BTreeMap<NodeId, AskProfiles> = BTreeMap::new();
    consensus.replica().read(|machine| {
        for (membership @ (topic, user), data) in changes {
            let Some((data, (listed, nodes))) = data.as_ref().zip(machine.member(topic, user)) else { continue };
            if data.as_ref() != listed {
                for node in nodes {
                    conflicts.entry(*node).or_default().0.push(membership.clone());
                }
            }
        }
    });
    conflicts.remove(&consensus.node());
    conflicts
}

/// Picks the newest profile. A later profile wins, unless its token's `iat` shows that it is older.
pub(super) fn newest<'a>(profiles: impl IntoIterator<Item = &'a Profile>) -> Option<&'a Profile> {
    profiles.into_iter().reduce(|newest, later| {
        let is_older = later.issued_at != Timestamp::default() && later.issued_at < newest.issued_at;
        if is_older { newest } else { later }
    })
}
