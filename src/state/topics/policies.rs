//! Topic policies.

use std::cmp::Ordering;

use serde::Serialize;

use super::topic::Topic;
use crate::domain::{AddedTopicSettings, Expiry, Pattern, TopicName, TopicPolicy, TopicSettings};
use crate::state::Machine;
use crate::state::log::codec::{self, CodecError};
use crate::state::log::outcome::{Outcome, Refusal, Reply};
use crate::state::persist::row_set::RowSet;

/// Kept small, since each publish matches its topic against all policies.
pub const POLICIES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct PolicyRow {
    pub(crate) pattern: Pattern,
    pub(crate) policy: TopicPolicy,
    #[serde(skip_serializing_if = "AddedTopicSettings::is_default")]
    pub(crate) added: AddedTopicSettings,
}

impl PolicyRow {
    pub(in crate::state) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode_extended(bytes).map(|((pattern, policy), added)| Self { pattern, policy, added })
    }
}

#[derive(Debug)]
pub(in crate::state) struct Policies(pub(in crate::state) RowSet<PolicyRow>);

impl Policies {
    pub(in crate::state) fn starting_at(next: u64) -> Self {
        Self(RowSet::starting_at(next))
    }

    fn row_id(&self, pattern: &Pattern) -> Option<u64> {
        self.0.iter().find(|(_, row)| row.pattern == *pattern).map(|(row_id, _)| row_id)
    }

    /// Adds a policy from the store. `false` if its pattern is taken, or its row id is invalid.
    pub(in crate::state) fn restore(&mut self, row_id: u64, row: PolicyRow) -> bool {
        self.row_id(&row.pattern).is_none() && self.0.restore(row_id, row)
    }
}

/// The initial settings of a topic.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct NewTopic {
    pub(in crate::state) settings: TopicSettings,
    pub(in crate::state) expiry: Expiry,
    pub(in crate::state) added: AddedTopicSettings,
}

impl Machine {
    pub(in crate::state) fn set_policy(&mut self, row: PolicyRow) -> Outcome {
        let policies = &mut self.policies;
        if let Some(row_id) = policies.row_id(&row.pattern) {
            policies.0.replace(row_id, row);
            return Ok(Reply::PolicySet { is_new: false });
        }
        if policies.0.len() >= POLICIES_MAX {
            return Err(Refusal::PoliciesFull);
        }
        policies.0.insert(row);
        Ok(Reply::PolicySet { is_new: true })
    }

    pub(in crate::state) fn delete_policy(&mut self, pattern: &Pattern) -> Outcome {
        let row_id = self.policies.row_id(pattern).ok_or(Refusal::PolicyNotFound)?;
        self.policies.0.remove(row_id);
        Ok(Reply::PolicyDeleted)
    }

    /// The policy for topics of this name: the most specific one that matches.
    #[must_use]
    pub fn policy(&self, topic: &TopicName) -> Option<&TopicPolicy> {
        self.policy_row(topic).map(|row| &row.policy)
    }

    fn policy_row(&self, topic: &TopicName) -> Option<&PolicyRow> {
        let matching = self.policies.0.values().filter(|row| row.pattern.matches(topic));
        matching.min_by(|one, other| specific_first(&one.pattern, &other.pattern))
    }

    /// All policies, sorted by pattern.
    #[must_use]
    pub fn policies(&self) -> Vec<(Pattern, TopicPolicy)> {
        self.policy_rows().into_iter().map(|row| (row.pattern, row.policy)).collect()
    }

    /// As [`Self::policies`], with all settings.
    pub(crate) fn policy_rows(&self) -> Vec<PolicyRow> {
        let mut rows: Vec<_> = self.policies.0.values().cloned().collect();
        rows.sort_unstable_by(|one, other| one.pattern.cmp(&other.pattern));
        rows
    }

    /// If the topic doesn't exist, the policy decides.
    pub(crate) fn added_settings(&self, name: &TopicName) -> AddedTopicSettings {
        let of_topic = self.topics.get(name).map(Topic::added_settings);
        of_topic.or_else(|| Some(self.policy_row(name)?.added.clone())).unwrap_or_default()
    }

    /// The settings for a new topic: `default`, overridden by the matching policy.
    pub(in crate::state) fn new_topic(&self, name: &TopicName, default: TopicSettings) -> NewTopic {
        let (policy, added) = self.policy_row(name).map(|row| (row.policy, row.added.clone())).unwrap_or_default();
        NewTopic { settings: policy.settings.applied_to(default), expiry: policy.expiry, added }
    }
}

/// Compares patterns that match the same topic: the first level that differs decides, text before `*` before `**`.
fn specific_first(one: &Pattern, other: &Pattern) -> Ordering {
    let wildcards = |pattern: &Pattern| {
        let levels = pattern.as_str().split(':');
        levels.map(|level| if matches!(level, "*" | "**") { level.len() } else { 0 }).collect::<Vec<_>>()
    };
    wildcards(one).cmp(&wildcards(other))
}
