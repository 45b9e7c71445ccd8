//! `repl presence`: shows who is subscribed to a topic, or where a user is online.

use std::collections::BTreeSet;

use clap::{Arg, ArgGroup, ArgMatches, Command};
use serde::Deserialize;
use serde_json::{Value, json};

use super::lines::{ConnectionNotice, print, separator, until_reader_exits};
use super::{encoded, read, route};
use crate::api::presence::{MemberBody, PresenceEvent, RosterBody, UserBody};
use crate::cli::arguments::{option, switch};
use crate::cli::columns;
use crate::cli::output::{self, is_json};
use crate::client::{Client, Event, Idempotent, Method};

const AFTER_HELP: &str = "\
This command works only for topics that have presence enabled: create them with `repl topic create NAME --presence \
true`, or set --presence on the nodes.

Examples:
  repl presence room:1             # who is subscribed now
  repl presence room:1 --follow    # and who joins and leaves
  repl presence --user ada         # whether Ada is online, and in which topics

A user is shown only if they subscribe by name, not through a pattern, to a topic that has presence enabled. To see \
all of a user's streams, run `repl user`.

This command doesn't accept patterns. To follow many topics or all users, record their joins and leaves in a log topic \
(`repl topic set --presence-log`), and read the log topic with `repl sub`.";

pub(super) fn command() -> Command {
    Command::new("presence")
        .about("Show who is subscribed to a topic, or where a user is online")
        .after_help(AFTER_HELP)
        .arg(Arg::new("topic").value_name("TOPIC").help("Show the users in this topic"))
        .arg(option("user", "USER", "Show the topics that this user is in"))
        .group(ArgGroup::new("selection").args(["topic", "user"]).required(true))
        .arg(switch("follow", "Keep printing changes, one per line"))
        .arg(output::argument())
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let argument = |name: &str| matches.get_one::<String>(name).map(String::as_str);
    match (argument("topic"), argument("user")) {
        (Some(topic), _) if matches.get_flag("follow") => {
            until_reader_exits(Box::pin(follow(matches, client, ("presence", topic)))).await
        }
        (_, Some(user)) if matches.get_flag("follow") => {
            until_reader_exits(Box::pin(follow(matches, client, ("user", user)))).await
        }
        (_, Some(user)) => {
            let route = format!("/users/{}/presence", encoded(user));
            let (user, status) = client.fetch(Method::GET, &route, Idempotent::YES, |request| request).await?;
            Ok(output::choose(matches, &status, || describe(user)))
        }
        (topic, None) => {
            let roster = roster(client, topic.unwrap_or_default()).await?;
            let RosterBody { members, .. } = read(client, &roster)?;
            Ok(output::choose(matches, &roster, || table(&members)))
        }
    }
}

/// Fetches all pages of a topic's users, and joins them into one.
async fn roster(client: &Client, topic: &str) -> anyhow::Result<Value> {
    let route = format!("{}/presence", route(topic));
    let mut members = Vec::new();
    let mut after: Option<String> = None;
    loop {
        let query: Vec<_> = after.iter().map(|after| ("after", after)).collect();
        let (mut page, _): (RosterBody<Value>, _) =
            client.fetch(Method::GET, &route, Idempotent::YES, |request| request.query(&query)).await?;
        members.append(&mut page.members);
        after = page.next.take();
        if after.is_none() {
            return Ok(json!(RosterBody { count: members.len(), members, ..page }));
        }
    }
}

fn table(members: &[MemberBody]) -> String {
    let rows = members.iter().map(|member| [member.id.clone(), member.since.clone(), data(member).to_owned()]);
    columns::table(&columns::rows(["MEMBER", "SINCE", "DATA"], rows))
}

pub(super) fn describe(UserBody { id, online, since, topics }: UserBody) -> String {
    if !online {
        return format!("{id} is in no topic with presence\n");
    }
    let rows = topics.into_iter().map(|topic| [topic.topic, topic.since]);
    let table = columns::table(&columns::rows(["TOPIC", "SINCE"], rows));
    format!("{id} has been online since {}\n\n{table}", since.unwrap_or_default())
}

/// Prints changes until standard output is closed.
async fn follow(matches: &ArgMatches, client: &Client, parameter: (&'static str, &str)) -> anyhow::Result<String> {
    let target = (parameter.0, parameter.1.to_owned());
    let mut subscription = client.subscribe(vec![target.clone()]);
    let mut known = KnownUsers::default();
    let mut connection = ConnectionNotice::new("presence");

    loop {
        let step = subscription.next_step().await?;
        let Some(event) = step.event else { continue };
        match event {
            Event::Presence(change) => {
                connection.connected();
                let event = PresenceEvent::deserialize(&change);
                if matches!(event, Ok(PresenceEvent::Roster { off: true, .. })) {
                    let warning = "this topic has no presence. Turn it on with `repl topic set TOPIC --presence true`";
                    super::settings::warn("presence", Some(warning));
                }

                let lines = if is_json(matches) {
                    vec![change.to_string()]
                } else {
                    // An event that can't be parsed is ignored, since a newer node may send new kinds.
                    event.map(|event| known.update(event)).unwrap_or_default()
                };
                lines.iter().try_for_each(|line| print(line).map(drop))?;

                // After a reconnect, the stream resumes from the version of the list that is already known.
                if known.members.is_some()
                    && let Some(cursor) = step.cursor
                {
                    let version = known.version.to_string();
                    subscription.set_query(vec![target.clone(), ("after", cursor), ("presenceVersions", version)]);
                }
            }
            // `Away` means that this command has lost its connection. It says nothing about a user's presence.
            Event::Away(error) => connection.lost(error),
            // Events about messages and topics only show that the connection works.
            Event::Message(_) | Event::Ready | Event::Reset | Event::Gap(..) | Event::Deleted(_) | Event::Ended(_) => {
                connection.connected();
            }
        }
    }
}

/// The users in a topic. After a reconnect the server may send the full list again, but only changes are printed.
#[derive(Debug, Default)]
struct KnownUsers {
    /// `None` until the first list arrives.
    members: Option<BTreeSet<String>>,
    version: u64,
}

impl KnownUsers {
    /// Applies a change. Returns the lines to print.
    fn update(&mut self, event: PresenceEvent) -> Vec<String> {
        match event {
            PresenceEvent::Status { user, online, since } => {
                vec![line(&[if online { "online" } else { "away" }, &user, &since.unwrap_or_default()])]
            }
            PresenceEvent::Roster { version, members, .. } => {
                let now: BTreeSet<_> = members.iter().map(|member| member.id.clone()).collect();
                let before = self.members.replace(now.clone());
                self.version = version;
                let Some(before) = before else {
                    return members.iter().map(|member| member_line("present", member)).collect();
                };
                let arrived = members.iter().filter(|member| !before.contains(&member.id));
                let left = before.difference(&now).map(|id| line(&["left", id]));
                left.chain(arrived.map(|member| member_line("joined", member))).collect()
            }
            // The last list already contains this change.
            PresenceEvent::Change { version, .. } if version <= self.version => Vec::new(),
            PresenceEvent::Change { version, joined, updated, left } => {
                self.version = version;
                let members = self.members.get_or_insert_default();
                let mut lines = Vec::new();
                for (word, changed) in [("joined", joined), ("changed", updated)] {
                    for member in changed {
                        lines.push(member_line(word, &member));
                        members.insert(member.id);
                    }
                }
                for id in left {
                    members.remove(&id);
                    lines.push(line(&["left", &id]));
                }
                lines
            }
        }
    }
}

fn member_line(word: &str, member: &MemberBody) -> String {
    line(&[word, &member.id, &member.since, data(member)])
}

fn line(parts: &[&str]) -> String {
    parts.join(separator()).trim_end().to_owned()
}

fn data(member: &MemberBody) -> &str {
    member.data.as_ref().map_or("", |data| data.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_the_member_list_is_sent_again_only_the_differences_are_printed() {
        let member = |id: &str| json!({ "id": id, "since": "t", "data": { "name": id } });
        let change = |version: u64, joined: &[Value], updated: &[Value], left: &[&str]| {
            json!({
                "version": version, "joined": joined, "updated": updated, "left": left,
            })
        };
        let mut known = KnownUsers::default();
        let mut printed = |change: Value| {
            let lines = known.update(PresenceEvent::deserialize(change).expect("an event"));
            lines.iter().map(|line| line.split_whitespace().take(2).collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
        };
        assert_eq!(printed(json!({ "version": 5, "members": [member("a"), member("b")] })), ["present a", "present b"]);
        assert!(printed(change(5, &[member("b")], &[], &[])).is_empty(), "the list contains it");
        assert_eq!(printed(change(6, &[member("c")], &[], &["a"])), ["joined c", "left a"]);
        assert_eq!(printed(change(7, &[], &[member("c")], &[])), ["changed c"]);
        assert_eq!(printed(json!({ "version": 9, "members": [member("b"), member("d")] })), ["left c", "joined d"]);
        assert_eq!(printed(json!({ "user": "a", "online": true, "since": "t" })), ["online a"]);
        assert_eq!(printed(json!({ "user": "a", "online": false })), ["away a"]);
    }
}
