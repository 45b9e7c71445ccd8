//! Workload: tiny limits, and greedy users who exhaust them. The other clients must not be affected.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::client::{Request, WorkloadClient};
use super::context::user_token;
use super::coverage::CoveragePoint;
use super::event_source::EventSource;
use super::testbed::Testbed;
use super::topics::text;
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{wait_until, with_timeout};

/// The limit on members, which is more than the users of [`super::presence`] need in total.
const MEMBERS: u64 = 32;
const TICKETS: u64 = 8;
const REVOCATIONS: u64 = 3;
const SUBSCRIPTIONS: u64 = 1;

/// The kind, the flag and the value of each limit.
const LIMITS: [(&str, &str, u64); 4] = [
    ("members", "--max-members", MEMBERS),
    ("tickets", "--max-tickets", TICKETS),
    ("revocations", "--max-revocations", REVOCATIONS),
    ("subscriptions", "--mercure-max-subscriptions", SUBSCRIPTIONS),
];

/// The health warnings that may remain at the end of a scenario, because its tickets and revocations haven't expired by
/// then.
pub(super) const LASTING_FINDINGS: [&str; 2] = ["ticket_limit", "revocation_limit"];

/// The number of users who subscribe to rooms that don't exist.
const GREEDY_USERS: usize = 2;

/// The pause between two rounds of the greedy users.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) fn arguments(has_hub: bool) -> Vec<String> {
    let limits = LIMITS.map(|(_, flag, max)| format!("{flag}={max}"));
    let listing = has_hub.then(|| "--mercure-subscriptions".to_owned());
    limits.into_iter().chain(["--presence=missing:*".to_owned()]).chain(listing).collect()
}

/// Starts the greedy users, and returns once they have reached the limits on members and tickets. The returned worker
/// keeps taking every slot that becomes free, while another user asks for tickets.
pub(super) async fn fill(mut client: WorkloadClient, testbed: &Testbed) -> Worker<()> {
    let observer = &testbed.cluster.client;
    let url = testbed.cluster.url(0);
    let gauge_equals = async |gauge: &str, count| (observer.metric(url, gauge).await == Some(count)).then_some(());
    wait_until("the limits are in force", async || {
        gauge_equals(r#"repl_state_items_max{kind="members"}"#, MEMBERS).await
    })
    .await;
    with_timeout("tickets are full", take_tickets(&mut client)).await;

    let worker = Worker::start(|stop| async move {
        while !stop.is_cancelled() {
            // Reconnecting makes the users request their memberships again.
            let _pages: Vec<_> = (0..GREEDY_USERS).map(|number| join_too_many_rooms(client.fork(), number)).collect();
            take_tickets(&mut client).await;

            client.token = Some(user_token("guest"));
            let request = Request::post("/tickets", &json!({ "topics": ["a"], "lifeSeconds": 1 }));
            client.retry_until_status(&request, &[201]).await;
            check_usage(&mut client).await;
            sleep(PAUSE).await;
        }
    });

    wait_until("members are full", async || gauge_equals(r#"repl_state_items{kind="members"}"#, MEMBERS).await).await;
    testbed.recorder.cover(CoveragePoint::MembersAndTicketsFull);
    worker
}

/// Like [`WorkloadClient::retry_until_status`], but lifts all revocations if there is no room for this one.
pub(super) async fn revoke_with_retries(client: &mut WorkloadClient, request: &Request) {
    while is_refused(client, request, 204, "revocations-full").await {
        client.context.recorder.cover(CoveragePoint::RevocationsFull);
        let list = client.retry_until_status(&Request::get("/revocations"), &[200]).await.json();
        for revocation in list["revocations"].as_array().expect("a list") {
            let lift = Request::delete(&format!("/revocations?subject={}", text(&revocation["subject"])));
            client.retry_until_status(&lift, &[204, 404]).await;
        }
    }
}

/// Subscribes a user to more rooms than the limit on members allows.
fn join_too_many_rooms(mut client: WorkloadClient, number: usize) -> Worker<()> {
    let rooms: Vec<_> = (0..=MEMBERS).map(|room| format!("topic=missing:{number}-{room}")).collect();
    client.token = Some(user_token(&format!("greedy-{number}")));
    let mut source = EventSource::new(client, &format!("/sse?{}", rooms.join("&")));
    Worker::start(|_| async move { while source.next().await.is_ok() {} })
}

/// Requests tickets until the limit is reached.
async fn take_tickets(client: &mut WorkloadClient) {
    let request = Request::post("/tickets", &json!({ "topics": ["a"], "lifeSeconds": 3600 }));
    client.token = Some(user_token("collector"));
    while !is_refused(client, &request, 201, "tickets-full").await {}
}

/// Retries a request until it gets `status`, or is refused with `code`. Returns whether it was refused.
async fn is_refused(client: &mut WorkloadClient, request: &Request, status: u16, code: &str) -> bool {
    loop {
        let node = client.random_node();
        match client.send(&node, request).await {
            Ok(response) if response.status == status => return false,
            Ok(response) if response.code().as_deref() == Some(code) => return true,
            Ok(response) if !matches!(response.status, 503 | 504 | 507) => client.report_unexpected(request, &response),
            _ => {}
        }
        sleep(PAUSE / 10).await;
    }
}

/// Checks that a random node is within all limits.
async fn check_usage(client: &mut WorkloadClient) {
    let mut monitor = client.fork();
    let node = client.random_node();
    let Ok(metrics) = monitor.send(&node, &Request::get("/metrics")).await else { return };

    for (kind, _, max) in LIMITS {
        let count = metrics.metric(&format!("repl_state_items{{kind=\"{kind}\"}} "));
        if let Some(count) = count
            && count > max
        {
            client.context.recorder.report(Violation::LimitExceeded { kind, count });
        }
    }
}
