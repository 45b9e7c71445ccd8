//! Topic policies.

use crate::domain::{DefaultSettings, Ending, POLICIES_MAX, Pattern, TopicName, TopicPolicy, TopicSettings};
use crate::state::log::{Outcome, Refusal, Reply};
use crate::state::persist::row_set::RowSet;
use crate::state::{FormatVersion, Machine};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PolicyRow {
    pub(crate) pattern: Pattern,
    pub(crate) policy: TopicPolicy,
}

#[derive(Debug)]
pub(in crate::state) struct Policies(pub(in crate::state) RowSet<PolicyRow>);

impl Policies {
    pub(in crate::state) fn starting_at(next_row_id: u64) -> Self {
        Self(RowSet::starting_at(next_row_id))
    }

    fn row_id(&self, pattern: &Pattern) -> Option<u64> {
        self.0.iter().find(|(_, row)| row.pattern == *pattern).map(|(row_id, _)| row_id)
    }

    /// Adds a policy from the store. `false` if its pattern is taken, or its row id is invalid.
    pub(in crate::state) fn restore(&mut self, row_id: u64, row: PolicyRow) -> bool {
        self.row_id(&row.pattern).is_none() && self.0.restore(row_id, row)
    }
}

impl Machine {
    pub(in crate::state) fn set_policy(&mut self, row: PolicyRow) -> Outcome {
        self.check_policy_quota(&row.pattern)?;
        if row.policy.settings.presence == Some(true) {
            // Readers of matching topics that don't exist yet become members, so the nodes must report them.
            self.presence.request_full_report();
        }

        let policies = &mut self.policies;
        if let Some(row_id) = policies.row_id(&row.pattern) {
            policies.0.replace(row_id, row);
            return Ok(Reply::PolicySet { is_new: false });
        }
        policies.0.insert(row);
        Ok(Reply::PolicySet { is_new: true })
    }

    pub(in crate::state) fn check_policy_quota(&self, pattern: &Pattern) -> Result<(), Refusal> {
        let has_room = self.policies.0.len() < POLICIES_MAX || self.policies.row_id(pattern).is_some();
        if has_room { Ok(()) } else { Err(Refusal::PoliciesFull) }
    }

    pub(in crate::state) fn delete_policy(&mut self, pattern: &Pattern) -> Outcome {
        let row_id = self.policies.row_id(pattern).ok_or(Refusal::PolicyNotFound)?;
        self.policies.0.remove(row_id);
        Ok(Reply::PolicyDeleted)
    }

    /// The policy for topics of this name: the most specific one that matches.
    pub(crate) fn policy_for(&self, topic: &TopicName) -> Option<&TopicPolicy> {
        let matching = self.policies.0.values().filter(|row| row.pattern.matches(topic));
        matching.min_by(|one, other| one.pattern.cmp_specificity(&other.pattern)).map(|row| &row.policy)
    }

    /// Whether exactly this pattern has a policy that is equivalent to `policy`.
    pub(crate) fn has_policy(&self, pattern: &Pattern, policy: &TopicPolicy) -> bool {
        self.policies.0.values().any(|row| row.pattern == *pattern && row.policy.is_equivalent(policy))
    }

    /// All policies, sorted by pattern.
    pub(crate) fn policy_rows(&self) -> Vec<PolicyRow> {
        let mut rows: Vec<_> = self.policies.0.values().cloned().collect();
        rows.sort_unstable_by(|one, other| one.pattern.cmp(&other.pattern));
        rows
    }

    /// The settings for who may end a topic, and after how long it ends when idle. For a topic that doesn't exist, they
    /// come from its policy.
    pub(crate) fn topic_end_settings(&self, name: &TopicName) -> Ending {
        let of_topic = self.topics.get(name).map(|topic| topic.settings.end);
        of_topic.unwrap_or_else(|| self.new_topic_settings(name, DefaultSettings::default()).end)
    }

    /// The settings for a new topic: `default`, overridden by the matching policy.
    pub(in crate::state) fn new_topic_settings(&self, name: &TopicName, default: DefaultSettings) -> TopicSettings {
        // The check of the format is for replay, and for nodes of the previous release.
        let default_age_seconds = (self.format >= FormatVersion::V12).then_some(default.retention.max_age_seconds);
        let default = TopicSettings { default_age_seconds, ..default.into() };
        self.policy_for(name).map(|policy| policy.settings.applied_to(&default)).unwrap_or(default)
    }
}
