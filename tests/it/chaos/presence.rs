//! Users in two rooms that share a presence log. Residents keep their page open all the time, and visitors come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::event_source::{Break, EventSource};
use super::history::{Presence, PresenceChange, PresenceEvent};
use super::scene::{Actor, pass, user_token};
use super::situation::Situation;
use super::testbed::Testbed;
use super::topics::{self, text};
use super::world::one_of;
use crate::cluster::{Client, poll_until, wait_until, within};

const ROOMS: [&str; 2] = ["presence:a", "presence:b"];
const LOG: &str = "presence:log";

const RESIDENTS: usize = 6;
const VISITORS: usize = 4;

/// More than there are visitors, so that some have streams on two nodes.
const VISITORS_PAGES: usize = 6;

/// Between two pages that are opened or closed.
const PAUSE: Duration = Duration::from_millis(200);

/// What a leave may take beyond the grace: far more than it needs, and less than a node takes to notice a silent client.
const LEAVE_SLACK: Duration = Duration::from_secs(20);

/// After a fault users have up to 70 s. Each election begins them anew, and a busy machine has several.
const LEAVES_TIME_MAX: Duration = Duration::from_secs(4 * 60);

pub(super) struct Users {
    /// Dropping one closes it.
    _residents_pages: Vec<Actor<()>>,
    residents: BTreeSet<String>,
    visits: Actor<()>,
}

impl Users {
    pub(super) async fn start(mut caller: Caller, testbed: &Testbed, residents_stay: bool) -> Self {
        topics::create(&mut caller, LOG, None).await;
        for room in ROOMS {
            let create = json!({ "name": room, "presence": true, "presenceLog": LOG });
            caller.insist(&Call::post("/topics", &create), &[200, 201]).await;
        }
        let count = if residents_stay { RESIDENTS } else { 0 };
        let residents: BTreeSet<String> = (0..count).map(|number| format!("resident-{number}")).collect();
        let pages = residents.iter().map(|user| open_page(caller.fork(), user)).collect();
        close_tabs(&mut caller, testbed).await;
        wait_for_users(testbed, "all residents are members", |users| users.is_superset(&residents)).await;
        Self { _residents_pages: pages, residents, visits: Actor::start(|stop| visit(caller, stop)) }
    }

    pub(super) fn close_visitors_pages(&self) {
        self.visits.tell_to_stop();
    }

    /// Waits until all visitors have left. Returns what each node has.
    pub(super) async fn stop(self, testbed: &Testbed) -> BTreeMap<String, Presence> {
        self.visits.stop("the visits end").await;
        let only_residents = async || users(testbed).await.filter(|users| *users == self.residents);
        within(LEAVES_TIME_MAX, "all visitors leave", poll_until(only_residents)).await;
        if testbed.world.tiny_limits {
            let (client, url) = (&testbed.cluster.client, testbed.cluster.url(0));
            let only_in_rooms = async || {
                let in_rooms = members(client, url).await?.len() as u64;
                (client.metric(url, "repl_presence_members ").await? == in_rooms).then_some(())
            };
            within(LEAVES_TIME_MAX, "squatters and subscribers leave", poll_until(only_in_rooms)).await;
        }
        let mut nodes = BTreeMap::new();
        for url in testbed.cluster.urls() {
            let presence = async || read(&testbed.cluster.client, &url).await;
            nodes.insert(url.clone(), wait_until("a presence log that stands still", presence).await);
        }
        let leaves = nodes.values().flat_map(|node| &node.log).filter(|change| change.event == PresenceEvent::Left);
        for user in leaves.map(|change| change.user.clone()).collect::<BTreeSet<_>>().intersection(&self.residents) {
            testbed.journal.breach(Breach::FalseLeave { user: user.clone() });
        }
        nodes
    }
}

/// Before their log: residents may still be members, and nodes report the leaves that find none.
pub(super) async fn delete_rooms(caller: &mut Caller) {
    for room in ROOMS {
        caller.insist(&Call::delete(&format!("/topics/{room}")), &[204, 404]).await;
    }
}

/// A closed tab leaves after the grace, over each protocol. An election extends the grace, so nothing is judged after one.
async fn close_tabs(caller: &mut Caller, testbed: &Testbed) {
    let (world, client, url) = (caller.scene.world.clone(), &testbed.cluster.client, testbed.cluster.url(0));
    let open = |protocol| {
        let (mut caller, user) = (caller.fork(), format!("tab-{protocol:?}"));
        caller.protocol = protocol;
        (user.clone(), open_page(caller, &user))
    };
    let (tabs, pages): (BTreeSet<String>, Vec<_>) = world.protocols.iter().copied().map(open).unzip();
    wait_for_users(testbed, "open tabs are members", |users| users.is_superset(&tabs)).await;
    let (term, due) = (client.metric(url, "repl_raft_term").await, Instant::now() + world.grace + LEAVE_SLACK);
    drop(pages);
    let users = wait_for_users(testbed, "closed tabs leave", |users| users.is_disjoint(&tabs) || due < Instant::now());
    let users = users.await;
    if client.metric(url, "repl_raft_term").await == term {
        users.intersection(&tabs).for_each(|user| testbed.journal.breach(Breach::LateLeave { user: user.clone() }));
    }
}

/// Opens and closes pages at random.
async fn visit(mut caller: Caller, stop: CancellationToken) {
    let mut pages: [Option<Actor<()>>; VISITORS_PAGES] = Default::default();
    while stop.run_until_cancelled(pass(PAUSE)).await.is_some() {
        let page = caller.rng.usize(..VISITORS_PAGES);
        pages[page] = pages[page].is_none().then(|| open_page(caller.fork(), &format!("visitor-{}", page % VISITORS)));
    }
}

fn open_page(mut caller: Caller, user: &str) -> Actor<()> {
    let [a, b] = ROOMS;
    let rooms = one_of(&mut caller.rng, &[format!("topic={a}"), format!("topic={b}"), format!("topic={a}&topic={b}")]);
    caller.token = caller.token.map(|_| user_token(user));
    let path = if caller.token.is_some() { format!("/sse?{rooms}") } else { format!("/sse?{rooms}&as={user}") };
    let (scene, mut source) = (caller.scene.clone(), EventSource::new(caller, &path));
    let is_resident = user.starts_with("resident-");
    Actor::start(|_| async move {
        let mut away_since: Option<Instant> = None;
        loop {
            match source.next_or_break().await {
                Ok(_) => {
                    let was_long = away_since.take().is_some_and(|since| since.elapsed() > scene.world.grace);
                    scene.journal.count_if(is_resident && was_long, Situation::AwayBeyondGrace);
                }
                Err(Break::Ended | Break::Lost) => away_since = away_since.or(Some(Instant::now())),
                Err(Break::Refused(status)) => {
                    return scene.journal.breach(Breach::Unexpected(format!("{path}: {status}")));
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

/// `None` if the log has grown while the members were read.
async fn read(client: &Client, node: &str) -> Option<Presence> {
    let (messages, members) = (client.messages(node, LOG).await?, members(client, node).await?);
    let changes = messages.iter().map(|message| serde_json::from_value(message.value["changes"].clone()));
    let log = changes.flat_map(|changes: Result<Vec<PresenceChange>, _>| changes.expect("changes")).collect();
    (client.messages(node, LOG).await? == messages).then_some(Presence { log, members })
}

/// Pairs of a room and a user.
async fn members(client: &Client, node: &str) -> Option<BTreeSet<(String, String)>> {
    let mut members = BTreeSet::new();
    for room in ROOMS {
        let response = client.get(node, &format!("/topics/{room}/presence")).await;
        let roster = Some(response).filter(|response| response.status == 200)?.json();
        let users = roster["members"].as_array().expect("a list").iter();
        members.extend(users.map(|member| (room.to_owned(), text(&member["id"]))));
    }
    Some(members)
}
