//! PostgreSQL and PgBouncer, each a process of the test, in a temporary directory.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tokio_postgres::{Client, SimpleQueryMessage};

use super::postgres_home::{PostgresHome, STOP_SIGNAL, connect};
use super::{ReservedAddress, wait_until};
use crate::support::program::repl;

const SETTINGS: &str = "shared_buffers = 16MB\ndynamic_shared_memory_type = mmap\nfsync = off\n";

/// A PostgreSQL server with the database `postgres`. Roles need a password over TCP, but not over the Unix socket.
#[derive(Debug)]
pub(crate) struct Postgres {
    server: Option<Process>,
    address: ReservedAddress,
    home: PostgresHome,
}

/// A connection pooler in transaction mode.
#[derive(Debug)]
pub(crate) struct PgBouncer {
    pub(crate) address: ReservedAddress,
    _process: Process,
}

/// A child process. Dropping it sends the signal, and waits for the process to exit.
#[derive(Debug)]
pub(crate) struct Process(Child, Signal);

impl Postgres {
    pub(crate) async fn new() -> Self {
        let home = PostgresHome::new(tempfile::tempdir().expect("a temporary directory")).expect("its owner is set");
        home.create_database(&["--auth-local", "trust", "--auth-host", "scram-sha-256"]).expect("a database");

        let socket = format!("unix_socket_directories = '{}'\n", home.path().display());
        let mut postgres = Self { server: None, address: ReservedAddress::new(), home };
        postgres.write("data/postgresql.conf", &format!("{SETTINGS}{socket}"));

        postgres.start().await;
        postgres
    }

    pub(crate) async fn start(&mut self) {
        let mut command = self.home.server_command(self.port(), Command::new).expect("PostgreSQL is installed");
        self.server = Some(self.spawn(&mut command, STOP_SIGNAL));
        wait_until("PostgreSQL accepts connections", async || self.try_query("").await.ok()).await;
    }

    /// Stops the server without a checkpoint, so that its next start recovers as after a crash.
    pub(crate) fn kill(&mut self) {
        self.server = None;
    }

    /// Restarts the server with TLS. If `authority` is given, each client needs a certificate that it has signed.
    pub(crate) async fn enable_tls(&mut self, certificate: &Path, key: &Path, authority: Option<&Path>) {
        let files = [("server.crt", Some(certificate)), ("server.key", Some(key)), ("root.crt", authority)];
        for (name, file) in files {
            let Some(file) = file else { continue };
            self.write(&format!("data/{name}"), &fs::read_to_string(file).expect("a file"));
        }

        let (method, authority_file) = match authority {
            Some(_) => ("scram-sha-256 clientcert=verify-ca", "root.crt"),
            None => ("scram-sha-256", ""),
        };
        self.write("data/pg_hba.conf", &format!("local all all trust\nhostssl all all all {method}\n"));
        self.query("alter system set ssl = on").await;
        self.query(&format!("alter system set ssl_ca_file = '{authority_file}'")).await;

        self.kill();
        self.start().await;
    }

    pub(crate) fn port(&self) -> &str {
        port(&self.address)
    }

    /// The URL with which the superuser connects over the Unix socket.
    pub(crate) fn admin_url(&self) -> String {
        format!("postgresql://postgres@/postgres?host={}&port={}", self.home.path().display(), self.port())
    }

    /// Runs statements as the superuser. Returns the first column of their rows.
    pub(crate) async fn query(&self, sql: &str) -> Vec<String> {
        self.try_query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"))
    }

    /// Runs the statements that `repl outbox schema` prints for this role and these arguments.
    pub(crate) async fn create_outbox_tables(&self, role: &str, arguments: &[&str]) {
        let output = repl(&["outbox", "schema", "--role", role]).args(arguments).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        self.query(&String::from_utf8(output.stdout).expect("UTF-8")).await;
    }

    /// Opens a connection as the superuser, for a transaction that stays open.
    pub(crate) async fn session(&self) -> Client {
        Self::connect(&self.admin_url()).await.expect("it accepts connections")
    }

    /// Runs a script repeatedly, until the result is dropped or the server is killed.
    pub(crate) fn pgbench(&self, script: &str, arguments: &[&str]) -> Process {
        self.write("script.sql", script);
        let mut command = self.command("pgbench");
        command.args(["--no-vacuum", "--time", "3600", "--file", "script.sql"]).args(arguments).arg(self.admin_url());
        self.spawn(&mut command, Signal::KILL)
    }

    /// Starts PgBouncer for one role. It alternates between two connections to the server.
    pub(crate) fn pgbouncer(&self, role: &str, password: &str) -> PgBouncer {
        let address = ReservedAddress::new();
        self.write("users.txt", &format!("\"{role}\" \"{password}\"\n"));
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
             unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users.txt\npool_mode = transaction\n\
             min_pool_size = 2\nserver_round_robin = 1\nserver_login_retry = 1\n\
             server_reset_query = discard all\nserver_reset_query_always = 1\n",
            self.port(),
            port(&address)
        );
        self.write("pgbouncer.ini", &settings);

        let process = self.spawn(self.command("pgbouncer").arg("pgbouncer.ini"), Signal::KILL);
        PgBouncer { address, _process: process }
    }

    /// Opens a connection without TLS.
    pub(crate) async fn connect(url: &str) -> Result<Client, tokio_postgres::Error> {
        connect(url).await
    }

    async fn try_query(&self, sql: &str) -> Result<Vec<String>, tokio_postgres::Error> {
        let client = Self::connect(&self.admin_url()).await?;
        let first_column = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or("null").to_owned()),
            _ => None,
        };
        Ok(client.simple_query(sql).await?.into_iter().filter_map(first_column).collect())
    }

    fn command(&self, name: &str) -> Command {
        self.home.command(name, Command::new).expect("the program is installed")
    }

    fn spawn(&self, command: &mut Command, signal: Signal) -> Process {
        let log = File::options().create(true).append(true).open(self.home.path().join("log")).expect("a log");
        Process(command.stdout(Stdio::null()).stderr(log).spawn().expect("it starts"), signal)
    }

    fn write(&self, name: &str, text: &str) {
        self.home.write(name, text).expect("written");
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(self.home.path().join("log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            eprintln!("--- PostgreSQL\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Self(child, signal) = self;
        let _ = kill_process(Pid::from_child(child), *signal);
        let _ = child.wait();
    }
}

fn port(reserved: &ReservedAddress) -> &str {
    reserved.address.rsplit(':').next().expect("a port")
}
