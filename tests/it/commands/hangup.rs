//! What happens to `repl dev` and to a node when their terminal is closed.

use std::fs;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::cluster::{Client, wait_until};
use crate::support::program::reserve_ports;
use crate::support::terminal::open_pseudoterminal;

/// A process with a controlling terminal of its own. Dropping it stops the process.
struct Session(Child);

impl Session {
    /// Runs a shell command, in which `$0` is the binary. Dropping the returned descriptor closes the terminal.
    fn start(directory: &Path, command: &str) -> (Self, OwnedFd) {
        let (master, device) = open_pseudoterminal();
        let stdio = || Stdio::from(device.try_clone().expect("a copy"));
        let child = Command::new("setsid")
            .args(["--ctty", "sh", "-c", &format!("exec {command}"), env!("CARGO_BIN_EXE_repl")])
            .env_clear()
            .env("TMPDIR", directory)
            .current_dir(directory)
            .stdin(stdio())
            .stdout(stdio())
            .stderr(stdio())
            .spawn();
        (Self(child.expect("util-linux is installed")), master)
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("the process exists");
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            self.signal(Signal::TERM);
            let _ = self.0.wait();
        }
    }
}

async fn wait_until_ready(port: u16) {
    wait_until("the node listens", async || TcpStream::connect(("127.0.0.1", port)).ok()).await;
    Client::new().wait_for_readyz(&format!("http://127.0.0.1:{port}"), 200).await;
}

#[tokio::test]
#[ignore = "needs setsid"]
async fn closing_the_terminal_stops_a_node_and_a_development_cluster_unless_they_run_under_nohup() {
    let (port, _reservation) = reserve_ports();
    let nohup_port = port + 10;
    for (arguments, directories_left) in [("dev --nodes 1 --port ", 0), ("--listen 127.0.0.1:", 1)] {
        let nohup_directory = tempfile::tempdir().expect("a directory");
        let (_survivor, terminal) =
            Session::start(nohup_directory.path(), &format!("nohup \"$0\" {arguments}{nohup_port}"));
        wait_until_ready(nohup_port).await;
        drop(terminal);

        let directory = tempfile::tempdir().expect("a directory");
        let (mut session, terminal) = Session::start(directory.path(), &format!("\"$0\" {arguments}{port}"));
        wait_until_ready(port).await;
        session.signal(Signal::HUP);
        wait_until_ready(port).await;
        drop(terminal);
        let status = wait_until("the process exits", async || session.0.try_wait().expect("a process")).await;

        assert!(status.success(), "{arguments}: {status}");
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "{arguments}: a node still listens");
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), directories_left);
        wait_until_ready(nohup_port).await;
    }
}

#[tokio::test]
#[ignore = "needs setsid"]
async fn a_node_that_a_script_starts_in_the_background_outlives_the_terminal() {
    let (port, _reservation) = reserve_ports();
    let directory = tempfile::tempdir().expect("a directory");
    // The script stays, so that it can stop its node at the end.
    let script = format!(r#"trap "" HUP; trap "kill \$!; wait" TERM; "$0" --listen 127.0.0.1:{port} & wait"#);
    let (_script, terminal) = Session::start(directory.path(), &format!("sh -c '{script}' \"$0\""));
    wait_until_ready(port).await;
    drop(terminal);

    // By the time that this node has noticed its own hangup, the first node has had longer to notice.
    let command = format!("\"$0\" --data-dir foreground --listen 127.0.0.1:{}", port + 10);
    let (mut foreground, terminal) = Session::start(directory.path(), &command);
    wait_until_ready(port + 10).await;
    drop(terminal);
    wait_until("the process exits", async || foreground.0.try_wait().expect("a process")).await;

    wait_until_ready(port).await;
}
