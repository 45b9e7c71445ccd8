//! An application that publishes through the outbox of a real PostgreSQL, and the rules for its rows.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tokio_postgres::{Client, NoTls};
use tokio_util::sync::CancellationToken;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::honesty::Flow;
use super::scene::{Actor, pass};
use super::situation::Situation;
use super::testbed::Testbed;
use super::topics;
use super::world::Retention;
use crate::cli::repl;
use crate::cluster::{Postgres, wait_until};

/// The broker's role, which has only the documented grants.
pub(super) const ROLE: &str = "broker";

/// Keeps all its rows, for the rules.
const TOPIC: &str = "rows:kept";

/// Has the default retention, and gets the rows of statements that change a whole table.
pub(super) const BULK_TOPIC: &str = "rows:bulk";
const BULK_ROWS: usize = 2000;

/// Keeps one message, and gets a row of each transaction. The webhook has it.
pub(super) const LATEST_TOPIC: &str = "rows:latest";

/// A transaction changes one record so often, and then inserts a row for a topic that the webhook doesn't have.
const CHANGES: usize = 300;
const UNRELATED_TOPIC: &str = "rows:unrelated";

/// That row is late after so many pauses, each with a publish. So a machine that is busy gets more time.
const LATE_AFTER_PAUSES: usize = 80;

/// Between two transactions.
const PAUSE: Duration = Duration::from_millis(100);

/// One in so many transactions is rolled back, and one in so many is a bulk.
const ROLLBACK_ONE_IN: usize = 5;
const BULK_ONE_IN: usize = 300;

const WAITING: &str = "select min(id) from repl_outbox where refused is null";

pub(super) struct Application(Actor<Rows>);

/// The values of the rows, which rise.
#[derive(Debug, Default)]
struct Rows {
    committed: Vec<u64>,
    /// The connection broke before the commit was answered.
    unknown: BTreeSet<u64>,
}

/// Starts a database with the tables, and writes its URL to a file. It is a Unix socket, which nodes reach from any network.
pub(super) async fn database(url_file: &Path) -> Option<Postgres> {
    let postgres = Postgres::new().await?;
    let schema = repl(&["outbox", "schema", "--role", ROLE]).output().expect("it runs").stdout;
    postgres.query(&format!("create role {ROLE} login; {}", String::from_utf8(schema).expect("UTF-8"))).await;
    fs::write(url_file, postgres.admin_url().replace("postgres@", &format!("{ROLE}@"))).expect("written");
    Some(postgres)
}

impl Application {
    pub(super) async fn start(mut caller: Caller, postgres: &Postgres) -> Self {
        topics::create(&mut caller, TOPIC, None).await;
        topics::create(&mut caller, LATEST_TOPIC, Some(Retention::Messages(1))).await;
        topics::create(&mut caller, UNRELATED_TOPIC, None).await;
        caller.insist(&Call::post("/topics", &json!({ "name": BULK_TOPIC })), &[200, 201]).await;
        postgres.query("insert into repl_outbox (topic, value) values ('no-such-topic', '0')").await;
        caller.scene.flows.expect(Flow::Rows, true);
        Self(Actor::start(|stop| insert(caller, postgres.admin_url(), stop)))
    }

    /// Waits until no row waits, and checks what was published.
    pub(super) async fn stop(self, testbed: &Testbed, postgres: &Postgres) {
        let rows = self.0.stop("the last transaction").await;
        wait_until("the outbox catches up", async || (postgres.query(WAITING).await == ["null"]).then_some(())).await;
        testbed.flows.expect(Flow::Rows, false);
        let refused = postgres.query("delete from repl_outbox returning split_part(refused, ':', 1)").await;
        if refused != ["topic-not-found"] {
            testbed.journal.breach(Breach::RefusedRowMissing);
        }
        testbed.wait_until_level().await;
        let published = async || testbed.cluster.client.messages(testbed.cluster.url(0), TOPIC).await;
        let published = wait_until("the published rows", published).await;
        let values: Vec<u64> = published.iter().map(|message| message.value.as_u64().expect("a number")).collect();
        rows.check(&values).into_iter().for_each(|breach| testbed.journal.breach(breach));
    }
}

/// A topic that keeps one message delays no row behind it, however slow the receiver is. Call it while no fault lasts, and before
/// any flood: after one, the receiver may be so far behind that rows rightly wait.
pub(super) async fn check_delay(caller: &mut Caller, postgres: &Postgres) {
    let unrelated = series(UNRELATED_TOPIC, 1, 1);
    let waiting = format!("select id from repl_outbox where topic = '{UNRELATED_TOPIC}'");
    let is_published = async || postgres.query(&waiting).await.is_empty();
    postgres.query(&unrelated).await;
    wait_until("the outbox is connected", async || is_published().await.then_some(())).await;

    postgres.query(&(series(LATEST_TOPIC, 1, CHANGES as u64) + &unrelated)).await;
    caller.scene.journal.count(Situation::RowBehindRetentionOfOne);
    for _ in 0..LATE_AFTER_PAUSES {
        pass(PAUSE).await;
        caller.insist(&Call::post(&format!("/topics/{UNRELATED_TOPIC}"), &json!({ "value": 0 })), &[201]).await;
        if is_published().await {
            return;
        }
    }
    caller.scene.journal.breach(Breach::LateRow);
}

impl Rows {
    fn check(&self, published: &[u64]) -> Option<Breach> {
        let taken = self.unknown.iter().filter(|value| published.contains(value));
        let expected: BTreeSet<u64> = self.committed.iter().chain(taken).copied().collect();
        let pairs = padded(expected.into_iter()).zip(padded(published.iter().copied()));
        let mut pairs = pairs.take_while(|pair| *pair != (None, None));
        pairs.find(|(expected, found)| expected != found).map(|(expected, found)| Breach::WrongRow { expected, found })
    }
}

fn padded(values: impl Iterator<Item = u64>) -> impl Iterator<Item = Option<u64>> {
    values.map(Some).chain(std::iter::repeat(None))
}

async fn insert(mut caller: Caller, url: String, stop: CancellationToken) -> Rows {
    let (mut rows, mut next, mut oldest) = (Rows::default(), 1, None);
    let mut connection: Option<Client> = None;
    for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
        pass(PAUSE).await;
        let Some(client) = connection.as_ref().filter(|client| !client.is_closed()) else {
            connection = connect(&url).await;
            continue;
        };
        let values = next..next + caller.rng.u64(1..4);
        next = values.end;
        let mut statements = series(TOPIC, values.start, values.end - 1) + &series(LATEST_TOPIC, next, next);
        if number % BULK_ONE_IN == 2 {
            statements += &series(BULK_TOPIC, 1, BULK_ROWS as u64);
        }
        let commits = !number.is_multiple_of(ROLLBACK_ONE_IN);
        let end = if commits { "commit" } else { "rollback" };
        match client.batch_execute(&format!("begin; {statements} {end}")).await {
            Ok(()) => rows.committed.extend(values.filter(|_| commits)),
            Err(_) => rows.unknown.extend(values.filter(|_| commits)),
        }
        if let Ok(row) = client.query_one(WAITING, &[]).await {
            let waiting: Option<i64> = row.get(0);
            if std::mem::replace(&mut oldest, waiting) != waiting || waiting.is_none() {
                caller.scene.flows.moved(Flow::Rows);
            }
        }
    }
    rows
}

fn series(topic: &str, first: u64, last: u64) -> String {
    format!("insert into repl_outbox (topic, value) select '{topic}', to_json(generate_series({first}, {last}));")
}

async fn connect(url: &str) -> Option<Client> {
    let (client, driver) = tokio_postgres::connect(url, NoTls).await.ok()?;
    tokio::spawn(driver);
    Some(client)
}

#[test]
fn a_row_that_is_lost_repeated_misplaced_or_was_rolled_back_is_found() {
    let rows = Rows { committed: vec![1, 2, 5], unknown: BTreeSet::from([4]) };
    let wrong = |expected, found| Some(Breach::WrongRow { expected, found });
    assert_eq!(rows.check(&[1, 2, 5]), None);
    assert_eq!(rows.check(&[1, 2, 4, 5]), None);
    assert_eq!(rows.check(&[1, 2]), wrong(Some(5), None));
    assert_eq!(rows.check(&[1, 2, 4, 4, 5]), wrong(Some(5), Some(4)));
    assert_eq!(rows.check(&[2, 1, 5]), wrong(Some(1), Some(2)));
    assert_eq!(rows.check(&[1, 2, 3, 5]), wrong(Some(5), Some(3)));
}
