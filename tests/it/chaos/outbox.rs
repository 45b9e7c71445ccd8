//! Workload: an application that publishes through the outbox of a real PostgreSQL, and the invariants of its rows.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::scenario::Retention;
use super::stalls::Activity;
use super::testbed::Testbed;
use super::topics;
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{Postgres, wait_until};

/// The broker's role, which has only the documented grants.
pub(super) const ROLE: &str = "broker";

/// This topic keeps all its rows, so that they can be checked.
const TOPIC: &str = "rows:kept";

/// This topic has the default retention, and gets the rows of bulk statements.
pub(super) const BULK_TOPIC: &str = "rows:bulk";
const BULK_ROWS: usize = 2000;

/// This topic keeps one message, and gets a row from each transaction. The webhook matches it.
pub(super) const LATEST_TOPIC: &str = "rows:latest";

/// To check for delays, a transaction inserts this many rows for [`LATEST_TOPIC`], and then one unrelated row for a
/// topic that the webhook doesn't match.
const CHANGES: usize = 300;
const UNRELATED_TOPIC: &str = "rows:unrelated";

/// The unrelated row counts as late after this many polls. Each poll includes a publish, so a busy machine gets more
/// time.
const LATE_AFTER_PAUSES: usize = 80;

/// The pause between two transactions.
const PAUSE: Duration = Duration::from_millis(100);

/// The shares of transactions that are rolled back, and that contain a bulk statement.
const ROLLBACK_ONE_IN: usize = 5;
const BULK_ONE_IN: usize = 300;

/// The query for the id of the oldest row that waits to be published.
const OLDEST_WAITING_ID: &str = "select min(id) from repl_outbox where refused is null";

pub(super) struct Application(Worker<Rows>);

/// The values of the inserted rows, which increase.
#[derive(Debug, Default)]
struct Rows {
    committed: Vec<u64>,
    /// The rows whose connection broke before the commit was confirmed.
    unknown: BTreeSet<u64>,
}

/// Starts a database with the outbox tables, and writes its URL to a file. The URL names a Unix socket, which nodes can
/// reach from any network namespace.
pub(super) async fn database(url_file: &Path) -> Postgres {
    let postgres = Postgres::new().await;
    postgres.query(&format!("create role {ROLE} login")).await;
    postgres.create_outbox_tables(ROLE, &[]).await;
    fs::write(url_file, postgres.admin_url().replace("postgres@", &format!("{ROLE}@"))).expect("written");
    postgres
}

impl Application {
    pub(super) async fn start(mut client: WorkloadClient, postgres: &Postgres) -> Self {
        topics::create(&mut client, TOPIC, None).await;
        topics::create(&mut client, LATEST_TOPIC, Some(Retention::Messages(1))).await;
        topics::create(&mut client, UNRELATED_TOPIC, None).await;
        client.retry_until_status(&Request::post("/topics", &json!({ "name": BULK_TOPIC })), &[200, 201]).await;

        postgres.query("insert into repl_outbox (topic, value) values ('no-such-topic', '0')").await;
        client.context.progress.set_pending(Activity::Outbox, true);
        Self(Worker::start(|stop| insert(client, postgres.admin_url(), stop)))
    }

    /// Waits until the outbox is drained, and checks what was published.
    pub(super) async fn stop(self, testbed: &Testbed, postgres: &Postgres) {
        let rows = self.0.stop("the last transaction").await;
        wait_until("the outbox catches up", async || {
            (postgres.query(OLDEST_WAITING_ID).await == ["null"]).then_some(())
        })
        .await;
        testbed.progress.set_pending(Activity::Outbox, false);

        let refused = postgres.query("delete from repl_outbox returning split_part(refused, ':', 1)").await;
        if refused != ["topic-not-found"] {
            testbed.recorder.report(Violation::RefusedRowMissing);
        }

        testbed.wait_until_caught_up().await;
        let published = async || testbed.cluster.client.messages(testbed.cluster.url(0), TOPIC).await;
        let published = wait_until("the published rows", published).await;
        let values: Vec<u64> = published.iter().map(|message| message.value.as_u64().expect("a number")).collect();
        if let Some(violation) = rows.check(&values) {
            testbed.recorder.report(violation);
        }
    }
}

/// Checks that rows for a topic that keeps one message don't delay later rows, however slow the webhook's receiver is.
/// Call it while no fault is active, and before any flood: after a flood, the receiver may lag so far behind that the
/// outbox waits for it by design.
pub(super) async fn check_delay(client: &mut WorkloadClient, postgres: &Postgres) {
    let unrelated = insert_rows_sql(UNRELATED_TOPIC, 1, 1);
    let waiting = format!("select id from repl_outbox where topic = '{UNRELATED_TOPIC}'");
    let is_published = async || postgres.query(&waiting).await.is_empty();
    postgres.query(&unrelated).await;
    wait_until("the outbox is connected", async || is_published().await.then_some(())).await;

    postgres.query(&(insert_rows_sql(LATEST_TOPIC, 1, CHANGES as u64) + &unrelated)).await;
    client.context.recorder.cover(CoveragePoint::RowBehindRetentionOfOne);

    // A bulk statement may have come just before. Its rows wait for the receiver by design, which must not count.
    let bulk_ahead = format!("select id from repl_outbox where topic = '{BULK_TOPIC}' and id < ({waiting}) limit 1");
    wait_until("earlier bulk rows are published", async || postgres.query(&bulk_ahead).await.is_empty().then_some(()))
        .await;

    for _ in 0..LATE_AFTER_PAUSES {
        sleep(PAUSE).await;
        let publish = Request::post(&format!("/topics/{UNRELATED_TOPIC}"), &json!({ "value": 0 }));
        client.retry_until_status(&publish, &[201]).await;
        if is_published().await {
            return;
        }
    }
    client.context.recorder.report(Violation::LateRow);
}

impl Rows {
    /// Compares the published values with the committed ones, and returns the first difference.
    fn check(&self, published: &[u64]) -> Option<Violation> {
        let unknown_but_published = self.unknown.iter().filter(|value| published.contains(value));
        let expected: BTreeSet<u64> = self.committed.iter().chain(unknown_but_published).copied().collect();

        let pairs = padded(expected.into_iter()).zip(padded(published.iter().copied()));
        let mut pairs = pairs.take_while(|pair| *pair != (None, None));
        let (expected, found) = pairs.find(|(expected, found)| expected != found)?;
        Some(Violation::WrongRow { expected, found })
    }
}

fn padded(values: impl Iterator<Item = u64>) -> impl Iterator<Item = Option<u64>> {
    values.map(Some).chain(std::iter::repeat(None))
}

/// Runs the application's transactions until `stop` is cancelled.
async fn insert(mut client: WorkloadClient, url: String, stop: CancellationToken) -> Rows {
    let mut rows = Rows::default();
    let mut next = 1;
    let mut oldest = None;
    let mut connection: Option<Client> = None;
    for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
        sleep(PAUSE).await;
        let Some(database) = connection.as_ref().filter(|database| !database.is_closed()) else {
            connection = Postgres::connect(&url).await.ok();
            continue;
        };

        let values = next..next + client.rng.u64(1..4);
        next = values.end;
        let mut statements =
            insert_rows_sql(TOPIC, values.start, values.end - 1) + &insert_rows_sql(LATEST_TOPIC, next, next);
        if number % BULK_ONE_IN == 2 {
            statements += &insert_rows_sql(BULK_TOPIC, 1, BULK_ROWS as u64);
        }

        let commits = !number.is_multiple_of(ROLLBACK_ONE_IN);
        let end = if commits { "commit" } else { "rollback" };
        match database.batch_execute(&format!("begin; {statements} {end}")).await {
            Ok(()) if commits => rows.committed.extend(values),
            Err(_) if commits => rows.unknown.extend(values),
            Ok(()) | Err(_) => {}
        }

        if let Ok(row) = database.query_one(OLDEST_WAITING_ID, &[]).await {
            let waiting: Option<i64> = row.get(0);
            if waiting != oldest || waiting.is_none() {
                client.context.progress.record_progress(Activity::Outbox);
            }
            oldest = waiting;
        }
    }
    rows
}

fn insert_rows_sql(topic: &str, first: u64, last: u64) -> String {
    format!("insert into repl_outbox (topic, value) select '{topic}', to_json(generate_series({first}, {last}));")
}

#[test]
fn a_lost_duplicated_reordered_or_rolled_back_outbox_row_is_detected() {
    let rows = Rows { committed: vec![1, 2, 5], unknown: BTreeSet::from([4]) };
    let wrong = |expected, found| Some(Violation::WrongRow { expected, found });
    assert_eq!(rows.check(&[1, 2, 5]), None);
    assert_eq!(rows.check(&[1, 2, 4, 5]), None);
    assert_eq!(rows.check(&[1, 2]), wrong(Some(5), None));
    assert_eq!(rows.check(&[1, 2, 4, 4, 5]), wrong(Some(5), Some(4)));
    assert_eq!(rows.check(&[2, 1, 5]), wrong(Some(1), Some(2)));
    assert_eq!(rows.check(&[1, 2, 3, 5]), wrong(Some(5), Some(3)));
}
