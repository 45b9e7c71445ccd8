//! Workload: users in two rooms that share a presence log. Residents stay subscribed throughout, and visitors come and
//! go.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Request, WorkloadClient};
use super::context::user_token;
use super::coverage::CoveragePoint;
use super::event_source::{Disconnect, EventSource};
use super::history::{Presence, PresenceChange, PresenceEvent};
use super::scenario::one_of;
use super::testbed::Testbed;
use super::topics::{self, text};
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{Client, poll_until, wait_until, within};

const ROOMS: [&str; 2] = ["presence:a", "presence:b"];
const LOG: &str = "presence:log";

const RESIDENTS: usize = 6;
const VISITORS: usize = 4;

/// The number of pages that visitors open. It exceeds the number of visitors, so that some have streams on two nodes.
const VISITORS_PAGES: usize = 6;

/// The pause before the next page is opened or closed.
const PAUSE: Duration = Duration::from_millis(200);

/// How long after the grace period a user may still be listed. This is far more than a leave needs, but less than a
/// node takes to time out a silent client, so the node must have noticed the closed connection.
const LEAVE_SLACK: Duration = Duration::from_secs(20);

/// How long it may take until all visitors have left. After a fault, users have up to 70 s to reconnect. Each election
/// restarts that period, and a busy machine has several elections.
const LEAVES_TIME_MAX: Duration = Duration::from_secs(4 * 60);

pub(super) struct Users {
    /// Dropping a worker closes its page.
    _residents_pages: Vec<Worker<()>>,
    residents: BTreeSet<String>,
    visits: Worker<()>,
}

impl Users {
    pub(super) async fn start(mut client: WorkloadClient, testbed: &Testbed) -> Self {
        topics::create(&mut client, LOG, None).await;
        for room in ROOMS {
            let create = json!({ "name": room, "presence": true, "presenceLog": LOG });
            client.retry_until_status(&Request::post("/topics", &create), &[200, 201]).await;
        }

        let residents: BTreeSet<String> = (0..RESIDENTS).map(|number| format!("resident-{number}")).collect();
        let pages = residents.iter().map(|user| open_page(client.fork(), user)).collect();
        close_tabs(&mut client, testbed).await;
        wait_for_users(testbed, "all residents are members", |users| users.is_superset(&residents)).await;

        Self { _residents_pages: pages, residents, visits: Worker::start(|stop| visit(client, stop)) }
    }

    pub(super) fn close_visitors_pages(&self) {
        self.visits.request_stop();
    }

    /// Waits until all visitors have left. Returns the presence state of each node.
    pub(super) async fn stop(self, testbed: &Testbed) -> BTreeMap<String, Presence> {
        self.visits.stop("the visits end").await;
        let only_residents = async || users(testbed).await.filter(|users| *users == self.residents);
        within(LEAVES_TIME_MAX, "all visitors leave", poll_until(only_residents)).await;
        if testbed.scenario.tiny_limits {
            let client = &testbed.cluster.client;
            let url = testbed.cluster.url(0);
            let only_in_rooms = async || {
                let in_rooms = members(client, url).await?.len() as u64;
                (client.metric(url, "repl_presence_members ").await? == in_rooms).then_some(())
            };
            within(LEAVES_TIME_MAX, "greedy users and subscribers leave", poll_until(only_in_rooms)).await;
        }

        let mut nodes = BTreeMap::new();
        for url in testbed.cluster.urls() {
            let presence = async || read(&testbed.cluster.client, &url).await;
            nodes.insert(url.clone(), wait_until("a presence log that has stopped growing", presence).await);
        }

        let leaves = nodes.values().flat_map(|node| &node.log).filter(|change| change.event == PresenceEvent::Left);
        let left_users: BTreeSet<String> = leaves.map(|change| change.user.clone()).collect();
        for user in left_users.intersection(&self.residents) {
            testbed.recorder.report(Violation::FalseLeave { user: user.clone() });
        }
        nodes
    }
}

/// Deletes the rooms. Call it before the topic of their presence log is deleted. Residents may still be members, and
/// the nodes would raise a health warning if they couldn't log their leaves.
pub(super) async fn delete_rooms(client: &mut WorkloadClient) {
    for room in ROOMS {
        client.retry_until_status(&Request::delete(&format!("/topics/{room}")), &[204, 404]).await;
    }
}

/// Checks, for each protocol, that a user leaves after the grace period when their tab closes. An election extends that
/// period, so the check is skipped if one occurs.
async fn close_tabs(client: &mut WorkloadClient, testbed: &Testbed) {
    let scenario = client.context.scenario.clone();
    let observer = &testbed.cluster.client;
    let url = testbed.cluster.url(0);

    let open = |protocol| {
        let mut client = client.fork();
        let user = format!("tab-{protocol:?}");
        client.protocol = protocol;
        (user.clone(), open_page(client, &user))
    };
    let (tabs, pages): (BTreeSet<String>, Vec<_>) = scenario.protocols.iter().copied().map(open).unzip();
    wait_for_users(testbed, "open tabs are members", |users| users.is_superset(&tabs)).await;

    let term = observer.metric(url, "repl_raft_term").await;
    let due = Instant::now() + scenario.grace + LEAVE_SLACK;
    drop(pages);
    let users = wait_for_users(testbed, "closed tabs leave", |users| users.is_disjoint(&tabs) || due < Instant::now());
    let users = users.await;
    if observer.metric(url, "repl_raft_term").await == term {
        for user in users.intersection(&tabs) {
            testbed.recorder.report(Violation::LateLeave { user: user.clone() });
        }
    }
}

/// Opens and closes pages at random.
async fn visit(mut client: WorkloadClient, stop: CancellationToken) {
    let mut pages: [Option<Worker<()>>; VISITORS_PAGES] = Default::default();
    while stop.run_until_cancelled(sleep(PAUSE)).await.is_some() {
        let page = client.rng.usize(..VISITORS_PAGES);
        pages[page] = pages[page].is_none().then(|| open_page(client.fork(), &format!("visitor-{}", page % VISITORS)));
    }
}

/// Subscribes a user to one or both rooms, until the returned worker is dropped.
fn open_page(mut client: WorkloadClient, user: &str) -> Worker<()> {
    let [a, b] = ROOMS;
    let rooms = one_of(&mut client.rng, &[format!("topic={a}"), format!("topic={b}"), format!("topic={a}&topic={b}")]);
    client.token = client.token.map(|_| user_token(user));
    let path = if client.token.is_some() { format!("/sse?{rooms}") } else { format!("/sse?{rooms}&as={user}") };

    let context = client.context.clone();
    let mut source = EventSource::new(client, &path);
    let is_resident = user.starts_with("resident-");
    Worker::start(|_| async move {
        let mut away_since: Option<Instant> = None;
        loop {
            match source.next_or_disconnect().await {
                Ok(_) => {
                    let was_long = away_since.take().is_some_and(|since| since.elapsed() > context.scenario.grace);
                    context.recorder.cover_if(is_resident && was_long, CoveragePoint::DisconnectedBeyondGrace);
                }
                Err(Disconnect::Ended | Disconnect::Lost) => away_since = away_since.or(Some(Instant::now())),
                Err(Disconnect::Refused(status)) => {
                    context.recorder.report(Violation::UnexpectedResponse(format!("{path}: {status}")));
                    return;
                }
            }
        }
    })
}

async fn wait_for_users(testbed: &Testbed, what: &str, holds: impl Fn(&BTreeSet<String>) -> bool) -> BTreeSet<String> {
    wait_until(what, async || users(testbed).await.filter(&holds)).await
}

/// The members of both rooms, as the first node knows them.
async fn users(testbed: &Testbed) -> Option<BTreeSet<String>> {
    let members = members(&testbed.cluster.client, testbed.cluster.url(0)).await?;
    Some(members.into_iter().map(|(_, user)| user).collect())
}

/// Reads a node's log and members. Returns `None` if the log grew in between.
async fn read(client: &Client, node: &str) -> Option<Presence> {
    let messages = client.messages(node, LOG).await?;
    let members = members(client, node).await?;
    let changes = messages.iter().map(|message| serde_json::from_value(message.value["changes"].clone()));
    let log = changes.flat_map(|changes: Result<Vec<PresenceChange>, _>| changes.expect("changes")).collect();

    (client.messages(node, LOG).await? == messages).then_some(Presence { log, members })
}

/// Reads the members of both rooms, as pairs of a room and a user.
async fn members(client: &Client, node: &str) -> Option<BTreeSet<(String, String)>> {
    let mut members = BTreeSet::new();
    for room in ROOMS {
        let response = client.get(node, &format!("/topics/{room}/presence")).await;
        if response.status != 200 {
            return None;
        }

        let roster = response.json();
        let users = roster["members"].as_array().expect("a list").iter();
        members.extend(users.map(|member| (room.to_owned(), text(&member["id"]))));
    }
    Some(members)
}
