//! PostgreSQL with the tables of the outbox.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tokio_postgres::Client;

use super::Setup;
use super::postgres_home::{PostgresHome, STOP_SIGNAL, connect, find_program};
use super::server::{Server, free_address};

/// A server with the default settings, so each commit is synced.
#[derive(Debug)]
pub(crate) struct Postgres {
    server: Server,
    url: String,
    home: PostgresHome,
}

impl Postgres {
    pub(crate) fn is_installed() -> bool {
        find_program("initdb").is_some()
    }

    pub(crate) async fn start(setup: &Setup) -> Result<Self> {
        let home = PostgresHome::new(tempfile::Builder::new().prefix("repl-bench-").tempdir_in(&setup.dir)?)?;
        let password = format!("{:032x}", fastrand::u128(..));
        home.write("password", &password)?;
        home.create_database(&["--auth", "scram-sha-256", "--pwfile", "password"])?;

        let address = free_address()?;
        let mut command = home.server_command(&address.port().to_string(), |program| setup.command(&program))?;
        // An empty list of directories turns the Unix socket off.
        command.args(["-k", ""]);
        let server = Server::start(command, &home.path().join("log"))?;

        let url = format!("postgres://postgres:{password}@{address}/postgres");
        fs::write(home.path().join("url"), &url)?;

        let mut postgres = Self { server, url: url.clone(), home };
        let client = postgres.server.wait_for("connection", async || connect(&url).await.ok()).await?;
        client.batch_execute(&output(Command::new(&setup.repl).args(["outbox", "schema"]))?).await?;
        Ok(postgres)
    }

    /// The path to pass as `--outbox-url-file`.
    pub(crate) fn url_file(&self) -> String {
        self.home.path().join("url").display().to_string()
    }

    pub(crate) async fn connect(&self) -> Result<Client> {
        Ok(connect(&self.url).await?)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.server.stop(STOP_SIGNAL);
    }
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("can't start {}", command.get_program().display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
