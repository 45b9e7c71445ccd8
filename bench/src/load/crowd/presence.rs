//! Topics with presence, and whom the servers show as online.

use anyhow::{Context, Result, ensure};
use http::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::protocol::{JSON, WELCOME};
use super::{Backend, Protocol, Topics};
use crate::wire::Call;

const LOG: &str = "comings";

/// The number of lines in a multi-topic publish, and of commands in a batch for Centrifugo.
const BATCH: usize = 1_000;

/// The result of replaying the presence log of `repl`.
#[derive(Debug)]
pub(crate) struct PresenceLog {
    topics: Topics,
    /// The number of logged changes of each user. Joins and leaves alternate, beginning with a join.
    changes: Vec<u64>,
}

#[derive(Deserialize)]
struct Page {
    messages: Vec<Logged>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct Logged {
    value: Changes,
}

#[derive(Deserialize)]
struct Changes {
    changes: Vec<Change>,
}

#[derive(Debug, Deserialize)]
struct Change {
    topic: String,
    user: String,
    event: String,
}

impl Backend {
    /// Creates all topics, each with a message that users ignore. Centrifugo needs none: its configuration covers them.
    pub(crate) async fn create_topics(&self) -> Result<()> {
        if self.protocol == Protocol::Centrifugo {
            return Ok(());
        }

        let log = json!({ "name": LOG, "retention": { "maxMessages": 100_000_000, "maxBytes": 1_u64 << 40 } });
        self.ask::<IgnoredAny>(&Call::post("/topics", JSON, log.to_string())).await?;

        let (with_presence, without) = if self.topics.has_room { ("group", "user") } else { ("user", "group") };
        for (prefix, policy) in [
            (with_presence, json!({ "autoCreate": true, "presence": true, "presenceLog": LOG })),
            (without, json!({ "autoCreate": true })),
        ] {
            let path = format!("/policies/{prefix}:*");
            let call = Call { method: Method::PUT, ..Call::post(&path, JSON, policy.to_string()) };
            self.ask::<IgnoredAny>(&call).await?;
        }

        for first in (0..self.topics.count()).step_by(BATCH) {
            let line = |topic| json!({ "topic": self.topics.name(topic), "value": WELCOME }).to_string() + "\n";
            let lines = (first..self.topics.count()).take(BATCH).map(line).collect();
            self.ask::<IgnoredAny>(&Call::post("/messages", "application/x-ndjson", lines)).await?;
        }
        Ok(())
    }

    /// Reads the whole presence log of `repl`.
    pub(crate) async fn presence_log(&self) -> Result<PresenceLog> {
        let mut log = PresenceLog::new(self.topics);
        let mut after = String::new();
        loop {
            let page: Page = self.ask(&Call::get(format!("/topics/{LOG}/messages?limit=1000{after}"))).await?;
            for change in page.messages.iter().flat_map(|logged| &logged.value.changes) {
                log.apply(change)?;
            }

            let Some(next) = page.next else { return Ok(log) };
            after = format!("&after={next}");
        }
    }

    /// Counts the users whom Centrifugo shows as present in their own channels.
    pub(crate) async fn present_in_channels(&self) -> Result<usize> {
        let mut present = 0;
        for first in (0..self.topics.users).step_by(BATCH) {
            let command = |user| json!({ "presence_stats": { "channel": self.topics.name(user) } });
            let commands: Vec<_> = (first..self.topics.users).take(BATCH).map(command).collect();
            let batch = json!({ "commands": commands, "parallel": true });
            let response: Value = self.ask(&Call::post("/api/batch", JSON, batch.to_string())).await?;

            let replies = response.get("replies").and_then(Value::as_array).context("a batch has no replies")?;
            present +=
                replies.iter().filter(|reply| reply.pointer("/presence_stats/num_users") == Some(&json!(1))).count();
        }
        Ok(present)
    }
}

impl PresenceLog {
    fn new(topics: Topics) -> Self {
        Self { topics, changes: vec![0; topics.users] }
    }

    /// How many of the selected users are online.
    pub(crate) fn online(&self, selects: impl Fn(usize) -> bool) -> usize {
        self.changes_of(selects).filter(|changes| changes % 2 == 1).count()
    }

    /// How often the selected users have left.
    pub(crate) fn leaves(&self, selects: impl Fn(usize) -> bool) -> u64 {
        self.changes_of(selects).map(|changes| changes / 2).sum()
    }

    fn changes_of(&self, selects: impl Fn(usize) -> bool) -> impl Iterator<Item = u64> {
        self.changes.iter().enumerate().filter(move |(user, _)| selects(*user)).map(|(_, changes)| *changes)
    }

    /// # Errors
    /// The change doesn't concern a user in their topic with presence, or repeats that user's last change.
    fn apply(&mut self, change: &Change) -> Result<()> {
        let user = change.user.strip_prefix("user-").and_then(|number| number.parse().ok());
        let user = user.filter(|user| change.topic == self.topics.name(self.topics.with_presence_of(*user)));
        let changes = user.and_then(|user| self.changes.get_mut(user));
        let changes = changes.with_context(|| format!("the presence log has a stranger: {change:?}"))?;

        let expected = if *changes % 2 == 1 { "left" } else { "joined" };
        ensure!(change.event == expected, "joins and leaves don't alternate in the presence log: {change:?}");
        *changes += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who is online and who has left, of two users. A change is a topic, a user and an event.
    fn replay(changes: &[(usize, usize, &str)]) -> Option<(usize, u64)> {
        let mut log = PresenceLog::new(Topics::new(2));
        for (topic, user, event) in changes {
            let topic = format!("user:{topic}");
            let user = format!("user-{user}");
            log.apply(&Change { topic, user, event: (*event).to_owned() }).ok()?;
        }
        Some((log.online(|_| true), log.leaves(|_| true)))
    }

    #[test]
    fn the_presence_log_counts_a_leave_even_if_the_user_rejoins() {
        assert_eq!(replay(&[(0, 0, "joined"), (1, 1, "joined")]), Some((2, 0)));
        assert_eq!(replay(&[(0, 0, "joined"), (1, 1, "joined"), (0, 0, "left")]), Some((1, 1)));
        assert_eq!(replay(&[(0, 0, "joined"), (0, 0, "left"), (0, 0, "joined")]), Some((1, 1)));
    }

    #[test]
    fn an_inconsistent_presence_log_is_an_error() {
        assert_eq!(replay(&[(0, 0, "joined"), (0, 0, "joined")]), None);
        assert_eq!(replay(&[(0, 0, "left")]), None);
        assert_eq!(replay(&[(1, 0, "joined")]), None);
        assert_eq!(replay(&[(2, 2, "joined")]), None);
    }
}
