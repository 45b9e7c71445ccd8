//! Tiny limits, and users who take all places in them. The other clients must not notice.

use std::time::Duration;

use serde_json::json;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::event_source::EventSource;
use super::scene::{Actor, pass, user_token};
use super::situation::Situation;
use super::testbed::Testbed;
use super::topics::text;
use crate::cluster::{wait_until, with_timeout};

/// More than the users of [`super::presence`] need together.
const MEMBERS: u64 = 32;
const TICKETS: u64 = 8;
const REVOCATIONS: u64 = 3;
const SUBSCRIPTIONS: u64 = 1;

/// Each kind, its setting and its limit.
const LIMITS: [(&str, &str, u64); 4] = [
    ("members", "--max-members", MEMBERS),
    ("tickets", "--max-tickets", TICKETS),
    ("revocations", "--max-revocations", REVOCATIONS),
    ("subscriptions", "--mercure-max-subscriptions", SUBSCRIPTIONS),
];

/// Tickets and revocations outlast the world, and so do their findings.
pub(super) const LASTING_FINDINGS: [&str; 2] = ["ticket_limit", "revocation_limit"];

/// Users who read rooms that don't exist.
const SQUATTERS: usize = 2;

/// Between two rounds of those who take places.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) fn arguments(has_hub: bool) -> Vec<String> {
    let limits = LIMITS.map(|(_, flag, max)| format!("{flag}={max}"));
    let listing = has_hub.then(|| "--mercure-subscriptions".to_owned());
    limits.into_iter().chain(["--presence=squat:*".to_owned()]).chain(listing).collect()
}

/// Returns when members and tickets are full. Until it is stopped, it takes what becomes free, and a guest asks for tickets.
pub(super) async fn fill(mut caller: Caller, testbed: &Testbed) -> Actor<()> {
    let (client, url) = (&testbed.cluster.client, testbed.cluster.url(0));
    let has = async |gauge: &str, count| (client.metric(url, gauge).await == Some(count)).then_some(());
    wait_until("the limits are in force", async || has(r#"repl_state_items_max{kind="members"}"#, MEMBERS).await).await;
    with_timeout("tickets are full", take_tickets(&mut caller)).await;
    let actor = Actor::start(|stop| async move {
        while !stop.is_cancelled() {
            // A new page asks for its places again.
            let _pages: Vec<_> = (0..SQUATTERS).map(|number| squat(caller.fork(), number)).collect();
            take_tickets(&mut caller).await;
            caller.token = Some(user_token("guest"));
            caller.insist(&Call::post("/tickets", &json!({ "topics": ["a"], "lifeSeconds": 1 })), &[201]).await;
            check_usage(&mut caller).await;
            pass(PAUSE).await;
        }
    });
    wait_until("members are full", async || has(r#"repl_state_items{kind="members"}"#, MEMBERS).await).await;
    testbed.journal.count(Situation::MembersAndTicketsFull);
    actor
}

/// As [`Caller::insist`], and lifts all revocations if there is no room for this one.
pub(super) async fn insist_on_revocation(caller: &mut Caller, call: &Call) {
    while is_refused(caller, call, 204, "revocations-full").await {
        caller.scene.journal.count(Situation::RevocationsFull);
        let list = caller.insist(&Call::get("/revocations"), &[200]).await.json();
        for revocation in list["revocations"].as_array().expect("a list") {
            let lift = Call::delete(&format!("/revocations?subject={}", text(&revocation["subject"])));
            caller.insist(&lift, &[204, 404]).await;
        }
    }
}

/// A page with more rooms than there are places.
fn squat(mut caller: Caller, number: usize) -> Actor<()> {
    let rooms: Vec<_> = (0..=MEMBERS).map(|room| format!("topic=squat:{number}-{room}")).collect();
    caller.token = Some(user_token(&format!("squatter-{number}")));
    let mut source = EventSource::new(caller, &format!("/sse?{}", rooms.join("&")));
    Actor::start(|_| async move { while source.next().await.is_ok() {} })
}

async fn take_tickets(caller: &mut Caller) {
    let call = Call::post("/tickets", &json!({ "topics": ["a"], "lifeSeconds": 3600 }));
    caller.token = Some(user_token("collector"));
    while !is_refused(caller, &call, 201, "tickets-full").await {}
}

/// Repeats a call until it has this status, or is refused with this code.
async fn is_refused(caller: &mut Caller, call: &Call, status: u16, code: &str) -> bool {
    loop {
        let node = caller.any_node();
        match caller.call(&node, call).await {
            Ok(response) if response.status == status => return false,
            Ok(response) if response.code().as_deref() == Some(code) => return true,
            Ok(response) if !matches!(response.status, 503 | 504 | 507) => caller.unexpected(call, &response),
            _ => {}
        }
        pass(PAUSE / 10).await;
    }
}

async fn check_usage(caller: &mut Caller) {
    let (mut monitor, node) = (caller.fork(), caller.any_node());
    let Ok(metrics) = monitor.call(&node, &Call::get("/metrics")).await else { return };
    for (kind, _, max) in LIMITS {
        let gauge = format!("repl_state_items{{kind=\"{kind}\"}} ");
        let count = metrics.text.lines().find_map(|line| line.strip_prefix(&gauge)?.parse().ok());
        if let Some(count) = count.filter(|count: &u64| *count > max) {
            caller.scene.journal.breach(Breach::BeyondLimit { kind, count });
        }
    }
}
