//! Tracks which users and topics have added the most data, so that findings about a nearly full cluster can name them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::FindingCode;
use super::finding::format_bytes;

/// The maximum number of names (of users or topics) that a `Ranking` tracks. A name that accounts for more than
/// `2 / COUNTED_MAX` of the total amount is never dropped.
const COUNTED_MAX: usize = 256;

/// The most names that a finding takes from one ranking.
const NAMED_MAX: usize = 5;

/// The bytes and topics that were added through one node or, after merging, through all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Growth {
    pub(crate) bytes_by_user: Ranking,
    pub(crate) bytes_by_topic: Ranking,
    pub(crate) topics_by_user: Ranking,
    /// New topics, counted by the first level of their names.
    pub(crate) topics_by_prefix: Ranking,
}

/// Tracks the names with the largest totals in fixed memory, with the Misra–Gries algorithm. Each stored sum is a lower
/// bound for the name's true total.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ranking(BTreeMap<String, u64>);

impl FindingCode {
    /// Whether a finding with this code lists, in its `cause`, the users and topics that have added the most data.
    pub(crate) fn is_about_growth(self) -> bool {
        matches!(self, Self::TotalLimit | Self::DiskLow | Self::PublishesRefused | Self::TopicLimit)
    }
}

impl Growth {
    pub(crate) fn rankings(&mut self) -> [&mut Ranking; 4] {
        [&mut self.bytes_by_user, &mut self.bytes_by_topic, &mut self.topics_by_user, &mut self.topics_by_prefix]
    }

    pub(crate) fn merge(&mut self, mut other: Self) {
        for (own, other) in self.rankings().into_iter().zip(other.rankings()) {
            for (name, amount) in &other.0 {
                own.add(name, *amount);
            }
        }
    }

    /// The cause for a finding that is [about growth](FindingCode::is_about_growth). `None` if nothing was added.
    pub(crate) fn cause(&self, code: FindingCode) -> Option<String> {
        let lists = if code == FindingCode::TopicLimit {
            let count = |count: u64| count.to_string();
            [
                self.topics_by_user.describe("users who created the most topics", count),
                self.topics_by_prefix.describe("most new topics begin with", count),
            ]
        } else {
            [
                self.bytes_by_user.describe("users who stored the most", format_bytes),
                self.bytes_by_topic.describe("topics that grew most", format_bytes),
            ]
        };
        lists.into_iter().flatten().reduce(|users, topics| format!("{users}; {topics}"))
    }
}

impl Ranking {
    pub(crate) fn add(&mut self, name: &str, amount: u64) {
        if let Some(sum) = self.0.get_mut(name) {
            *sum = sum.saturating_add(amount);
        } else if amount > 0 {
            self.0.insert(name.to_owned(), amount);
        }

        // Subtracting the median from every sum drops at least half of the names.
        if self.0.len() > COUNTED_MAX {
            let mut sums: Vec<u64> = self.0.values().copied().collect();
            let median = *sums.select_nth_unstable(COUNTED_MAX / 2).1;
            self.reduce(|_, sum| sum.saturating_sub(median));
        }
    }

    /// Replaces each sum with the result of `remaining`, and drops the names whose sum becomes zero.
    pub(crate) fn reduce(&mut self, remaining: impl Fn(&str, u64) -> u64) {
        self.0.retain(|name, sum| {
            *sum = remaining(name, *sum);
            *sum > 0
        });
    }

    pub(crate) fn keep_largest(&mut self) {
        self.0 = self.largest().map(|(name, sum)| (name.clone(), *sum)).collect();
    }

    fn largest(&self) -> impl Iterator<Item = (&String, &u64)> {
        let mut all: Vec<_> = self.0.iter().collect();
        all.sort_by_key(|(_, sum)| Reverse(**sum));
        all.into_iter().take(NAMED_MAX)
    }

    /// Lists the largest sums after `title`. The names are quoted and escaped, since users may choose them.
    fn describe(&self, title: &str, format: fn(u64) -> String) -> Option<String> {
        let items: Vec<_> = self.largest().map(|(name, sum)| format!("{name:?} ({})", format(*sum))).collect();
        if items.is_empty() { None } else { Some(format!("{title}: {}", items.join(", "))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_with_many_small_writes_ranks_first_in_storage_growth_among_thousands_of_users() {
        let mut ranking = Ranking::default();
        for user in 0..10_000 {
            ranking.add(&user.to_string(), 10);
            ranking.add("eve", 1);
        }
        assert!(ranking.0.len() <= COUNTED_MAX);
        assert_eq!(ranking.largest().next().map(|(name, _)| name.as_str()), Some("eve"));
    }
}
