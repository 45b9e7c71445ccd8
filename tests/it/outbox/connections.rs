//! Settings, passwords and TLS.

mod certificates;
mod hosts;
mod secrets;

use std::fs;

use super::{Database, PASSWORD, ROLE, wait_for_failure, wait_for_orders, wait_until_resolved};
use crate::support::ca::TestCa;
use crate::support::cluster::Cluster;
use crate::support::program::repl;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_node_stays_ready_and_reports_outbox_connection_errors_without_leaking_the_password() {
    let mut database = Database::empty().await;
    database.postgres.kill();
    let cluster = database.cluster(1, &["--auto-create", "--log-level", "trace"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    let mut shown = wait_for_failure(&cluster, "Connection refused").await;
    client.wait_for_readyz(node, 200).await;
    client.publish(node, "orders", 1.into()).await;

    database.postgres.start().await;
    shown += &wait_for_failure(&cluster, "does not exist; `repl outbox schema`").await;
    database.postgres.query(&format!("alter role {ROLE} password '{PASSWORD}/2'")).await;
    database.create_tables(&[]).await;
    database
        .postgres
        .query(&format!("select pg_terminate_backend(pid) from pg_stat_activity where usename = '{ROLE}'"))
        .await;
    shown += &wait_for_failure(&cluster, "password authentication failed").await;

    database.set_url(&database.url("127.0.0.1", "").replace(PASSWORD, &format!("{PASSWORD}%2F2")));
    database.insert([2]).await;
    wait_for_orders(&cluster, 0, 2).await;
    wait_until_resolved(&cluster, "outbox_failing").await;
    assert!(client.metric(node, "repl_outbox_errors_total").await >= Some(3));
    for text in [shown, cluster.nodes[0].log(), client.get(node, "/metrics").await.text] {
        assert!(!text.contains(PASSWORD), "{text}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_certificate_of_the_database_is_verified() {
    let mut database = Database::new().await;
    let (dir, ca) = (database.files.path().to_owned(), TestCa::new());
    let [right, wrong] = [(&ca, "right"), (&TestCa::new(), "wrong")]
        .map(|(ca, name)| ca.write_certificate(&dir, name).to_str().expect("UTF-8").to_owned());
    let mut cluster = Cluster::without_nodes(&["--auto-create", "--outbox-url-file", &database.url_file()]);
    database.set_url(&database.url("localhost", "?sslmode=require&hostaddr=127.0.0.1"));
    database.insert([1]).await;
    cluster.prepare(&[]);
    cluster.nodes[0].set_variable("SSL_CERT_FILE", &wrong);
    cluster.nodes[0].start().await;
    wait_for_failure(&cluster, "server does not support TLS").await;

    let server = ca.issue(&dir, "server", &["localhost"]);
    database.postgres.enable_tls(&server.certificate, &server.key, None).await;
    wait_for_failure(&cluster, "name its CA with --outbox-ca").await;
    database.set_url(&database.url("127.0.0.1", &format!("?sslmode=verify-full&sslrootcert={right}")));
    wait_for_failure(&cluster, "it is for another host").await;
    assert_eq!(database.postgres.query("select count(*) from repl_outbox").await, ["1"]);

    // With `--outbox-ca`, `require` checks the name too.
    cluster.nodes[0].kill();
    cluster.nodes[0].set_variable("REPL_OUTBOX_CA", &right);
    database.set_url(&database.url("127.0.0.1", "?sslmode=require"));
    cluster.nodes[0].start().await;
    wait_for_failure(&cluster, "sslmode=verify-ca").await;

    // The roots of the system.
    cluster.nodes[0].kill();
    cluster.nodes[0].set_variable("SSL_CERT_FILE", &right);
    cluster.nodes[0].set_variable("REPL_OUTBOX_CA", "");
    database.set_url(&database.url("localhost", "?sslmode=verify-full&channel_binding=require"));
    cluster.nodes[0].start().await;
    wait_for_orders(&cluster, 0, 1).await;

    // `--outbox-ca` comes first, and the node shows a certificate of its own.
    cluster.nodes[0].kill();
    database.postgres.enable_tls(&server.certificate, &server.key, Some(right.as_ref())).await;
    let own = ca.issue(&dir, "client", &[ROLE]);
    let files = format!("?sslrootcert={wrong}&sslcert={}&sslkey={}", own.certificate.display(), own.key.display());
    database.set_url(&database.url("localhost", &files));
    cluster.nodes[0].set_variable("SSL_CERT_FILE", &wrong);
    cluster.nodes[0].set_variable("REPL_OUTBOX_CA", &right);
    cluster.nodes[0].start().await;
    database.insert([2]).await;
    wait_for_orders(&cluster, 0, 2).await;
}

#[test]
fn invalid_outbox_settings_are_refused_at_startup_and_by_config_check() {
    let directory = tempfile::tempdir().expect("a directory");
    for (url, arguments, expected) in [
        ("", "--outbox-url-file missing", "can't read missing (--outbox-url-file)"),
        ("", "--outbox-ca url", "--outbox-ca also needs --outbox-url-file"),
        ("", "--outbox-table a;b", "is not a table such as"),
        ("", "--outbox-url-file url", "must be one line such as"),
        ("postgres://u:PASSWORD/@localhost", "--outbox-url-file url", "must be percent-encoded"),
        ("postgres://u:PASSWORD@localhost?sslmode=maybe", "--outbox-url-file url", "sslmode must be"),
        ("postgres://u:PASSWORD@localhost", "--outbox-url-file url --outbox-ca url", "no valid certificate"),
        ("postgres://u:PASSWORD@localhost?sslmode=disable", "--outbox-url-file url --outbox-ca url", "contradicts"),
    ] {
        fs::write(directory.path().join("url"), url.replace("PASSWORD", PASSWORD)).expect("written");
        for command in [&["--listen", "127.0.0.1:0"][..], &["config", "check"]] {
            let output = repl(command).args(arguments.split(' ')).current_dir(&directory).output().expect("it runs");
            let text = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{text}");
            assert!(text.contains(expected) && !text.contains(PASSWORD), "{text}");
        }
    }
}
