//! The operations. Each fills a node with unrelated data, and checks every response that it gets.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;

use super::node::{Cost, Node, Post};
use super::{memory, publishes};
use crate::systems::{HUB_PATH, HUB_TOKEN};
use crate::wire::{Event, Stream};

/// The most patterns that a stream may have.
const PATTERNS: usize = 256;

/// Users have several streams each, because creating a user's token starts a process.
const STREAMS_PER_USER: usize = 10;

/// The updates that the subscriber has missed in [`hub_resume_after_restart`], and the size of each update's data.
const MISSED_UPDATES: usize = 100;
const UPDATE_BYTES: usize = 200;

const IDLE_STREAMS_MAX: usize = 5_000;

/// All streams have to open before the node closes the first one for not reading.
const RESUMING_STREAMS_MAX: usize = 100;

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Resume,
    ResumeAfterDeletions,
    List,
    FirstPublish,
    FanOut,
    PublishToFullTopic,
    PublishWithKey,
    BatchToOneTopic,
    BatchToManyTopics,
    Revoke,
    HubPublishToTemplate,
    HubPublishToUrlPattern,
    HubResume,
    /// This operation and the next two touch all data. Their costs may grow, but the latency of a publish must not.
    ResumeEverything,
    Verify,
    LowerLimit,
    /// This operation is done once, and measures its duration.
    HubResumeAfterRestart,
    /// This operation and the following ones measure memory.
    IdleByName,
    IdleByPattern,
    ResumingByPattern,
}

impl Operation {
    pub(super) const ALL: [Self; 20] = [
        Self::Resume,
        Self::ResumeAfterDeletions,
        Self::List,
        Self::FirstPublish,
        Self::FanOut,
        Self::PublishToFullTopic,
        Self::PublishWithKey,
        Self::BatchToOneTopic,
        Self::BatchToManyTopics,
        Self::Revoke,
        Self::HubPublishToTemplate,
        Self::HubPublishToUrlPattern,
        Self::HubResume,
        Self::ResumeEverything,
        Self::Verify,
        Self::LowerLimit,
        Self::HubResumeAfterRestart,
        Self::IdleByName,
        Self::IdleByPattern,
        Self::ResumingByPattern,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Resume => "resume by 256 patterns",
            Self::ResumeAfterDeletions => "resume after deletions",
            Self::List => "list one topic",
            Self::FirstPublish => "first publish to a topic",
            Self::FanOut => "publish to 100 subscribers",
            Self::PublishToFullTopic => "publish to a full topic",
            Self::PublishWithKey => "publish with a key",
            Self::BatchToOneTopic => "batch with keys to one topic",
            Self::BatchToManyTopics => "batch with keys to many topics",
            Self::Revoke => "revoke a user",
            Self::HubPublishToTemplate => "hub publish to a template",
            Self::HubPublishToUrlPattern => "hub publish to a URL pattern",
            Self::HubResume => "hub resume by a template",
            Self::ResumeEverything => "resume everything",
            Self::Verify => "cluster verify",
            Self::LowerLimit => "fill a topic and lower its limit",
            Self::HubResumeAfterRestart => "hub resume after a restart",
            Self::IdleByName => "memory of an idle stream by name",
            Self::IdleByPattern => "memory of an idle stream by pattern",
            Self::ResumingByPattern => "memory of a resuming stream by pattern",
        }
    }

    pub(super) fn beside(self) -> &'static str {
        match self {
            Self::Resume | Self::List | Self::FanOut | Self::BatchToOneTopic | Self::IdleByName => "other topics",
            Self::ResumeAfterDeletions => "deleted topics",
            Self::FirstPublish => "pattern streams",
            Self::Revoke => "streams and tickets",
            Self::HubPublishToTemplate => "other templates",
            Self::HubPublishToUrlPattern => "other hosts",
            Self::HubResume | Self::HubResumeAfterRestart => "other updates",
            Self::ResumeEverything | Self::IdleByPattern | Self::ResumingByPattern => "matching topics",
            Self::BatchToManyTopics | Self::Verify => "topics",
            Self::PublishToFullTopic | Self::LowerLimit => "its messages",
            Self::PublishWithKey => "its keys",
        }
    }

    /// The number of items beside which this operation is measured. `topics` is the number that most operations use.
    pub(super) fn count(self, topics: usize) -> usize {
        match self {
            Self::PublishToFullTopic => 10 * topics,
            Self::LowerLimit => 20 * topics,
            Self::IdleByName | Self::IdleByPattern => topics.div_ceil(10),
            _ if self.is_beside_streams() => topics.div_ceil(10),
            _ => topics,
        }
    }

    /// The number of streams that this operation keeps open beside `count` items. `topics` is as in [`Self::count`].
    pub(super) fn streams(self, count: usize, topics: usize) -> usize {
        match self {
            // With this many streams, the node's other memory, which varies by megabytes, hardly affects the result.
            Self::IdleByName | Self::IdleByPattern => topics.div_ceil(2).min(IDLE_STREAMS_MAX),
            Self::ResumingByPattern => topics.min(RESUMING_STREAMS_MAX),
            Self::FanOut => publishes::SUBSCRIBERS,
            _ if self.is_beside_streams() => count,
            _ => 0,
        }
    }

    fn is_beside_streams(self) -> bool {
        matches!(self, Self::FirstPublish | Self::Revoke | Self::HubPublishToTemplate | Self::HubPublishToUrlPattern)
    }

    /// Fills an empty node with `count` items, and measures this operation.
    pub(super) async fn measure(self, node: &mut Node<'_>, count: usize, streams: usize) -> Result<Cost> {
        match self {
            Self::Resume => resume(node, count).await,
            Self::ResumeAfterDeletions => resume_after_deletions(node, count).await,
            Self::List => list(node, count).await,
            Self::FirstPublish => first_publish(node, count).await,
            Self::FanOut => publishes::fan_out(node, count).await,
            Self::PublishToFullTopic => publishes::to_full_topic(node, count).await,
            Self::PublishWithKey => publishes::with_key(node, count).await,
            Self::BatchToOneTopic => publishes::batch_with_keys(node, count, 1).await,
            Self::BatchToManyTopics => publishes::batch_with_keys(node, count, count).await,
            Self::Revoke => revoke(node, count).await,
            Self::HubPublishToTemplate => {
                let topic = |user, room: &str| format!("/rooms/{room}/users/{user}");
                hub_publish(node, count, ("topic", "{room}"), topic).await
            }
            Self::HubPublishToUrlPattern => {
                let topic = |user, id: &str| format!("https://t{user}.example.com/orders/{id}");
                hub_publish(node, count, ("match_urlpattern", ":id"), topic).await
            }
            Self::HubResume => hub_resume(node, count).await,
            Self::ResumeEverything => resume_everything(node, count).await,
            Self::Verify => verify(node, count).await,
            Self::LowerLimit => lower_limit(node, count).await,
            Self::HubResumeAfterRestart => hub_resume_after_restart(node, count).await,
            Self::IdleByName => memory::idle(node, count, streams, true).await,
            Self::IdleByPattern => memory::idle(node, count, streams, false).await,
            Self::ResumingByPattern => memory::resuming(node, count, streams).await,
        }
    }
}

/// The patterns differ from the other topics only after a wildcard.
async fn resume(node: &Node<'_>, count: usize) -> Result<Cost> {
    let cursor = cursor_of(node, "public:0:kind0").await?;
    node.send_all((0..count).map(|number| node.publish(&format!("public:{number}:news")))).await?;
    node.send(&node.publish("public:0:kind0")).await?;
    let (path, token) = (resume_path(&cursor, |kind| format!("public:*:kind{kind}")), node.token("ada", "public:**")?);
    node.cost_of(async |_| node.open(&path, &token, 1).await.map(drop)).await
}

/// Tenant `a` was away while the topics of tenant `b` were created and deleted.
async fn resume_after_deletions(node: &Node<'_>, count: usize) -> Result<Cost> {
    #[derive(Deserialize)]
    struct Changed {
        topics: usize,
    }
    let cursor = cursor_of(node, "a:0:news").await?;
    node.send_all((0..count).map(|number| node.publish(&format!("b:{number}:news")))).await?;
    let (mut connection, mut deleted) = (node.connect().await?, 0);
    while deleted < count {
        let Changed { topics } =
            connection.send("DELETE", "/topics?match=b:**", &node.admin, "").await?.json(&[200])?;
        ensure!(topics > 0, "only {deleted} topics were deleted");
        deleted += topics;
    }
    node.send(&node.publish("a:0:news")).await?;
    let (path, token) = (resume_path(&cursor, |number| format!("a:{number}:*")), node.token("ada", "a:**")?);
    node.cost_of(async |_| node.open(&path, &token, 1).await.map(drop)).await
}

async fn list(node: &Node<'_>, count: usize) -> Result<Cost> {
    #[derive(Deserialize)]
    struct Page {
        topics: Vec<Topic>,
        next: Option<String>,
    }
    #[derive(Deserialize)]
    struct Topic {
        name: String,
    }
    node.send_all((0..count).map(|number| node.publish(&format!("public:{number}:news")))).await?;
    node.send(&node.publish("public:0:ada")).await?;
    let (token, mut connection) = (node.token("ada", "public:*:ada")?, node.connect().await?);
    node.cost_of(async |_| {
        let (mut names, mut next) = (Vec::new(), Some(String::new()));
        while let Some(query) = next {
            let page: Page = connection.send("GET", &format!("/topics{query}"), &token, "").await?.json(&[200])?;
            names.extend(page.topics.into_iter().map(|topic| topic.name));
            next = page.next.map(|name| format!("?after={name}"));
        }
        ensure!(names == ["public:0:ada"], "the list has {} topics, first {:?}", names.len(), names.first());
        Ok(())
    })
    .await
}

/// Each new topic matches the pattern of one stream. The cost includes the delivery to that stream.
async fn first_publish(node: &Node<'_>, count: usize) -> Result<Cost> {
    let streams = open_all(node, count, &node.admin, |user| format!("/sse?match=rooms:*:user{user}")).await?;
    deliver(node, streams, |number, user| node.publish(&format!("rooms:{number}:user{user}"))).await
}

/// The cost includes opening the one stream that the revocation ends.
async fn revoke(node: &Node<'_>, count: usize) -> Result<Cost> {
    const PATH: &str = "/sse?topic=news";
    let (mut streams, mut tickets) = (Vec::new(), Vec::new());
    for first in (0..count).step_by(STREAMS_PER_USER) {
        let (token, share) = (node.token(&format!("user{first}"), "news")?, STREAMS_PER_USER.min(count - first));
        streams.extend(open_all(node, share, &token, |_| PATH.to_owned()).await?);
        tickets.extend((0..share).map(|_| Post::json("/tickets", &token, r#"{"topics":["news"]}"#, 201)));
    }
    node.send_all(tickets.into_iter()).await?;
    let mut connection = node.connect().await?;
    node.cost_of(async |number| {
        let user = format!("revoked{number}");
        let mut stream = node.open(PATH, &node.token(&user, "news")?, 0).await?;
        let body = json!({ "subject": user }).to_string();
        Post::json("/revocations", &node.admin, &body, 204).send(&mut connection).await?;
        read_until(&mut stream, |event| event == Event::Control(b"auth")).await
    })
    .await
}

/// Each user subscribes to their `topic` with a selector that has a variable. The cost includes one delivery.
async fn hub_publish(
    node: &Node<'_>,
    count: usize,
    (parameter, variable): (&str, &str),
    topic: impl Fn(usize, &str) -> String,
) -> Result<Cost> {
    let streams = open_all(node, count, "", |user| hub_path(parameter, &topic(user, variable))).await?;
    deliver(node, streams, |number, user| update(&topic(user, &number.to_string()))).await
}

/// The template differs from the topics of the other updates only after a variable.
async fn hub_resume(node: &Node<'_>, count: usize) -> Result<Cost> {
    let own = update("/rooms/1/users/ada");
    let id = percent_encode(&node.send(&own).await?);
    node.send_all((0..count).map(|user| update(&format!("/rooms/1/users/{user}")))).await?;
    node.send(&own).await?;
    node.cost_of(async |number| {
        // Each request uses a new template, so that the node has nothing cached for it.
        let path = hub_path("topic", &format!("/rooms/{{room{number}}}/users/ada"));
        node.open(&format!("{path}&lastEventID={id}"), "", 1).await.map(drop)
    })
    .await
}

/// The missed updates are spread evenly among the others. After the restart, the node has nothing cached.
async fn hub_resume_after_restart(node: &mut Node<'_>, count: usize) -> Result<Cost> {
    const TOPIC: &str = "/users/ada";
    let data = "x".repeat(UPDATE_BYTES);
    let own = update_with_data(TOPIC, &data);
    let id = percent_encode(&node.send(&own).await?);
    for missed in 0..MISSED_UPDATES {
        let users = missed * count / MISSED_UPDATES..(missed + 1) * count / MISSED_UPDATES;
        node.send_all(users.map(|user| update_with_data(&format!("/users/{user}"), &data))).await?;
        node.send(&own).await?;
    }
    node.restart().await?;

    let path = format!("{}&lastEventID={id}", hub_path("topic", TOPIC));
    node.wait_for(async || node.open(&path, "", MISSED_UPDATES).await.map(drop)).await
}

/// Every pattern matches every topic, and the stream has missed the message of each.
async fn resume_everything(node: &Node<'_>, count: usize) -> Result<Cost> {
    // The bits of a number say which levels are wildcards.
    let levels = |bits: usize| -> String {
        (0..PATTERNS.ilog2()).map(|level| if (bits >> level) & 1 == 1 { ":*" } else { ":x" }).collect()
    };
    node.send_all((0..count).map(|number| node.publish(&format!("public:{number}{}", levels(0))))).await?;
    let path = resume_path("earliest", |bits| format!("public:*{}", levels(bits)));
    let token = node.token("ada", "public:**")?;
    node.cost_of(async |_| node.open(&path, &token, count).await.map(drop)).await
}

async fn verify(node: &Node<'_>, count: usize) -> Result<Cost> {
    node.send_all((0..count).map(|number| node.publish(&format!("public:{number}:news")))).await?;
    node.cost_of(async |_| node.administer(&["cluster", "verify"]).await).await
}

/// Publishes tiny messages, most of which stay in memory, and then evicts them all at once.
async fn lower_limit(node: &Node<'_>, count: usize) -> Result<Cost> {
    #[derive(Deserialize)]
    struct Topic {
        messages: usize,
    }
    const LINES: usize = 200;
    node.send(&node.publish("large")).await?;
    let headers = format!("{}content-type: application/x-ndjson\r\n", node.admin);
    let (batch, mut connection) = ("{\"value\":1}\n".repeat(LINES), node.connect().await?);
    node.cost_of(async |_| {
        for (limit, batches) in [(count, count.div_ceil(LINES)), (1, 0)] {
            let body = json!({ "retention": { "maxMessages": limit, "maxBytes": 1 << 30 } }).to_string();
            let Post { path, headers: json_headers, body, .. } = Post::json("/topics/large", &node.admin, &body, 200);
            let Topic { messages } = connection.send("PATCH", &path, &json_headers, &body).await?.json(&[200])?;
            ensure!(messages == 1, "{messages} messages are left");
            for _ in 0..batches {
                ensure!(connection.post(&path, &headers, &batch).await?.status == 201, "a batch was refused");
            }
        }
        Ok(())
    })
    .await
}

/// The cost of a publish for each stream in turn. `post` gets the numbers of the operation and of the stream.
async fn deliver(node: &Node<'_>, mut streams: Vec<Stream>, post: impl Fn(usize, usize) -> Post) -> Result<Cost> {
    let mut connection = node.connect().await?;
    node.cost_of(async |number| {
        let user = number % streams.len();
        post(number, user).send(&mut connection).await?;
        read_until(streams.get_mut(user).context("no such stream")?, |event| matches!(event, Event::Message(_))).await
    })
    .await
}

pub(super) async fn open_all(
    node: &Node<'_>,
    count: usize,
    headers: &str,
    path: impl Fn(usize) -> String,
) -> Result<Vec<Stream>> {
    let mut streams = Vec::with_capacity(count);
    for number in 0..count {
        streams.push(node.open(&path(number), headers, 0).await?);
    }
    Ok(streams)
}

pub(super) async fn read_until(stream: &mut Stream, is_expected: impl Fn(Event<'_>) -> bool) -> Result<()> {
    let mut arrived = false;
    while !arrived {
        let read = stream.read(|event| arrived |= is_expected(event)).await;
        // The stream may end right after the event.
        if !arrived {
            read?;
        }
    }
    Ok(())
}

/// Publishes a message, and returns its cursor.
pub(super) async fn cursor_of(node: &Node<'_>, topic: &str) -> Result<String> {
    #[derive(Deserialize)]
    struct Message {
        id: String,
    }
    Ok(serde_json::from_str::<Message>(&node.send(&node.publish(topic)).await?)?.id)
}

fn resume_path(after: &str, pattern: impl Fn(usize) -> String) -> String {
    (0..PATTERNS).fold(format!("/sse?after={after}"), |path, number| path + "&match=" + &pattern(number))
}

/// The path asks for control events, since only `repl.ready` shows that a stream has caught up.
fn hub_path(parameter: &str, selector: &str) -> String {
    format!("{HUB_PATH}?repl=events&{parameter}={}", percent_encode(selector))
}

fn update(topic: &str) -> Post {
    update_with_data(topic, "1")
}

fn update_with_data(topic: &str, data: &str) -> Post {
    Post {
        path: HUB_PATH.to_owned(),
        headers: format!("authorization: Bearer {HUB_TOKEN}\r\ncontent-type: application/x-www-form-urlencoded\r\n"),
        body: format!("topic={}&data={data}", percent_encode(topic)),
        status: 200,
    }
}

fn percent_encode(text: &str) -> String {
    let encode = |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") };
    text.bytes().map(encode).collect()
}
