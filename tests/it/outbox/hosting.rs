//! Databases as they are hosted: an empty read counts only if it could have seen a row.

use super::{Database, ROLE, wait_for_failure, wait_for_orders, wait_until_resolved};
use crate::support::cluster::wait_until;

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn a_row_security_policy_that_hides_rows_is_reported_and_one_that_shows_all_works() {
    let database = Database::pooled().await;
    let postgres = &database.postgres;
    postgres.query("alter table repl_outbox_cluster enable row level security").await;
    let cluster = database.cluster(1, &["--auto-create"]).await;
    let follow = async |cause: String| {
        postgres.query(&cause.split_once("run: ").expect("a statement").1.replace("ROLE", ROLE)).await;
    };
    follow(wait_for_failure(&cluster, r#"rows of "repl_outbox_cluster""#).await).await;
    database.insert([1]).await;
    database.wait_until_no_row_waits().await;
    // The role can't use the schema of the second, as on Supabase.
    let for_others = "create policy others on repl_outbox to pg_monitor using (true);
        create schema auth; create function auth.role() returns text language sql as $$ select 'anon' $$;
        create policy service on repl_outbox using (auth.role() = 'service_role')";
    postgres.query(&format!("alter table repl_outbox enable row level security; {for_others}")).await;
    database.insert([2]).await;
    let cause = wait_for_failure(&cluster, r#"rows of "repl_outbox" "#).await;
    let lag = async || cluster.client.metric(cluster.url(0), "repl_outbox_lag_seconds").await.filter(|lag| *lag > 0);
    wait_until("a lag", lag).await;
    follow(cause).await;
    wait_for_orders(&cluster, 0, 2).await;
    wait_until_resolved(&cluster, "outbox_failing").await;

    postgres.query("create policy few on repl_outbox as restrictive using (topic = 'orders')").await;
    wait_for_failure(&cluster, "row-level security may hide rows").await;
    postgres.query(&format!("alter policy few on repl_outbox using (current_user = '{ROLE}')")).await;
    wait_until_resolved(&cluster, "outbox_failing").await;

    postgres.query("create policy fixed on repl_outbox as restrictive for update using (false)").await;
    postgres.query("insert into repl_outbox (topic, value) values ('..', '0')").await;
    wait_for_failure(&cluster, "row 3 can't be marked as refused").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn the_outbox_fails_over_from_a_read_only_database_and_reloads_its_url_file() {
    let old = Database::pooled().await;
    let new = Database::new().await;
    let (pooler, direct) = (&old.pooler.as_ref().expect("pooled").address.address, new.url("127.0.0.1", ""));
    old.set_url(&direct.replace('@', &format!("@{pooler},")));
    let cluster = old.cluster(1, &["--auto-create"]).await;
    let set_read_only = async |value| {
        old.postgres.query(&format!("alter system set default_transaction_read_only = {value}")).await;
        old.postgres.query("select pg_reload_conf()").await;
    };
    old.insert([1]).await;
    old.wait_until_no_row_waits().await;
    set_read_only("on").await;
    new.insert([2]).await;
    new.wait_until_no_row_waits().await;

    set_read_only("off").await;
    old.set_url(&old.url("127.0.0.1", ""));
    let is_writable = async || (old.postgres.query("show transaction_read_only").await == ["off"]).then_some(());
    wait_until("it takes writes", is_writable).await;
    old.insert([3]).await;
    wait_for_orders(&cluster, 0, 3).await;
}
