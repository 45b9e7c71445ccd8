//! `repl pub`: publishes messages. Each is stored exactly once, even if it has to be sent again.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, anyhow};
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use uuid::Uuid;

use super::input::{self, BATCH_BYTES_MAX, BATCH_LINES_MAX, LINES_ADVICE, Line, read_lines, read_whole, suits_lines};
use super::read_ahead::Receiver;
use super::{answer, invalid, route};
use crate::cli::arguments::{file, option, switch};
use crate::cli::escape::shell_word;
use crate::cli::exit::UsageError;
use crate::cli::output::{is_json, pluralize};
use crate::cli::report::notice;
use crate::client::{Atomic, Client, ClientError, Idempotent, Message, Method, header};

/// The route for a batch in which each line names its own topic.
const MANY_TOPICS_ROUTE: &str = "/messages";

/// The fields of an input line that this command looks at. It passes the others on as they are.
const ID: &str = "id";
const TOPIC: &str = "topic";
const KEY: &str = "key";

/// Fields that the server adds to a stored message. `repl sub --output json` prints them.
const SERVER_ASSIGNED: [&str; 4] = [ID, TOPIC, "seq", "createdAt"];

const AFTER_HELP: &str = "\
Examples:
  repl pub hello '{\"text\": \"world\"}'
  echo 'a line of text' | repl pub hello --text
  tail -f access.log | repl pub logs --lines --text --skip-invalid
  curl -N https://provider.example/… | repl pub answers:1 --sse
  repl pub orders --jsonl <orders.jsonl     # each line is an object such as {\"value\": …}
  repl pub --jsonl <event.jsonl             # to many topics: each line also has its \"topic\"
  repl sub orders --from earliest --exit-at-ready --output json |  # exits once it has caught up
    repl pub orders --jsonl --context other # copy a topic to another cluster

Each message is sent with an idempotency key (--key, or a random one), so that it is stored only once even if it has \
to be sent again. With --lines and --jsonl, lines that are available at the same time go in one batch, which is stored \
atomically. A batch has up to 1,000 lines, or fewer after a network or proxy error. If a line is rejected, exactly the lines \
before it have been published.

With --jsonl and no TOPIC, the whole input is one batch: it is sent when the input ends. Nothing is sent if the input \
has more than 1,000 lines or 4 MiB. For a longer input, or a pipe that stays open, add --batches. The input is then no \
longer atomic: if one batch fails, the earlier batches remain stored.";

pub(super) fn command() -> Command {
    Command::new("pub")
        .about("Publish messages to one or more topics")
        .after_help(AFTER_HELP)
        .arg(
            Arg::new("topic")
                .value_name("TOPIC")
                .required_unless_present_any(["jsonl", "batches"])
                .help("Topic to publish to. With --jsonl, you can omit it and give each line a `topic` field"),
        )
        .arg(
            Arg::new("value")
                .value_name("VALUE")
                .help("Message as JSON [default: from standard input]")
                .conflicts_with_all(["file", "lines", "jsonl"]),
        )
        .arg(file("file", "File to read; - for standard input [default: standard input]"))
        .arg(switch("text", "Treat the input as text, not JSON"))
        .arg(switch("lines", "Publish each line as a message"))
        .arg(
            switch(
                "jsonl",
                "Publish each line as a message. A line is a JSON object with the field `value`, and optionally \
                 `type`, `headers`, `key` (idempotency key) and `end` (closes the topic)",
            )
            .conflicts_with_all(["lines", "text", "key", "type", "header"]),
        )
        .arg(
            switch(
                "batches",
                "With --jsonl and no TOPIC: publish lines as they arrive, instead of as one atomic batch",
            )
            .requires("jsonl")
            .conflicts_with("topic"),
        )
        .group(ArgGroup::new("line-input").args(["lines", "jsonl"]).multiple(true))
        .arg(
            switch(
                "skip-invalid",
                "With --lines or --jsonl: report and skip a line that is malformed, too large or not UTF-8, \
                 instead of exiting",
            )
            .requires("line-input"),
        )
        .arg(
            switch(
                "sse",
                "Read the input as Server-Sent Events, such as a streamed LLM response. Publish each event as a \
                 message, and then end (close) the topic. If the input is truncated or reports an error, the \
                 topic ends with an error",
            )
            .conflicts_with_all(["value", "lines", "jsonl", "text", "key", "type", "header"]),
        )
        .arg(
            switch(
                "append",
                "With --sse: append the input to a partial response that is already in the topic, instead of \
                 writing the response from the start. Use this for a job that resumes from a checkpoint",
            )
            .requires("sse"),
        )
        .arg(
            option(
                "key",
                "KEY",
                "Idempotency key: the message is stored only once, even if it is published again with the same \
                 key",
            )
            .conflicts_with("lines"),
        )
        .arg(option("type", "NAME", "Event type of the message"))
        .arg(option("header", "NAME=TEXT…", "Header to add to the message").action(ArgAction::Append))
        .arg(
            option(
                "output",
                "FORMAT",
                "`text` prints the message's id, or nothing with --lines, --jsonl or --sse. `json` prints the message \
                 in full, or with those options only each message's `id`, `seq` and `repeated`, and its `topic` if \
                 there is no TOPIC",
            )
            .default_value("text")
            .value_parser(["text", "json"]),
        )
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let route = matches.get_one::<String>("topic").map_or_else(|| MANY_TOPICS_ROUTE.to_owned(), |topic| route(topic));
    let template = Template::new(matches)?;
    if template.mode == InputMode::Whole {
        return publish_one(matches, client, &route, &template).await;
    }

    let input = input::open(matches)?;
    if matches.get_flag("sse") {
        answer::write(client, &route, input, matches.get_flag("append"), is_json(matches)).await?;
    } else {
        let lines = read_lines(input, template.is_text, matches.get_flag("skip-invalid"));
        publish_all(matches, client, &route, &template, lines).await?;
    }
    Ok(String::new())
}

async fn publish_one(
    matches: &ArgMatches,
    client: &Client,
    route: &str,
    template: &Template,
) -> anyhow::Result<String> {
    let value = matches.get_one::<String>("value");
    let text = match value {
        Some(value) => value.clone(),
        None => read_whole(input::open(matches)?, template.is_text).context("can't read the input")?,
    };
    let advises_lines = value.is_none() && suits_lines(text.as_bytes(), template.is_text);
    let message = template.message(&text).map_err(|error| match value {
        Some(value) => file_name_error(value).unwrap_or(error),
        None if advises_lines => UsageError::new(format!("{error}. {LINES_ADVICE}")),
        None => error,
    })?;

    let mut result = client
        .fetch(Method::POST, route, Idempotent::YES, |request| {
            request.header(header::CONTENT_TYPE, "application/json").body(message.clone())
        })
        .await;
    if let Err(ClientError::Problem { status, detail, .. }) = &mut result
        && *status == 413
        && advises_lines
    {
        detail.extend([" ", LINES_ADVICE]);
    }
    let (Message { id, .. }, stored) = result?;

    // If the value names a file, the user probably meant `--file`. This is only a notice, since an error would make a
    // script's success depend on which files are in its working directory.
    if let Some(name) = value.filter(|value| Path::new(value).is_file()).map(|name| shell_word(name)) {
        notice("pub", &format!("published the file name {name} itself: to publish the contents, use `--file {name}`"));
    }
    Ok(if is_json(matches) { format!("{stored}\n") } else { format!("{id}\n") })
}

async fn publish_all(
    matches: &ArgMatches,
    client: &Client,
    route: &str,
    template: &Template,
    mut lines: Receiver<Line>,
) -> anyhow::Result<()> {
    let is_one_batch = template.mode == InputMode::Addressed && !matches.get_flag("batches");
    let atomic = if is_one_batch { Atomic::Yes } else { Atomic::No };
    let skips_invalid = matches.get_flag("skip-invalid");
    if is_one_batch && skips_invalid {
        return Err(UsageError::new(
            "--skip-invalid needs a TOPIC or --batches: otherwise the input is one atomic batch",
        )
        .into());
    }

    let mut published = 0;
    let mut batch = Vec::new();
    // The error of a bad line, which is reported once the lines before it are published.
    let mut bad_line = None;
    loop {
        while batch.is_empty() {
            if let Some(error) = bad_line {
                return Err(with_progress(error, published));
            }

            let mut lines = match atomic {
                Atomic::Yes => only_batch(&mut lines, template).await.context("nothing was published")?,
                Atomic::No => next_batch(&mut lines, template).await,
            };
            if lines.is_empty() {
                return Ok(());
            }
            if skips_invalid {
                invalid::skip_unpublishable(&mut lines);
            }
            (batch, bad_line) = split_at_bad_line(lines);
        }

        let result = match publish(client, route, &batch, atomic).await {
            Err(error) if skips_invalid => invalid::skip_rejected(&mut batch, error).map(|()| Vec::new()),
            result => result,
        };
        let stored = match result {
            Ok(stored) => stored,
            Err(error) if let (Atomic::No, Some((index, _))) = (atomic, invalid::rejected_line(&batch, &error)) => {
                batch.truncate(index);
                bad_line = Some(error);
                continue;
            }
            Err(error) => return Err(with_progress(error, published)),
        };
        batch.drain(..stored.len());
        published += stored.len();

        if is_json(matches) {
            stored
                .iter()
                .try_for_each(|message| super::lines::print(&message.to_string()).map(drop))
                .context("can't write the output")?;
        }
    }
}

/// Returns the numbered lines before the first bad one, and that line's error.
fn split_at_bad_line(lines: Vec<Line>) -> (Vec<(u64, String)>, Option<anyhow::Error>) {
    let mut good = Vec::new();
    for Line { number, text } in lines {
        match text {
            Ok(text) => good.push((number, text)),
            Err(error) => return (good, Some(error.context(refused(number)))),
        }
    }
    (good, None)
}

/// Says how much was published before an error.
pub(super) fn with_progress(error: anyhow::Error, published: usize) -> anyhow::Error {
    // Unless the server has refused the last batch, it may have been stored.
    let is_certain = error
        .downcast_ref::<ClientError>()
        .is_none_or(|error| matches!(error, ClientError::Problem { status, .. } if status.is_client_error()));
    let outcome = if is_certain { "published" } else { "confirmed" };
    error.context(match published {
        0 => format!("nothing was {outcome}"),
        _ => format!("only {} {outcome}", pluralize(published, "message")),
    })
}

/// The error for a value that is not JSON, but the name of a file.
fn file_name_error(value: &str) -> Option<UsageError> {
    let is_file = Path::new(value).is_file();
    let name = shell_word(value);
    is_file.then(|| UsageError::new(format!("{name} is a file, not a message: did you mean `--file {name}`?")))
}

/// Publishes the first lines of a batch, as [`Client::send_batch`] does. Each line comes with its number in the input,
/// for error messages.
pub(super) async fn publish(
    client: &Client,
    route: &str,
    batch: &[(u64, String)],
    atomic: Atomic,
) -> anyhow::Result<Vec<Value>> {
    let lines: Vec<_> = batch.iter().map(|(_, text)| text.as_str()).collect();
    client.send_batch(route, &lines, atomic).await.map_err(|mut error| {
        // A proxy's rejection names no line. But `send_batch` shrinks a rejected non-atomic batch until only the first
        // line is left, so that line is the one to report.
        let first = if error.is_foreign() && atomic == Atomic::No { batch.first() } else { None };
        let line = error.line().and_then(|line| batch.get(line.checked_sub(1)?)).or(first);
        let Some((number, text)) = line else { return anyhow!(error) };
        invalid::advise_on_plain_json(&mut error, text);

        let topic = match topic_of(text) {
            Some(topic) if route == MANY_TOPICS_ROUTE => format!(" to {topic}"),
            _ => String::new(),
        };
        anyhow!(error).context(refused(*number) + &topic)
    })
}

fn refused(line: u64) -> String {
    format!("can't publish line {line}")
}

/// The topic that a line names.
fn topic_of(line: &str) -> Option<String> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(line).ok()?;
    serde_json::from_str(fields.get(TOPIC)?.get()).ok()
}

/// How the input is divided into messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputMode {
    /// The input is the value of a single message.
    Whole,
    /// Each line is the value of a message.
    Values,
    /// Each line is a complete message.
    Messages,
    /// Each line is a complete message, and names its topic.
    Addressed,
}

/// The fields added to each message: idempotency key, event type and headers.
#[derive(Debug)]
struct Template {
    mode: InputMode,
    is_text: bool,
    key: Option<String>,
    kind: Option<String>,
    headers: BTreeMap<String, String>,
}

/// A value with the fields of a [`Template`].
#[derive(Serialize)]
struct FilledTemplate<'a> {
    value: Box<RawValue>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: &'a BTreeMap<String, String>,
    key: Value,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'a str>,
}

impl Template {
    fn new(matches: &ArgMatches) -> anyhow::Result<Self> {
        let text = |name: &str| matches.get_one::<String>(name).cloned();
        let mut headers = BTreeMap::new();
        for header in matches.get_many::<String>("header").unwrap_or_default() {
            let (name, text) =
                header.split_once('=').ok_or_else(|| UsageError::new(format!("{header:?} is not NAME=TEXT")))?;
            headers.insert(name.to_owned(), text.to_owned());
        }

        let mode = match (matches.get_flag("lines"), matches.get_flag("jsonl") || matches.get_flag("sse")) {
            (true, _) => InputMode::Values,
            (_, true) if matches.contains_id("topic") => InputMode::Messages,
            (_, true) => InputMode::Addressed,
            _ => InputMode::Whole,
        };
        Ok(Self { mode, is_text: matches.get_flag("text"), key: text("key"), kind: text("type"), headers })
    }

    /// Replaces the text of a line with the message to send.
    fn encode(&self, line: Line) -> Line {
        Line { text: line.text.and_then(|text| Ok(self.message(&text)?)), ..line }
    }

    /// The message to send. Keeps the JSON of the input as it is, including numbers of any length.
    fn message(&self, text: &str) -> Result<String, UsageError> {
        if matches!(self.mode, InputMode::Messages | InputMode::Addressed) {
            return with_key(text, self.mode == InputMode::Addressed);
        }

        let value = if self.is_text {
            to_raw_value(text)
        } else if text.trim().is_empty() {
            return Err(UsageError::new("the input is empty"));
        } else {
            serde_json::from_str(text)
        };
        let message = FilledTemplate {
            value: value.map_err(|error| invalid::value_error(text, &error))?,
            headers: &self.headers,
            key: self.key.clone().map_or_else(new_key, Value::from),
            kind: self.kind.as_deref(),
        };
        Ok(serde_json::to_string(&message).expect("serialization can't fail: all map keys are strings"))
    }
}

/// Adds an idempotency key to a message that has none.
fn with_key(text: &str, needs_topic: bool) -> Result<String, UsageError> {
    let mut fields: BTreeMap<String, &RawValue> =
        serde_json::from_str(text).map_err(|error| invalid::object_error(text, &error))?;
    if needs_topic && !fields.contains_key(TOPIC) {
        return Err(UsageError::new("it has no \"topic\": add one, or name a TOPIC for all lines"));
    }

    let is_stored_message = SERVER_ASSIGNED.iter().all(|name| fields.contains_key(*name));
    if is_stored_message {
        // The id becomes the key, so republishing (after an interrupted migration, say) stores no duplicates.
        if let Some(id) = fields.remove(ID) {
            fields.entry(KEY.to_owned()).or_insert(id);
        }
        fields.retain(|name, _| if name == TOPIC { needs_topic } else { !SERVER_ASSIGNED.contains(&name.as_str()) });
        return serde_json::to_string(&fields).map_err(|error| invalid::object_error(text, &error));
    }

    if fields.get(KEY).is_some_and(|key| key.get() == "null") {
        return Err(UsageError::new("the key is null: leave it out to get a random one"));
    }

    // The key is inserted before the closing brace, so that the rest of the line stays as it is.
    let text = text.trim_end();
    Ok(match text.strip_suffix('}') {
        Some(unclosed) if !fields.contains_key(KEY) => {
            let comma = if fields.is_empty() { "" } else { "," };
            format!("{unclosed}{comma}\"key\":{}}}", new_key())
        }
        _ => text.to_owned(),
    })
}

fn new_key() -> Value {
    Uuid::new_v4().to_string().into()
}

/// Waits for a line, and adds all others that are available. The size limit applies to the encoded messages, which may be much
/// longer than the lines. Empty at the end of the input.
async fn next_batch(lines: &mut Receiver<Line>, template: &Template) -> Vec<Line> {
    let Some(first) = lines.recv().await.map(|line| template.encode(line)) else { return Vec::new() };
    let mut bytes = first.len();
    let mut batch = vec![first];
    while batch.len() < BATCH_LINES_MAX && bytes < BATCH_BYTES_MAX / 4 {
        let Some(line) = lines.try_recv().map(|line| template.encode(line)) else { break };
        bytes += line.len();
        batch.push(line);
    }
    batch
}

/// Waits for all lines of the input, or for the first invalid one.
///
/// # Errors
/// They don't fit in one batch.
async fn only_batch(lines: &mut Receiver<Line>, template: &Template) -> Result<Vec<Line>, UsageError> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(line) = lines.recv().await.map(|line| template.encode(line)) {
        if line.text.is_err() {
            return Ok(vec![line]);
        }
        bytes += line.len() + 1;
        if batch.len() == BATCH_LINES_MAX || bytes > BATCH_BYTES_MAX {
            return Err(UsageError::new(format!(
                "with line {}, the input exceeds the 1,000 lines or 4 MiB that can be stored as a whole: use --batches to \
                 publish it in parts",
                line.number
            )));
        }
        batch.push(line);
    }
    Ok(batch)
}
