//! `repl streams`: lists the open streams of all nodes.

use std::collections::BTreeSet;

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::{given, read};
use crate::api::streams::{ClusterStreams, OpenStream};
use crate::cli::arguments::{option, switch};
use crate::cli::report::notice;
use crate::cli::{columns, output};
use crate::client::{Client, Idempotent, Method};

const AFTER_HELP: &str = "\
This command needs the admin permission. The BEHIND column shows how many messages a stream lags behind its node. It \
counts the messages of all topics, including topics that the stream doesn't read. The BLOCKED column shows how long \
the stream's client has gone without reading data.";

pub(super) fn command() -> Command {
    Command::new("streams")
        .about("List the open streams of all nodes")
        .after_help(AFTER_HELP)
        .arg(option("user", "USER", "List only this user's streams"))
        .arg(option("topic", "TOPIC", "List only streams that read this topic, by name or through a pattern"))
        .arg(switch("slow", "List only streams whose clients don't keep up"))
        .arg(output::argument())
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let mut filter = given(matches, &["user", "topic"]);
    filter.extend([("slow", matches.get_flag("slow").to_string()), ("limit", "1000".to_owned())]);

    let mut streams = Vec::new();
    let mut unanswered = BTreeSet::new();
    let mut after = None;
    loop {
        let query: Vec<_> = filter.iter().cloned().chain(after.map(|after| ("after", after))).collect();
        let page = client.fetch::<ClusterStreams<Value>>(Method::GET, "/cluster/streams", Idempotent::YES, |request| {
            request.query(&query)
        });
        let (page, _) = page.await?;
        streams.extend(page.streams);
        unanswered.extend(page.unanswered);
        after = page.next;
        if after.is_none() {
            break;
        }
    }

    for node in &unanswered {
        notice("streams", &format!("node {node} didn't answer, so its streams are missing"));
    }
    let bodies = streams.iter().map(|stream| read(client, stream)).collect::<Result<Vec<_>, _>>()?;
    Ok(output::choose(matches, &json!({ "streams": streams, "unanswered": unanswered }), || table(&bodies)))
}

pub(super) fn table(streams: &[OpenStream]) -> String {
    let rows = streams.iter().map(|stream| {
        let mut names = [stream.topics.as_slice(), &stream.patterns].concat();
        if stream.more > 0 {
            names.push(format!("and {} more", stream.more));
        }
        [
            columns::cell(stream.node),
            stream.id.to_string(),
            columns::cell(stream.user.as_ref()),
            columns::cell(stream.address.as_ref()),
            stream.since.clone(),
            stream.phase.to_string(),
            stream.behind.to_string(),
            columns::cell((stream.blocked_ms > 0).then(|| format!("{}ms", stream.blocked_ms))),
            columns::cell(Some(names.join(", "))),
        ]
    });
    let headings = ["NODE", "STREAM", "USER", "ADDRESS", "SINCE", "PHASE", "BEHIND", "BLOCKED", "TOPICS"];
    columns::table(&columns::rows(headings, rows))
}
