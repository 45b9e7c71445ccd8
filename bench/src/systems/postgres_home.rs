//! How PostgreSQL is found, initialised and started.
//!
//! The tests in `tests/it` include this file too, so it uses nothing else of the benchmark.

use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::process::{Signal, geteuid};
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

/// Ends all of the server's processes without a checkpoint, so the next start recovers as after a crash. SIGKILL would
/// leave the server's shared memory behind.
pub(crate) const STOP_SIGNAL: Signal = Signal::QUIT;

/// The id of the user and group `nobody`. PostgreSQL and PgBouncer refuse to run as root.
const NOBODY: u32 = 65_534;

/// The temporary directory in which PostgreSQL's programs run. The database is in its folder `data`.
///
/// If this process runs as root, the directory belongs to `nobody`, and the programs run as that user.
#[derive(Debug)]
pub(crate) struct PostgresHome(TempDir);

impl PostgresHome {
    pub(crate) fn new(directory: TempDir) -> Result<Self> {
        chown_to_nobody(directory.path())?;
        Ok(Self(directory))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Creates the database, with the superuser `postgres`. `auth_options` tell `initdb` how clients authenticate.
    pub(crate) fn create_database(&self, auth_options: &[&str]) -> Result<()> {
        let mut initdb = self.command("initdb", Command::new)?;
        initdb.args(["-D", "data", "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync"]).args(auth_options);

        let output = initdb.output().context("can't start initdb")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// The command that runs the server on a port of 127.0.0.1. See [`Self::command`] for `new_command`.
    pub(crate) fn server_command(&self, port: &str, new_command: impl FnOnce(PathBuf) -> Command) -> Result<Command> {
        let mut command = self.command("postgres", new_command)?;
        command.args(["-D", "data", "-h", "127.0.0.1", "-p", port]);
        Ok(command)
    }

    /// The command that runs a program in this directory. `new_command` gets the program's path. It is
    /// [`Command::new`], unless the program needs a wrapper such as `taskset`.
    pub(crate) fn command(&self, name: &str, new_command: impl FnOnce(PathBuf) -> Command) -> Result<Command> {
        let program = find_program(name).with_context(|| format!("{name} is not installed"))?;
        let mut command = new_command(program);
        command.env_clear().current_dir(self.path()).stdin(Stdio::null());
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        Ok(command)
    }

    /// Writes a file that only its owner can read, as PostgreSQL requires of a private key.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.path().join(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        chown_to_nobody(&path)
    }
}

/// Opens a connection without TLS.
pub(crate) async fn connect(url: &str) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Finds a program. Debian's folders are searched before `PATH`, which doesn't list them.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest = versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("initdb").exists()).max();

    let path = env::var_os("PATH").unwrap_or_default();
    let folders = newest.into_iter().chain(["/usr/sbin".into()]).chain(env::split_paths(&path));
    folders.map(|folder| folder.join(name)).find(|program| program.exists())
}

fn chown_to_nobody(path: &Path) -> Result<()> {
    if geteuid().is_root() {
        chown(path, Some(NOBODY), Some(NOBODY))?;
    }
    Ok(())
}
