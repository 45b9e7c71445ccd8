//! What all systems of a measurement are started with.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use tempfile::TempDir;

use super::{Clients, Cloud};

/// Where programs are, and where they run.
#[derive(Args, Clone, Debug)]
pub(crate) struct Setup {
    #[arg(long, value_name = "FILE", default_value_os_t = default_repl(), hide_default_value = true)]
    #[arg(help = "The repl program [default: `repl` beside this one]")]
    pub(crate) repl: PathBuf,
    #[arg(long, value_name = "FILE", default_value_os_t = env::temp_dir(), hide_default_value = true)]
    #[arg(help = "Where to create data directories, on the disk to measure [default: the temporary directory]")]
    pub(crate) dir: PathBuf,
    #[arg(long = "competitors", value_name = "FILE")]
    #[arg(default_value_os_t = default_competitors_dir(), hide_default_value = true)]
    #[arg(help = "Where the other systems are installed [default: `peers` in cargo's target directory]")]
    pub(crate) competitors_dir: PathBuf,
    /// Pin all servers to this core, with taskset, and keep the load off it.
    #[arg(long = "pin", value_name = "CORE")]
    pub(crate) pinned_core: Option<usize>,
    /// For bench/profile: report the start and end of each measurement; start after a line on stdin.
    #[arg(long = "announce")]
    pub(crate) profiler_markers: bool,

    // The modes set the remaining fields.
    #[arg(skip)]
    pub(crate) clients: Clients,
    #[arg(skip)]
    pub(crate) cloud: Cloud,
    /// Further flags of `repl`.
    #[arg(skip)]
    pub(crate) flags: Vec<String>,
    /// Whether the outgoing connections of `repl` accept the benchmark's self-signed certificate.
    #[arg(skip)]
    pub(crate) trusts_own_certificate: bool,
    /// The header line with a token for asking `repl` about its cluster, if the flags make it need one.
    #[arg(skip)]
    pub(crate) authorization: String,
    /// The time limit for starting and measuring one system under one workload.
    #[arg(skip = Duration::MAX)]
    pub(crate) timeout: Duration,
}

impl Setup {
    /// Returns a copy that passes further flags to `repl`.
    pub(crate) fn with_flags(&self, flags: &[&str]) -> Self {
        let mut setup = self.clone();
        setup.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        setup
    }

    /// A directory for one system, which is deleted when dropped.
    pub(super) fn temporary_dir(&self) -> Result<TempDir> {
        let dir = tempfile::Builder::new().prefix("repl-bench-").tempdir_in(&self.dir);
        dir.with_context(|| format!("can't create a directory in {}", self.dir.display()))
    }

    /// Finds a program or file of another system, installed by `bench/peers/install` or Debian.
    pub(super) fn find(&self, name: &str) -> Option<PathBuf> {
        let installed = [self.competitors_dir.join("bin")];
        let path = env::var_os("PATH").unwrap_or_default();
        let debian = ["/usr/sbin", "/usr/lib/nginx/modules"].map(PathBuf::from);
        let modules = [competitor_file("node/node_modules")];
        let folders = installed.into_iter().chain(env::split_paths(&path)).chain(debian).chain(modules);
        folders.map(|folder| folder.join(name)).find(|file| file.exists())
    }

    pub(super) fn program(&self, name: &str) -> Result<Command> {
        self.find(name).map(|program| self.command(&program)).with_context(|| format!("{name} is not installed"))
    }

    /// Builds a command that runs a program on the pinned core, if there is one. The program is pinned before it
    /// starts, so that it sizes its thread pool for one core.
    pub(super) fn command(&self, program: &Path) -> Command {
        let Some(core) = self.pinned_core else { return Command::new(program) };
        let mut command = Command::new("taskset");
        command.arg("-c").arg(core.to_string()).arg(program);
        command
    }

    /// The version that a program reports.
    pub(super) fn version(&self, program: &str, argument: &str) -> Result<String> {
        let output = self.program(program)?.arg(argument).output().with_context(|| format!("can't start {program}"))?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();

        let is_version = |word: &&str| word.contains('.') && word.contains(|c: char| c.is_ascii_digit());
        let word = text.split([' ', '\n', '/', '=', ',', '(', ')']).find(is_version).unwrap_or("unknown");
        Ok(word.trim_start_matches('v').to_owned())
    }
}

/// The path of a file in `bench/peers`.
pub(super) fn competitor_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("peers").join(path)
}

fn default_repl() -> PathBuf {
    env::current_exe().unwrap_or_default().with_file_name("repl")
}

/// Where `bench/peers/install` puts systems that are not Debian packages.
fn default_competitors_dir() -> PathBuf {
    let program = env::current_exe().unwrap_or_default();
    let target = program.parent().and_then(Path::parent).unwrap_or(Path::new("."));
    target.join("peers")
}
