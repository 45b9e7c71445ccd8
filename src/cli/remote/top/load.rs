//! The load of the cluster, computed from the last two status samples that a server sent.

use serde_json::{Value, json};

use crate::api::Open;
use crate::api::cluster::{NodeBody, RoleBody, StateBody};
use crate::api::feed::Sample;
use crate::api::topics::TopicBody;
use crate::cli::cluster::{role, state};
use crate::health::Counters;

#[derive(Debug)]
pub(super) struct Load {
    pub(super) now: Sample,
    before: Option<Sample>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) role: Open<RoleBody>,
    /// The role as text, which tells ephemeral nodes from other learners.
    pub(super) kind: String,
    pub(super) state: Open<StateBody>,
    /// The state as text, with how long the node has been down.
    pub(super) health: String,
    /// Time since its last response, if it doesn't respond.
    pub(super) since_contact_ms: Option<u64>,
    pub(super) lag: Option<u64>,
    /// CPU usage, from 0 to 1.
    pub(super) cpu: Option<f64>,
    pub(super) connections: Option<u64>,
    /// Messages applied per second.
    pub(super) rate: Option<f64>,
    pub(super) url: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Topic {
    pub(super) name: String,
    /// Messages published per second.
    pub(super) rate: Option<f64>,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// The number of subscribers on the node that sends the samples.
    pub(super) subscribers: usize,
}

/// Sort order of topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sort {
    #[default]
    Rate,
    Messages,
    Bytes,
    Subscribers,
    Name,
}

impl Sort {
    const ALL: [Self; 5] = [Self::Rate, Self::Messages, Self::Bytes, Self::Subscribers, Self::Name];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Rate => "rate",
            Self::Messages => "messages",
            Self::Bytes => "bytes",
            Self::Subscribers => "subscribers",
            Self::Name => "name",
        }
    }

    /// Advances by `by`, wrapping around.
    pub(super) fn step(self, by: usize) -> Self {
        let here = Self::ALL.iter().position(|sort| *sort == self).unwrap_or_default();
        Self::ALL.get((here + by) % Self::ALL.len()).copied().unwrap_or_default()
    }

    pub(super) fn step_back(self) -> Self {
        self.step(Self::ALL.len() - 1)
    }
}

impl Load {
    pub(super) fn new(now: Sample, last: Option<Self>) -> Self {
        Self { now, before: last.map(|last| last.now) }
    }

    /// Whether there are two samples of the same node.
    pub(super) fn has_rates(&self) -> bool {
        self.seconds().is_some()
    }

    /// The publish rate of the whole cluster.
    pub(super) fn messages_per_second(&self) -> Option<f64> {
        self.rate(|counters| counters.position)
    }

    /// The delivery rate of the node that sends the samples.
    pub(super) fn deliveries_per_second(&self) -> Option<f64> {
        self.rate(|counters| counters.deliveries)
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        let node = |node: &NodeBody| {
            let prev = self.before.iter().flat_map(|before| &before.cluster.nodes).find(|prev| prev.id == node.id);
            let rate = prev.and_then(|prev| self.per_second(prev.applied, node.applied));
            Node {
                id: node.id,
                role: node.role.clone(),
                kind: role(node),
                state: node.state.clone(),
                health: state(node),
                since_contact_ms: node.silent_ms,
                lag: node.lag,
                // `lag` is `None` if the node doesn't respond. Its other figures are then stale, and are left out.
                cpu: node.lag.and(node.cpu),
                connections: node.lag.and(Some(node.connections)),
                rate: node.lag.and(rate),
                url: node.client_url.clone(),
            }
        };
        self.now.cluster.nodes.iter().map(node).collect()
    }

    /// The sampled topics in this order. A sample may contain only some of the cluster's topics.
    pub(super) fn topics(&self, sort: Sort) -> Vec<Topic> {
        let topic = |topic: &TopicBody| {
            let prev = self.before.iter().flat_map(|before| &before.topics).find(|prev| prev.name == topic.name);
            Topic {
                name: topic.name.clone(),
                // A topic that the earlier sample lacks counts as new, so its sequence numbers began at 1.
                rate: self.per_second(prev.map_or(1, |prev| prev.next_seq), topic.next_seq),
                messages: topic.messages,
                bytes: topic.bytes,
                subscribers: topic.subscribers,
            }
        };
        let mut topics: Vec<Topic> = self.now.topics.iter().map(topic).collect();

        // The server sends topics sorted by name. The sorts below are stable, so ties stay in that order.
        match sort {
            Sort::Rate => topics.sort_by(|a, b| b.rate.unwrap_or_default().total_cmp(&a.rate.unwrap_or_default())),
            Sort::Messages => topics.sort_by_key(|topic| std::cmp::Reverse(topic.messages)),
            Sort::Bytes => topics.sort_by_key(|topic| std::cmp::Reverse(topic.bytes)),
            Sort::Subscribers => topics.sort_by_key(|topic| std::cmp::Reverse(topic.subscribers)),
            Sort::Name => {}
        }
        topics
    }

    pub(super) fn to_json(&self, sort: Sort, topics_max: usize) -> Value {
        let nodes: Vec<Value> = self
            .nodes()
            .into_iter()
            .map(|Node { id, role, state, since_contact_ms, lag, cpu, connections, rate, url, .. }| {
                json!({
                    "id": id, "role": role, "state": state, "silentMs": since_contact_ms, "lag": lag, "cpu": cpu,
                    "connections": connections,
                    "messagesPerSecond": rate, "clientUrl": url,
                })
            })
            .collect();

        let topics: Vec<Value> = self
            .topics(sort)
            .into_iter()
            .take(topics_max)
            .map(|Topic { name, rate, messages, bytes, subscribers }| {
                json!({
                    "name": name, "messagesPerSecond": rate, "messages": messages, "bytes": bytes,
                    "subscribers": subscribers,
                })
            })
            .collect();

        let cluster = &self.now.cluster;
        json!({
            "cluster": cluster.cluster,
            "term": cluster.term,
            "leader": cluster.leader,
            "node": cluster.node,
            "messagesPerSecond": self.messages_per_second(),
            "deliveriesPerSecond": self.deliveries_per_second(),
            "streams": self.now.node.streams,
            "nodes": nodes,
            "topicCount": self.now.topic_count,
            "topics": topics,
        })
    }

    /// A counter's increase per second.
    fn rate(&self, counter: fn(&Counters) -> u64) -> Option<f64> {
        self.per_second(counter(&self.before.as_ref()?.node), counter(&self.now.node))
    }

    fn per_second(&self, before: u64, now: u64) -> Option<f64> {
        #[expect(clippy::cast_precision_loss, reason = "shown with three digits")]
        let increase = now.saturating_sub(before) as f64;
        Some(increase / self.seconds()?)
    }

    /// Time between the two samples, if the same node has sent both without a restart.
    fn seconds(&self) -> Option<f64> {
        let before = self.before.as_ref()?;
        if before.cluster.node != self.now.cluster.node {
            return None;
        }

        let ms = self.now.time_ms.checked_sub(before.time_ms).filter(|ms| *ms > 0)?;
        Some(std::time::Duration::from_millis(ms).as_secs_f64())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::cli::health;

    /// A cluster of two nodes, of which the second is down, with `messages` in topic `a`.
    fn sample(source: u64, seconds: u64, messages: u64) -> Sample {
        let topic = |name: &str, messages: u64, bytes: u64, subscribers: u64| {
            json!({
                "name": name, "firstSeq": 1, "nextSeq": messages + 1, "messages": messages, "bytes": bytes,
                "subscribers": subscribers, "retention": {}, "presence": false, "createdAt": "",
            })
        };
        let sample = json!({
            "timeMs": seconds * 1_000,
            "cluster": {
                "cluster": "c", "node": source, "leader": 1, "term": 3,
                "format": { "version": 12, "oldestRelease": "0.11.0" },
                "nodes": [
                    { "id": 1, "role": "leader", "state": "up", "applied": messages + 5, "lag": 0, "cpu": 0.25,
                      "connections": 7, "clientUrl": "http://a:1", "cores": 2, "version": "1" },
                    { "id": 2, "role": "follower", "state": "down", "silentMs": 61_000, "applied": 5,
                      "connections": 0, "clientUrl": "http://b:1", "cores": 0, "version": "" },
                ],
            },
            "topics": [topic("a", messages, 10 * messages, 1), topic("b", 5, 1_000_000, 2)],
            "topicCount": 2,
            "node": { "position": messages + 5, "deliveries": 3 * messages, "streams": 3 },
            "load": { "deliveries": 450.0, "streams": 5 },
        });
        let mut sample: Sample = serde_json::from_value(sample).expect("a sample");
        sample.cluster.health = Some(health::tests::report(&sample.cluster));
        sample
    }

    pub(in crate::cli::remote::top) fn load() -> Load {
        Load { now: sample(1, 12, 300), before: Some(sample(1, 10, 100)) }
    }

    #[test]
    fn rates_need_two_samples_of_the_same_node() {
        let load = load();
        assert_eq!((load.messages_per_second(), load.deliveries_per_second()), (Some(100.0), Some(300.0)));
        let rates: Vec<_> = load.nodes().iter().map(|node| node.rate).collect();
        assert_eq!(rates, [Some(100.0), None], "one is down");
        let load = Load::new(sample(2, 13, 400), Some(load));
        assert!(!load.has_rates() && load.topics(Sort::Rate).iter().all(|topic| topic.rate.is_none()));
        let load = Load::new(sample(2, 1, 500), Some(load));
        assert!(!load.has_rates(), "it has started again");
    }

    #[test]
    fn topics_can_be_sorted_by_any_column() {
        let load = load();
        let names = |sort| load.topics(sort).into_iter().map(|topic| topic.name).collect::<String>();
        let mut sort = Sort::default();
        let mut seen = Vec::new();
        for _ in 0..5 {
            seen.push((sort.name(), names(sort)));
            assert_eq!(sort.step(1).step_back(), sort);
            sort = sort.step(1);
        }
        let expected = [("rate", "ab"), ("messages", "ab"), ("bytes", "ba"), ("subscribers", "ba"), ("name", "ab")];
        assert_eq!(seen, expected.map(|(name, order)| (name, order.to_owned())));
        assert_eq!(sort, Sort::Rate);
    }
}
