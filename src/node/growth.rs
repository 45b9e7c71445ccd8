//! Counts the bytes and topics that are added through this node, so that a health warning about a nearly full cluster
//! can name the users and topics that fill it. The nodes exchange their counts only while there is such a warning.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::consensus::Consensus;
use crate::control::ClusterState;
use crate::domain::TopicName;
use crate::health::{Finding, Growth, Ranking};
use crate::state::TopicMessages;

/// The counts of added bytes and topics are halved this often, so that recent growth outweighs old growth.
const GROWTH_COUNT_HALF_LIFE: Duration = Duration::from_secs(6 * 3_600);

/// What a write would add to the cluster, as far as this node knows.
#[derive(Debug, Default)]
pub(crate) struct WriteGrowth {
    stored_bytes: Vec<(TopicName, usize)>,
    created_topics: BTreeSet<TopicName>,
}

#[derive(Debug)]
pub(crate) struct GrowthTracker {
    consensus: Consensus,
    recent: Mutex<RecentGrowth>,
}

#[derive(Debug)]
struct RecentGrowth {
    growth: Growth,
    last_halved_at: Instant,
}

impl WriteGrowth {
    pub(crate) fn bytes(&self) -> usize {
        self.stored_bytes.iter().map(|(_, bytes)| bytes).sum()
    }

    pub(crate) fn topics(&self) -> usize {
        self.created_topics.len()
    }
}

impl RecentGrowth {
    fn decayed_counts(&mut self) -> &mut Growth {
        while self.last_halved_at.elapsed() >= GROWTH_COUNT_HALF_LIFE {
            self.last_halved_at += GROWTH_COUNT_HALF_LIFE;
            for ranking in self.growth.rankings() {
                ranking.reduce(|_, sum| sum / 2);
            }
        }
        &mut self.growth
    }
}

impl GrowthTracker {
    pub(super) fn new(consensus: Consensus) -> Self {
        Self {
            consensus,
            recent: Mutex::new(RecentGrowth { growth: Growth::default(), last_halved_at: Instant::now() }),
        }
    }

    /// Estimates what a publish would add. Duplicates add no bytes, and neither do messages for a topic that retains
    /// nothing.
    pub(crate) fn estimate_growth(&self, parts: &[TopicMessages<'_>]) -> WriteGrowth {
        let mut addition = WriteGrowth::default();
        self.consensus.replica().read(|machine| {
            for &(topic, messages) in parts {
                if !machine.has_topic(topic) {
                    addition.created_topics.insert(topic.clone());
                }
                if let Some(bytes) = machine.new_message_bytes(topic, messages) {
                    addition.stored_bytes.push((topic.clone(), bytes));
                }
            }
        });
        addition
    }

    /// Counts the bytes and topics that a write has added, by user and by topic. `user` is `None` for a backend.
    pub(crate) fn record(&self, user: Option<&str>, addition: &WriteGrowth) {
        let mut recent = self.recent.lock();
        let growth = recent.decayed_counts();
        if let Some(user) = user {
            growth.bytes_by_user.add(user, addition.bytes() as u64);
            growth.topics_by_user.add(user, addition.topics() as u64);
        }

        for (topic, bytes) in &addition.stored_bytes {
            growth.bytes_by_topic.add(topic.as_str(), *bytes as u64);
        }
        for topic in &addition.created_topics {
            growth.topics_by_prefix.add(topic.as_str().split_inclusive(':').next().unwrap_or_default(), 1);
        }
    }

    /// Adds the users and topics that have grown most to this node's health warnings about a filling cluster. If any
    /// node has such a warning, returns this node's growth counts, which are sent to the other nodes.
    pub(super) fn add_causes_to_findings(&self, cluster: &ClusterState, findings: &mut [Finding]) -> Option<Growth> {
        let reports = cluster.others().filter_map(|member| member.report.as_deref());
        let reported = reports.clone().flat_map(|report| &report.findings);
        if !findings.iter().chain(reported).any(|finding| finding.code.is_about_growth()) {
            return None;
        }

        let mut own = self.recent.lock().decayed_counts().clone();
        self.cap_and_keep_largest_counts(&mut own);
        let mut all = own.clone();
        for growth in reports.filter_map(|report| report.growth.clone()) {
            all.merge(growth);
        }
        self.cap_and_keep_largest_counts(&mut all);

        for finding in findings.iter_mut().filter(|finding| finding.code.is_about_growth()) {
            finding.cause = all.cause(finding.code);
        }
        Some(own)
    }

    /// Caps each topic's growth at its current size, and keeps only the largest counts.
    fn cap_and_keep_largest_counts(&self, growth: &mut Growth) {
        let held = |name: &str| {
            let name = TopicName::parse(name).ok()?;
            Some(self.consensus.replica().read(|machine| machine.topic_info(&name))?.bytes)
        };
        growth.bytes_by_topic.reduce(|name, sum| sum.min(held(name).unwrap_or_default()));
        growth.rankings().into_iter().for_each(Ranking::keep_largest);
    }
}
