//! Certificates as `openssl` makes them, which psql accepts.

use std::process::Command;

use crate::outbox::{Database, wait_for_orders};

/// Without `-extfile`, OpenSSL before 3.2 signs certificates of version 1.
const SCRIPT: &str = "set -e
    new() { openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$2 -keyout $1.key $3; }
    sign() { openssl x509 -req -CA $2.crt -CAkey $2.key -CAcreateserial -out $1.crt $3; cat $2.crt >>$1.crt; }
    echo basicConstraints=CA:TRUE >ca.ext
    echo basicConstraints=CA:FALSE >server.ext
    new own localhost '-x509 -out own.crt'
    new root root '-x509 -out root.crt'
    new middle middle | sign middle root '-extfile ca.ext'
    new plain localhost | sign plain middle
    new client broker | sign client root
    new cloud project:instance | sign cloud root '-extfile server.ext'";

#[tokio::test]
#[ignore = "needs PostgreSQL and OpenSSL"]
async fn certificates_that_psql_accepts_with_a_root_certificate_file_are_accepted() {
    let mut database = Database::new().await;
    let dir = database.files.path().to_owned();
    let made = Command::new("sh").args(["-c", SCRIPT]).current_dir(&dir).output().expect("it runs");
    assert!(made.status.success(), "{made:?}");
    let cases = [
        ("own", "1.3", "sslmode=verify-full&sslrootcert=DIR/own.crt"),
        ("own", "1.3", "sslmode=no-verify"),
        ("plain", "1.2", "sslmode=verify-full&sslrootcert=DIR/root.crt"),
        ("cloud", "1.3", "sslmode=verify-full&sslrootcert=DIR/root.crt&host=project:instance"),
        ("cloud", "1.3", "sslmode=verify-ca&sslrootcert=DIR/root.crt"),
        ("plain", "1.3", "sslmode=require&sslrootcert=DIR/root.crt&sslcert=DIR/client.crt&sslkey=DIR/client.key"),
    ];
    let cluster = database.cluster(1, &["--auto-create"]).await;
    for (number, (server, version, query)) in (1..).zip(cases) {
        let query = query.replace("DIR", dir.to_str().expect("UTF-8"));
        database.set_url(&database.url("localhost", &format!("?hostaddr=127.0.0.1&channel_binding=require&{query}")));
        database.postgres.query(&format!("alter system set ssl_max_protocol_version = 'TLSv{version}'")).await;
        let [certificate, key] = ["crt", "key"].map(|ending| dir.join(format!("{server}.{ending}")));
        let of_clients = query.contains("sslcert").then(|| dir.join("root.crt"));
        database.postgres.enable_tls(&certificate, &key, of_clients.as_deref()).await;
        database.insert([number]).await;
        wait_for_orders(&cluster, 0, number).await;
    }
}
