//! The broker is a light guest in the application's database.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::{Database, wait_for_failure, wait_for_orders};
use crate::support::cluster::wait_until;

/// At the default of 20 polls a second.
const POLLS_A_MONTH: u64 = 20 * 86_400 * 30;

/// What TLS 1.2 with AES-GCM adds to each answer. Version 1.3 adds less.
const TLS_BYTES: u64 = 29;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn polling_an_idle_outbox_causes_less_than_4_gb_of_database_egress_a_month() {
    let database = Database::new().await;
    // As on Supabase. Checking the policies takes bytes, too.
    let policy = "alter table repl_outbox enable row level security; create policy broker on repl_outbox using (true)";
    database.postgres.query(policy).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (real, proxy) = (format!("127.0.0.1:{}", database.postgres.port()), listener.local_addr().expect("an address"));
    database.set_url(&database.url("127.0.0.1", "").replace(&real, &proxy.to_string()));
    let [requests, bytes] = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));
    let counters = (Arc::clone(&requests), Arc::clone(&bytes));
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (near, far) = (near.into_split(), TcpStream::connect(&real).await.expect("it listens").into_split());
            tokio::spawn(copy(near.0, far.1, Arc::clone(&counters.0), |_| 1));
            tokio::spawn(copy(far.0, near.1, Arc::clone(&counters.1), |length| length));
        }
    });
    let _cluster = database.cluster(1, &["--auto-create"]).await;
    database.insert([1]).await;
    database.wait_until_no_row_waits().await;
    let after = async |count| {
        let now = || (requests.load(Ordering::SeqCst), bytes.load(Ordering::SeqCst));
        let goal = now().0 + count;
        wait_until("more polls", async || Some(now()).filter(|(requests, _)| *requests >= goal)).await
    };
    let (first, last) = (after(10).await, after(200).await);
    let each = (last.1 - first.1) / (last.0 - first.0);
    assert!((each + TLS_BYTES) * POLLS_A_MONTH < 4_000_000_000, "{each} bytes for each request");
}

async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, counter: Arc<AtomicU64>, weight: fn(u64) -> u64) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        counter.fetch_add(weight(length as u64), Ordering::SeqCst);
        let _ = to.write_all(&buffer[..length]).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn the_broker_backs_off_from_a_table_lock_and_reports_one_that_persists() {
    let database = Database::pooled().await;
    let cluster = database.cluster(1, &["--auto-create"]).await;
    database.insert([1]).await;
    database.wait_until_no_row_waits().await;
    // The broker has the first table and waits for the second. The application would notice the deadlock first.
    let migration = database.postgres.session().await;
    migration
        .batch_execute("begin; set local deadlock_timeout = '900ms'; lock repl_outbox_cluster")
        .await
        .expect("locked");
    database.insert([2]).await;
    let meet =
        "do $$ begin while not exists (select from pg_locks where not granted) loop end loop; lock repl_outbox; end $$";
    migration.batch_execute(meet).await.expect("no deadlock");
    wait_for_failure(&cluster, "a transaction has locked the table").await;
    migration.batch_execute("commit").await.expect("committed");
    wait_for_orders(&cluster, 0, 2).await;
    // A deadlock that the broker loses would also have let the application pass.
    assert_eq!(database.postgres.query("select sum(deadlocks) from pg_stat_database").await, ["0"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn dead_tuples_do_not_slow_down_reads_and_late_rows_keep_their_order() {
    const DEAD: u64 = 300_000;
    const ROUND: u64 = 10;
    let database = Database::pooled().await;
    let postgres = &database.postgres;
    let long = postgres.session().await;
    long.batch_execute("begin; insert into repl_outbox (topic, value) values ('orders', '0')").await.expect("inserted");
    let dead = format!("insert into repl_outbox (topic, value) select 'dead', '0' from generate_series(1, {DEAD})");
    postgres.query(&dead).await;
    postgres.query("delete from repl_outbox; insert into repl_outbox (topic, value) values ('closed', '0')").await;
    let cluster = database.cluster(1, &["--auto-create", "--outbox-publish", "orders"]).await;

    // The server reports both numbers together, and late.
    let visited = async |published: u64| {
        let query = format!(
            "select sum(idx_tup_read) from pg_stat_user_indexes join pg_stat_user_tables using (relid)
            where n_tup_del >= {DEAD} + {published} and relid = 'repl_outbox'::regclass"
        );
        wait_until("statistics", async || postgres.query(&query).await[0].parse::<u64>().ok()).await
    };
    let (mut last, mut before) = (0, 0);
    loop {
        for _ in 0..ROUND {
            last += 1;
            database.insert([last]).await;
            wait_for_orders(&cluster, 0, last).await;
        }
        let now = visited(last).await;
        if now - std::mem::replace(&mut before, now) < ROUND * DEAD / 4 {
            break;
        }
        assert!(last < 10 * ROUND, "each row still visits the dead ones");
    }

    long.batch_execute(&format!("update repl_outbox set value = '{}' where id = 1; commit", last + 1))
        .await
        .expect("done");
    database.insert([last + 2]).await;
    wait_for_orders(&cluster, 0, last + 2).await;
    // A row that is reset is far below the others, and the end waits for it.
    let reset = format!(
        "update repl_outbox set topic = 'orders', value = '{}', refused = null where refused is not null",
        last + 3
    );
    let end = format!(r#"insert into repl_outbox (topic, value, "end") values ('orders', '{}', true)"#, last + 4);
    postgres.query(&format!("{reset}; {end}")).await;
    wait_for_orders(&cluster, 0, last + 4).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn with_cached_sequence_ids_a_final_message_does_not_overtake_an_earlier_row_with_a_low_id() {
    let database = Database::new().await;
    let postgres = &database.postgres;
    let (long, early) = (postgres.session().await, postgres.session().await);
    postgres.query("alter table repl_outbox alter id set cache 20").await;
    long.batch_execute("begin isolation level repeatable read; select").await.expect("begun");
    early.batch_execute("select nextval('repl_outbox_id_seq')").await.expect("it has the lowest ids");
    postgres.query("insert into repl_outbox (topic, value) select 'dead', '0' from generate_series(1, 150000)").await;
    postgres.query("delete from repl_outbox").await;
    let cluster = database.cluster(1, &["--auto-create", "--outbox-poll", "500ms"]).await;
    for last in 1..=4 {
        database.insert([last]).await;
        wait_for_orders(&cluster, 0, last).await;
    }
    early.batch_execute("insert into repl_outbox (topic, value) values ('orders', '5')").await.expect("inserted");
    postgres.query(r#"insert into repl_outbox (topic, value, "end") values ('orders', '6', true)"#).await;
    wait_for_orders(&cluster, 0, 6).await;
}
