//! Each committed row is published once, whatever is killed.

use std::collections::BTreeMap;
use std::env;

use super::{Database, ROLE, wait_for_failure, wait_for_orders};
use crate::support::backup::{recover, roll_back, snapshot};
use crate::support::cluster::{Cluster, Event, Message, Observation, Subscriber, Subscription, wait_until};

/// A pgbench transaction that increments one of eight counters, and publishes its new value. One transaction in ten
/// also publishes a 0, and is then rolled back.
const SCRIPT: &str = r"
\set counter random(1, 8)
begin;
update counters set value = value + 1 where id = :counter returning value \gset
insert into repl_outbox (topic, value) values ('counters:' || :counter, to_json(:value));
\if random(1, 10) = 1
insert into repl_outbox (topic, value) values ('counters:' || :counter, '0');
rollback;
\else
commit;
\endif
";

/// The leader, the database, and both.
const ROUNDS_PER_CYCLE: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn committed_rows_arrive_once_and_in_order_while_leaders_and_the_database_are_killed() {
    let database = Database::new().await;
    // A server on which deletes are lost in a crash, unless the broker asks for more.
    database.postgres.query(&format!("alter role {ROLE} set synchronous_commit = off")).await;
    check_under_faults(database).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn committed_rows_arrive_once_and_in_order_through_pgbouncer() {
    let database = Database::pooled().await;
    check_under_faults(database).await;
}

/// `REPL_OUTBOX_TRANSACTIONS`: how many transactions commit, at least.
async fn check_under_faults(mut database: Database) {
    let transactions = env::var("REPL_OUTBOX_TRANSACTIONS").map_or(1_000, |count| count.parse().expect("a number"));
    let rounds = ROUNDS_PER_CYCLE * usize::div_ceil(transactions, 10_000);
    let rate = (transactions / 100).max(300).to_string();
    database.postgres.query("create table counters as select generate_series(1, 8) as id, 0 as value").await;
    let mut cluster = database.cluster(3, &["--auto-create", "--max-messages", "10000000", "--max-bytes", "1GB"]).await;
    let urls = cluster.urls();
    let subscription = Subscription::new(urls.iter().map(String::as_str), "/sse?match=counters:*");
    let subscriber = Subscriber::start(&cluster.client, subscription);
    subscriber.wait_for_event("repl.ready").await;
    let received = async || subscriber.wait_until("a count", |seen| Some(messages(seen).count())).await;

    let load = |database: &Database| database.postgres.pgbench(SCRIPT, &["--client", "8", "--rate", &rate]);
    let mut pgbench = load(&database);
    let wait_for_more = async || {
        let enough = received().await + transactions.div_ceil(rounds + 1);
        wait_until("more rows arrive", async || (received().await >= enough).then_some(())).await;
    };
    wait_for_more().await;
    for round in 0..rounds {
        let leader = cluster.leader().await;
        let (kills_leader, kills_database) = (round % ROUNDS_PER_CYCLE != 1, round % ROUNDS_PER_CYCLE != 0);
        if kills_leader {
            cluster.nodes[leader].kill();
        }
        if kills_database {
            database.postgres.kill();
            database.postgres.start().await;
            pgbench = load(&database);
        }
        wait_for_more().await;
        if kills_leader {
            cluster.nodes[leader].start().await;
        }
    }
    drop(pgbench);
    let clients = "select pid from pg_stat_activity where application_name = 'pgbench'";
    wait_until("pgbench is gone", async || database.postgres.query(clients).await.is_empty().then_some(())).await;

    // Whatever comes twice comes before this.
    database.wait_until_no_row_waits().await;
    let last = cluster.client.publish(cluster.url(0), "counters:last", 1.into()).await;
    let is_last = |seen: &[Observation]| messages(seen).next_back().is_some_and(|event| event.id == last.id);
    subscriber.wait_until("the last message", |seen| is_last(seen).then_some(())).await;
    assert!(subscriber.events().iter().all(|event| event.kind != "repl.gap"));
    let mut counters = BTreeMap::<String, u64>::new();
    for event in messages(&subscriber.seen()).filter(|event| event.id != last.id) {
        let Message { topic, value, .. } = serde_json::from_str(&event.data).expect("a message");
        let counter = counters.entry(topic).or_default();
        *counter += 1;
        assert_eq!(value, *counter, "{event:?}");
    }
    let counters: Vec<_> = counters.values().map(u64::to_string).collect();
    assert_eq!(counters, database.postgres.query("select value from counters order by id").await);
}

fn messages(seen: &[Observation]) -> impl DoubleEndedIterator<Item = &Event> {
    seen.iter().filter(|seen| seen.is_message()).filter_map(Observation::as_event)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_that_are_published_and_not_yet_deleted_are_not_published_again() {
    let database = Database::new().await;
    let policies =
        "alter table repl_outbox enable row level security; create policy reads on repl_outbox for select using (true)";
    database.postgres.query(policies).await;
    let mut cluster = database.cluster(1, &["--auto-create"]).await;
    database.insert(1..=3).await;
    wait_for_failure(&cluster, "row 1 is still there after it was deleted").await;
    cluster.nodes[0].kill();

    // A row with the id of a published one, as after a restore, is another row.
    database.postgres.query("update repl_outbox set key = gen_random_uuid(), value = '4' where id = 2").await;
    database.postgres.query("alter table repl_outbox disable row level security").await;
    cluster.nodes[0].start().await;
    database.wait_until_no_row_waits().await;
    wait_for_orders(&cluster, 0, 4).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_second_cluster_can_not_consume_the_outbox_table_until_ownership_is_transferred() {
    let database = Database::new().await;
    let first = database.cluster(1, &["--auto-create"]).await;
    database.insert(1..=2).await;
    wait_for_orders(&first, 0, 2).await;

    let second = database.cluster(1, &["--auto-create"]).await;
    let belongs_to = |cluster: &Cluster| format!("belongs to cluster {}", cluster.nodes[0].startup_info().cluster);
    let cause = wait_for_failure(&second, &belongs_to(&first)).await;
    database.insert(3..=4).await;
    wait_for_orders(&first, 0, 4).await;
    database.wait_until_no_row_waits().await;

    database.postgres.query(cause.split_once("run: ").expect("a statement").1).await;
    wait_for_failure(&first, &belongs_to(&second)).await;
    database.insert([1]).await;
    wait_for_orders(&second, 0, 1).await;
    wait_for_orders(&first, 0, 4).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn after_a_restore_the_sql_that_recover_prints_gives_the_outbox_table_to_the_new_cluster() {
    let database = Database::new().await;
    let mut cluster = database.cluster(1, &["--auto-create"]).await;
    let copy = cluster.path("copy");
    database.insert(1..=2).await;
    database.wait_until_no_row_waits().await;
    snapshot(&cluster.nodes[0], &copy).await;
    database.insert([99]).await;
    database.wait_until_no_row_waits().await;
    cluster.nodes[0].kill();

    roll_back(&cluster.nodes[0], &copy);
    let text = recover(&cluster.nodes[0]).await;
    cluster.nodes[0].start().await;
    database.insert(3..=4).await;
    wait_for_failure(&cluster, "belongs to cluster").await;
    database.postgres.query(text.lines().find(|line| line.starts_with("  update ")).expect("a statement")).await;
    wait_for_orders(&cluster, 0, 4).await;
}
