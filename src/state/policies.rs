//! Topic policies.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::Machine;
use super::outcome::{Outcome, Refusal, Reply};
use super::row_set::RowSet;
use crate::domain::{Expiry, Pattern, TopicName, TopicPolicy, TopicSettings};

/// Kept small, since each publish matches its topic against all policies.
pub const POLICIES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PolicyRow {
    pattern: Pattern,
    policy: TopicPolicy,
}

#[derive(Debug)]
pub(super) struct Policies(pub(super) RowSet<PolicyRow>);

impl Policies {
    pub(super) fn starting_at(next: u64) -> Self {
        Self(RowSet::starting_at(next))
    }

    fn row_id(&self, pattern: &Pattern) -> Option<u64> {
        self.0.iter().find(|(_, row)| row.pattern == *pattern).map(|(row_id, _)| row_id)
    }

    /// Adds a policy from the store. `false` if its pattern is taken, or its row id is invalid.
    pub(super) fn restore(&mut self, row_id: u64, row: PolicyRow) -> bool {
        self.row_id(&row.pattern).is_none() && self.0.restore(row_id, row)
    }
}

/// The initial settings of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NewTopic {
    pub(super) settings: TopicSettings,
    pub(super) expiry: Expiry,
}

impl Machine {
    pub(super) fn set_policy(&mut self, pattern: Pattern, policy: TopicPolicy) -> Outcome {
        let policies = &mut self.policies;
        if let Some(row_id) = policies.row_id(&pattern) {
            policies.0.replace(row_id, PolicyRow { pattern, policy });
            return Ok(Reply::PolicySet { is_new: false });
        }
        if policies.0.len() >= POLICIES_MAX {
            return Err(Refusal::PoliciesFull);
        }
        policies.0.insert(PolicyRow { pattern, policy });
        Ok(Reply::PolicySet { is_new: true })
    }

    pub(super) fn delete_policy(&mut self, pattern: &Pattern) -> Outcome {
        let row_id = self.policies.row_id(pattern).ok_or(Refusal::PolicyNotFound)?;
        self.policies.0.remove(row_id);
        Ok(Reply::PolicyDeleted)
    }

    /// The policy for topics of this name: the most specific one that matches.
    #[must_use]
    pub fn policy(&self, topic: &TopicName) -> Option<&TopicPolicy> {
        let matching = self.policies.0.values().filter(|row| row.pattern.matches(topic));
        matching.min_by(|one, other| specific_first(&one.pattern, &other.pattern)).map(|row| &row.policy)
    }

    /// All policies, sorted by pattern.
    #[must_use]
    pub fn policies(&self) -> Vec<(Pattern, TopicPolicy)> {
        let mut policies: Vec<_> = self.policies.0.values().map(|row| (row.pattern.clone(), row.policy)).collect();
        policies.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        policies
    }

    /// The settings for a new topic: `default`, overridden by the matching policy.
    pub(super) fn new_topic(&self, name: &TopicName, default: TopicSettings) -> NewTopic {
        let policy = self.policy(name).copied().unwrap_or_default();
        NewTopic { settings: policy.settings.applied_to(default), expiry: policy.expiry }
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
