//! The load of the cluster, computed from the last two status samples that a server sent.

use serde_json::{Value, json};

use crate::cli::cluster::state;

#[derive(Debug, Default)]
pub(super) struct Load {
    now: Option<Value>,
    before: Option<Value>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) role: String,
    pub(super) state: String,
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
    /// Only on the node that sends the samples.
    pub(super) subscribers: u64,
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
    pub(super) fn record(&mut self, sample: Value) {
        self.before = self.now.replace(sample);
    }

    /// Whether there are two samples of the same node.
    pub(super) fn has_rates(&self) -> bool {
        self.seconds().is_some()
    }

    pub(super) fn cluster(&self) -> &Value {
        self.now.as_ref().map_or(&Value::Null, |now| &now["cluster"])
    }

    /// The id of the node that sends the samples.
    pub(super) fn source(&self) -> &Value {
        &self.cluster()["node"]
    }

    /// A counter of the node that sends the samples.
    pub(super) fn count(&self, name: &str) -> u64 {
        node_metric(self.now.as_ref(), name)
    }

    /// A counter's increase per second. `position` counts the messages of the whole cluster.
    pub(super) fn rate(&self, name: &str) -> Option<f64> {
        self.per_second(node_metric(self.before.as_ref(), name), self.count(name))
    }

    /// The load of all nodes together. Null if the server is too old to report it.
    pub(super) fn total(&self) -> &Value {
        self.now.as_ref().map_or(&Value::Null, |now| &now["load"])
    }

    /// The number of topics in the cluster. A sample may contain only some of them.
    pub(super) fn topic_count(&self) -> u64 {
        self.now.as_ref().and_then(|now| now["topicCount"].as_u64()).unwrap_or_default()
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        let before = list(self.before.as_ref().map(|before| &before["cluster"]), "nodes");
        let node = |node: &Value| {
            let prev = before.iter().find(|prev| prev["id"] == node["id"]);
            let rate = prev.and_then(|prev| self.per_second(number(prev, "applied"), number(node, "applied")));
            let text = |name: &str| node[name].as_str().unwrap_or_default().to_owned();
            let lag = node["lag"].as_u64();
            Node {
                id: number(node, "id"),
                role: text("role"),
                state: text("state"),
                health: state(node),
                since_contact_ms: node["silentMs"].as_u64(),
                lag,
                // Out of date if the node doesn't respond, in which case it has no lag.
                cpu: node["cpu"].as_f64().filter(|_| lag.is_some()),
                connections: node["connections"].as_u64().filter(|_| lag.is_some()),
                rate: rate.filter(|_| lag.is_some()),
                url: text("clientUrl"),
            }
        };
        list(Some(self.cluster()), "nodes").iter().map(node).collect()
    }

    pub(super) fn topics(&self, sort: Sort) -> Vec<Topic> {
        let before = list(self.before.as_ref(), "topics");
        let topic = |topic: &Value| {
            let prev = before.iter().find(|prev| prev["name"] == topic["name"]);
            Topic {
                name: topic["name"].as_str().unwrap_or_default().to_owned(),
                // A new topic starts at 1.
                rate: self.per_second(prev.map_or(1, |prev| number(prev, "nextSeq")), number(topic, "nextSeq")),
                messages: number(topic, "messages"),
                bytes: number(topic, "bytes"),
                subscribers: number(topic, "subscribers"),
            }
        };
        let mut topics: Vec<Topic> = list(self.now.as_ref(), "topics").iter().map(topic).collect();
        // They arrive sorted by name, which the stable sort keeps for equal values.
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
            .map(|Node { id, role, state, health: _, since_contact_ms, lag, cpu, connections, rate, url }| {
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
        json!({
            "cluster": self.cluster()["cluster"],
            "term": self.cluster()["term"],
            "leader": self.cluster()["leader"],
            "node": self.source(),
            "messagesPerSecond": self.rate("position"),
            "deliveriesPerSecond": self.rate("deliveries"),
            "streams": self.count("streams"),
            "nodes": nodes,
            "topicCount": self.topic_count(),
            "topics": topics,
        })
    }

    fn per_second(&self, before: u64, now: u64) -> Option<f64> {
        #[expect(clippy::cast_precision_loss, reason = "shown with three digits")]
        let increase = now.saturating_sub(before) as f64;
        Some(increase / self.seconds()?)
    }

    /// Time between the two samples, if the same node has sent both without a restart.
    fn seconds(&self) -> Option<f64> {
        let (now, before) = (self.now.as_ref()?, self.before.as_ref()?);
        let time_ms = |sample: &Value| sample["timeMs"].as_u64();
        let is_same_node = now["cluster"]["node"] == before["cluster"]["node"];
        let ms = time_ms(now)?.checked_sub(time_ms(before)?).filter(|ms| *ms > 0 && is_same_node)?;
        Some(std::time::Duration::from_millis(ms).as_secs_f64())
    }
}

fn node_metric(sample: Option<&Value>, name: &str) -> u64 {
    sample.map_or(0, |sample| number(&sample["node"], name))
}

fn list<'a>(object: Option<&'a Value>, name: &str) -> &'a [Value] {
    object.and_then(|object| object[name].as_array()).map(Vec::as_slice).unwrap_or_default()
}

fn number(object: &Value, name: &str) -> u64 {
    object[name].as_u64().unwrap_or_default()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A cluster of two nodes, of which the second is down, with `messages` in topic `a`.
    pub(in crate::cli::remote::top) fn sample(source: u64, seconds: u64, messages: u64) -> Value {
        json!({
            "timeMs": seconds * 1_000,
            "cluster": {
                "cluster": "c", "node": source, "leader": 1, "term": 3,
                "nodes": [
                    { "id": 1, "role": "leader", "state": "up", "applied": messages + 5, "lag": 0, "cpu": 0.25,
                      "connections": 7, "clientUrl": "http://a:1" },
                    { "id": 2, "role": "follower", "state": "down", "silentMs": 61_000, "applied": 5, "connections": 0, "clientUrl": "http://b:1" },
                ],
            },
            "topics": [
                { "name": "a", "nextSeq": messages + 1, "messages": messages, "bytes": 10 * messages, "subscribers": 1 },
                { "name": "b", "nextSeq": 6, "messages": 5, "bytes": 1_000_000, "subscribers": 2 },
            ],
            "topicCount": 2,
            "node": { "position": messages + 5, "deliveries": 3 * messages, "streams": 3 },
        })
    }

    pub(in crate::cli::remote::top) fn load() -> Load {
        let mut load = Load::default();
        load.record(sample(1, 10, 100));
        load.record(sample(1, 12, 300));
        load
    }

    #[test]
    fn rates_need_two_samples_of_the_same_node() {
        let mut load = load();
        assert_eq!((load.rate("position"), load.rate("deliveries")), (Some(100.0), Some(300.0)));
        let rates: Vec<_> = load.nodes().iter().map(|node| node.rate).collect();
        assert_eq!(rates, [Some(100.0), None], "one is down");
        load.record(sample(2, 13, 400));
        assert!(!load.has_rates() && load.topics(Sort::Rate).iter().all(|topic| topic.rate.is_none()));
        load.record(sample(2, 1, 500));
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
