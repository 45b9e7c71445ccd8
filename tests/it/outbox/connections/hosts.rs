//! Several hosts.

use std::net::TcpListener;

use crate::outbox::{Database, PASSWORD, ROLE, wait_for_failure, wait_for_orders};
use crate::support::cluster::ReservedAddress;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_host_of_a_multi_host_database_url_has_its_own_connect_timeout_and_error() {
    let database = Database::new().await;
    // The kernel accepts its connections, and nothing responds.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (hangs, closed) = (listener.local_addr().expect("an address"), ReservedAddress::new());
    let (closed, real) = (&closed.address, format!("127.0.0.1:{}", database.postgres.port()));
    let admin_url = database.postgres.admin_url();
    let socket = admin_url.split(['=', '&']).nth(1).expect("a directory").replace('/', "%2F");
    let socket = format!("{socket}:{}", database.postgres.port());
    let url = |hosts: &str, query: &str| format!("postgis://{ROLE}:{hosts}/postgres?connect_timeout=1&pool=5&{query}");
    let read_only = "options=-c%20default_transaction_read_only%3Don";
    database.set_url(&url(&format!("wrong@{hangs},{closed},{real},{socket}"), read_only));
    let cluster = database.cluster(1, &["--auto-create"]).await;
    let cause = wait_for_failure(&cluster, &format!("{hangs}: no response within 2 s")).await;
    for part in [
        format!("{closed}: error connecting to server: Connection refused"),
        format!("{real}: the database says: password authentication failed"),
        format!(".s.PGSQL.{}: error connecting to server: database does not allow writes", database.postgres.port()),
    ] {
        assert!(cause.contains(&part), "{cause}");
    }

    // The server has no TLS, which a socket doesn't need.
    database.set_url(&url(&format!("{PASSWORD}@{hangs},{real},{socket}"), "ssl=true"));
    database.insert([1]).await;
    wait_for_orders(&cluster, 0, 1).await;
}
