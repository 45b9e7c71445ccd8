//! One node: its process, its data directory and its log.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use serde::Deserialize;

use super::fsync::FsyncFaults;
use super::peer_link::PeerLink;
use super::reserved_address::ReservedAddress;
use super::wait::wait_until;

/// How many lines of each node's log are shown when a test fails.
const TAIL_LINES: usize = 60;

/// Errors of admin commands after which the same command may succeed.
const TRANSIENT_ERRORS: [&str; 8] = [
    "(no-leader)",
    "(busy)",
    "(quorum-at-risk)",
    "(not-caught-up)",
    "(node-unreachable)",
    "(outcome-unknown)",
    "no response within",
    "not all nodes could be compared",
];

/// A node that can be stopped or killed, and started again with the same data. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Node {
    directory: PathBuf,
    program: PathBuf,
    arguments: Vec<String>,
    /// The client address and the peer address, unless the arguments name others. They stay reserved while the node is
    /// down.
    addresses: [ReservedAddress; 2],
    /// The node's network namespace, if it differs from the test's.
    namespace: Option<String>,
    peer_link: Option<PeerLink>,
    /// Whether files are limited to a few megabytes, beyond which writes fail.
    limits_file_size: bool,
    /// The limit of open files, if it differs from the test's.
    descriptors_max: Option<u64>,
    fsync_faults: Option<FsyncFaults>,
    variables: Vec<(String, String)>,
    child: Option<Child>,
    startup_info: Option<StartupInfo>,
}

/// The content of the `--ready-file`, which a node writes once it accepts requests.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StartupInfo {
    pub(crate) cluster: String,
    pub(crate) node: u64,
    pub(crate) url: String,
    pub(crate) peer: String,
}

/// The resources that a node uses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// Resident set size.
    pub(crate) memory_kib: u64,
    pub(crate) descriptors: u64,
    /// Size of the data directory.
    pub(crate) disk_kib: u64,
}

impl Node {
    /// Creates a node that keeps its data and its log in `directory`, without starting it.
    pub(crate) fn new(directory: &Path, arguments: &[&str]) -> Self {
        fs::create_dir_all(directory).expect("a directory");
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        Self {
            directory: directory.to_owned(),
            program: env!("CARGO_BIN_EXE_repl").into(),
            arguments,
            addresses: [ReservedAddress::new(), ReservedAddress::new()],
            namespace: None,
            peer_link: None,
            limits_file_size: false,
            descriptors_max: None,
            fsync_faults: None,
            variables: Vec::new(),
            child: None,
            startup_info: None,
        }
    }

    /// Starts the process, without waiting for anything.
    pub(crate) fn spawn(&mut self) {
        assert!(self.child.is_none(), "the node is already running");
        let _ = fs::remove_file(self.ready_file());

        let [listen, peer_listen] = self.addresses.each_ref().map(|reserved| &reserved.address);
        let data_dir = self.data_dir();
        let ready_file = self.ready_file();
        let defaults: [(&str, &OsStr); 6] = [
            ("--listen", listen.as_ref()),
            ("--peer-listen", peer_listen.as_ref()),
            ("--data-dir", data_dir.as_ref()),
            ("--ready-file", ready_file.as_ref()),
            ("--log-format", "text".as_ref()),
            ("--drain-window", "1s".as_ref()),
        ];

        let mut command = self.wrapped_program();
        command.env_clear();
        command.envs(self.fsync_faults.iter().flat_map(FsyncFaults::variables));
        command.envs(self.variables.iter().cloned());
        for (flag, value) in defaults {
            if !self.arguments.iter().any(|argument| argument == flag) {
                command.arg(flag).arg(value);
            }
        }

        let log = OpenOptions::new().create(true).append(true).open(self.log_file()).expect("a log file");
        let child = command.args(&self.arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        self.child = Some(child.expect("it starts"));
    }

    /// Builds the command that runs the program in the node's network namespace, and under its resource limits.
    ///
    /// Each wrapper replaces itself with the command that it wraps, so the process id stays the same.
    fn wrapped_program(&self) -> Command {
        let mut words: Vec<String> = Vec::new();
        if let Some(namespace) = &self.namespace {
            // `ip netns exec` would also create a mount namespace, in which the test's disks stay mounted.
            words.extend(["nsenter".to_owned(), format!("--net=/run/netns/{namespace}")]);
        }
        if self.limits_file_size {
            // With SIGXFSZ ignored, a write beyond the limit fails instead of killing the process.
            words.extend(["sh", "-c", r#"trap "" XFSZ; ulimit -f 4000; exec "$0" "$@""#].map(str::to_owned));
        }
        if let Some(count) = self.descriptors_max {
            let script = format!(r#"ulimit -n {count}; exec "$0" "$@""#);
            words.extend(["sh".to_owned(), "-c".to_owned(), script]);
        }
        words.push(self.program.to_str().expect("a UTF-8 path").to_owned());

        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
    }

    /// Starts the process, and waits until it serves.
    pub(crate) async fn start(&mut self) -> StartupInfo {
        self.spawn();
        self.wait_until_serving().await
    }

    /// Waits until the started process serves.
    pub(crate) async fn wait_until_serving(&mut self) -> StartupInfo {
        let startup_info = wait_until("the node serves", async || {
            if let Some(status) = self.exited() {
                panic!("the node exited with {status} instead:\n{}", self.log());
            }
            serde_json::from_slice(&fs::read(self.ready_file()).ok()?).ok()
        });

        let startup_info: StartupInfo = startup_info.await;
        self.startup_info = Some(startup_info.clone());
        startup_info
    }

    /// Starts the process, and returns whether it serves. If it doesn't, it must have exited with code 1.
    pub(crate) async fn try_start(&mut self) -> bool {
        self.spawn();

        // `exit` is `None` if the node serves, and otherwise holds its exit code.
        let exit = wait_until("the node serves or exits", async || match self.exited() {
            Some(status) => Some(Some(status.code())),
            None => fs::read(self.ready_file()).is_ok().then_some(None),
        });
        let exit = exit.await;
        assert!(matches!(exit, None | Some(Some(1))), "the node exited with {exit:?}");
        exit.is_none()
    }

    /// Starts the process, which is expected to exit. Returns its exit code and its whole log.
    pub(crate) async fn start_expecting_exit(&mut self) -> (Option<i32>, String) {
        self.spawn();
        self.wait_for_exit().await
    }

    /// Waits until the process has exited. Returns its exit code and its whole log.
    pub(crate) async fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        let status = wait_until("the node exits", async || self.exited()).await;
        (status.code(), self.log())
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        let mut child = self.child.take().expect("it runs");
        child.kill().expect("it is our child");
        child.wait().expect("it exits");
    }

    /// Shuts the process down with SIGTERM. Returns its exit code.
    pub(crate) async fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.wait_for_exit().await.0
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("it is our child");
    }

    /// Suspends the process until SIGCONT. Waits for the effect, because on a busy machine SIGSTOP can take a while.
    pub(crate) async fn suspend(&self) {
        self.signal(Signal::STOP);
        self.wait_until_suspended().await;
    }

    /// Waits until no thread runs after a SIGSTOP. Threads that wait for the disk are stopped when their I/O completes.
    pub(crate) async fn wait_until_suspended(&self) {
        let tasks = format!("/proc/{}/task", self.child.as_ref().expect("it runs").id());
        let is_stopped = |task: PathBuf| {
            // A thread may have exited since the directory was listed.
            let Ok(stat) = fs::read_to_string(task.join("stat")) else { return true };
            // In `/proc`, the thread's state follows its name in parentheses. T is stopped, and D is waiting for I/O.
            matches!(stat.rsplit_once(") ").map(|(_, rest)| &rest[..1]), Some("T" | "D"))
        };

        wait_until("the node is suspended", async || {
            let mut tasks = fs::read_dir(&tasks).expect("the process exists");
            tasks.all(|task| is_stopped(task.expect("a task").path())).then_some(())
        })
        .await;
    }

    /// Runs `repl cluster` with these arguments on this node. Returns its exit code and its output.
    pub(crate) async fn try_admin(&self, args: &[&str]) -> (Option<i32>, String) {
        self.run(&[&["cluster"], args].concat()).await
    }

    /// Runs `repl` with these arguments and the data directory of this node. Returns its exit code and its output.
    pub(crate) async fn run(&self, args: &[&str]) -> (Option<i32>, String) {
        let mut command = self.command(args);
        let output = tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("it runs");
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8"))
    }

    /// Builds the command that [`Self::run`] runs, for the caller to start.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().args(args).arg("--data-dir").arg(self.data_dir());
        command
    }

    /// Like [`Self::try_admin`], but retries after transient errors, which a busy machine causes. Returns the output.
    pub(crate) async fn admin(&self, args: &[&str]) -> String {
        wait_until(&format!("{args:?} succeeds"), async || {
            let (code, text) = self.try_admin(args).await;
            let is_transient = TRANSIENT_ERRORS.iter().any(|why| text.contains(why));
            assert!(code == Some(0) || is_transient, "{args:?}: {code:?}, {text}");
            (code == Some(0)).then_some(text)
        })
        .await
    }

    /// Whether the latest process has written its ready file. It may have exited since.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready_file().exists()
    }

    /// Whether the node has a process, which may be suspended or still starting.
    pub(crate) fn is_running(&mut self) -> bool {
        self.exited().is_none() && self.child.is_some()
    }

    /// The current resource usage of the process.
    pub(crate) fn usage(&self) -> Usage {
        let process = format!("/proc/{}", self.child.as_ref().expect("it runs").id());
        let status = fs::read_to_string(format!("{process}/status")).expect("it runs");

        let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
        Usage {
            memory_kib: memory.and_then(|text| text.parse().ok()).expect("a number"),
            descriptors: fs::read_dir(format!("{process}/fd")).expect("it runs").count() as u64,
            disk_kib: disk_bytes(&self.data_dir()) / 1024,
        }
    }

    /// Deletes the node's data, so that it starts as a new node.
    pub(crate) fn wipe(&self) {
        assert!(self.child.is_none(), "the node is still running");
        // The directory itself stays, because it may be a mount point.
        for entry in fs::read_dir(self.data_dir()).expect("it had data") {
            let path = entry.expect("an entry").path();
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.expect("removed");
        }
    }

    /// Sets the network namespace. Like the setters below, this takes effect at the next start.
    pub(crate) fn set_namespace(&mut self, namespace: String) {
        self.namespace = Some(namespace);
    }

    /// Delays all calls that other nodes make to this one by `round_trip`. Call this before the node's first start.
    pub(crate) async fn set_distance(&mut self, round_trip: Duration) {
        let configured = self.arguments.iter().skip_while(|argument| *argument != "--peer-listen").nth(1);
        let target = configured.unwrap_or(&self.addresses[1].address).parse().expect("an address");
        let link = PeerLink::open(target, self.namespace.clone(), round_trip).await;
        self.arguments.extend(["--advertise-peer".to_owned(), link.address.clone()]);
        self.peer_link = Some(link);
    }

    pub(crate) fn set_arguments(&mut self, arguments: &[&str]) {
        self.arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
    }

    /// Replaces `--bootstrap` and `--join` in the arguments, so that the node joins through `peers` when it has no
    /// data.
    pub(crate) fn join_via(&mut self, peers: &[String]) {
        let mut args = std::mem::take(&mut self.arguments).into_iter();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--bootstrap" => {}
                "--join" => drop(args.next()),
                _ => self.arguments.push(arg),
            }
        }

        self.arguments.extend(peers.iter().flat_map(|peer| ["--join".to_owned(), peer.clone()]));
    }

    pub(crate) fn set_fsync_faults(&mut self, fsync: FsyncFaults) {
        self.fsync_faults = Some(fsync);
    }

    pub(crate) fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Makes writes fail once a file has a few megabytes.
    pub(crate) fn limit_file_size(&mut self, limits: bool) {
        self.limits_file_size = limits;
    }

    pub(crate) fn limit_descriptors(&mut self, count: u64) {
        self.descriptors_max = Some(count);
    }

    /// Lets the running process open only `count` more files. This takes effect at once.
    pub(crate) fn limit_free_descriptors(&self, count: u64) {
        self.limit_descriptors_now(self.usage().descriptors + count);
    }

    /// Lets the running process open only descriptors below `count`. Those that are already open stay open.
    pub(crate) fn limit_descriptors_now(&self, count: u64) {
        let limit = Rlimit { current: Some(count), maximum: getrlimit(Resource::Nofile).maximum };
        prlimit(Some(self.pid()), Resource::Nofile, limit).expect("it is our child");
    }

    pub(crate) fn url(&self) -> &str {
        &self.startup_info().url
    }

    /// The content of the ready file from the node's latest start.
    pub(crate) fn startup_info(&self) -> &StartupInfo {
        self.startup_info.as_ref().expect("the node was started")
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Waits until the node's log contains `text`.
    pub(crate) async fn wait_for_log(&self, text: &str) {
        wait_until(&format!("the node logs: {text}"), async || self.log().contains(text).then_some(())).await;
    }

    /// Returns the standard error of all the node's processes so far.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_file()).unwrap_or_default()).into_owned()
    }

    /// Returns the last line of the node's log.
    pub(crate) fn last_line(&self) -> String {
        self.log().lines().last().unwrap_or_default().to_owned()
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(self.child.as_ref().expect("it runs"))
    }

    /// Reaps the process if it has exited, and returns its status.
    fn exited(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().expect("it is our child")?;
        self.child = None;
        Some(status)
    }

    fn ready_file(&self) -> PathBuf {
        self.directory.join("ready.json")
    }

    fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }
}

/// Adds up the sizes of all files below `dir`. Ignores files that are deleted meanwhile.
pub(crate) fn disk_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }

        if thread::panicking() {
            let log = self.log();
            let skipped = log.lines().count().saturating_sub(TAIL_LINES);
            let tail: Vec<&str> = log.lines().skip(skipped).collect();
            eprintln!("--- {}\n{}", self.log_file().display(), tail.join("\n"));
        }
    }
}
