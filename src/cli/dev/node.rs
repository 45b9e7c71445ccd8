//! A node of a development cluster, as a process.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Instant;

use anyhow::Context;
use serde::Deserialize;

use super::Event;
use crate::api::if_readable;

/// A node, running or not.
pub(super) struct Node {
    /// The node's number in the order of starting, from 1. It is also the node's id in the cluster.
    pub(super) number: u16,
    /// Options in addition to its addresses and its directory.
    pub(super) options: Vec<OsString>,
    pub(super) was_ready: bool,
    pub(super) started: Instant,
    port: u16,
    directory: PathBuf,
    process: Option<Child>,
}

impl Node {
    pub(super) fn new(number: u16, port: u16, directory: PathBuf) -> Self {
        Self { number, options: Vec::new(), was_ready: false, started: Instant::now(), port, directory, process: None }
    }

    /// The URL for clients.
    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The admin socket.
    pub(super) fn socket(&self) -> PathBuf {
        self.directory.join("admin.sock")
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn start(&mut self, program: &Path, events: &Sender<Event>) -> anyhow::Result<()> {
        let mut process = Command::new(program)
            .arg("--listen")
            .arg(format!("127.0.0.1:{}", self.port))
            .arg("--data-dir")
            .arg(&self.directory)
            .args(["--temporary", "--log-format", "json"])
            .args(&self.options)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // In its own process group, the node doesn't get Ctrl-C. Only `repl dev` does, and then stops all nodes.
            .process_group(0)
            .spawn()
            .with_context(|| format!("can't start node {}", self.number))?;
        let number = self.number;
        let out = process.stdout.take().context("piped")?;
        let log = process.stderr.take().context("piped")?;

        let sender = events.clone();
        thread::spawn(move || {
            // A node prints nothing until it is ready, and then its banner in one write.
            if let Ok(banner @ [_, ..]) = BufReader::new(out).fill_buf() {
                let _ =
                    sender.send(Event::Ready { node: number, banner: String::from_utf8_lossy(banner).into_owned() });
            }
        });

        let sender = events.clone();
        thread::spawn(move || {
            for event in BufReader::new(log).lines().map_while(Result::ok).filter_map(|line| event(number, &line)) {
                let _ = sender.send(event);
            }
            let _ = sender.send(Event::Exited { node: number });
        });

        self.process = Some(process);
        self.started = Instant::now();
        Ok(())
    }

    /// Kills the process, as a crash would.
    pub(super) fn kill(&mut self) {
        if let Some(process) = &mut self.process {
            // An error only means that the process has already exited.
            let _ = process.kill();
        }
    }

    /// Waits until the process exits. Returns its exit status as text.
    pub(super) fn wait(&mut self) -> String {
        let status = self.process.take().map(|mut process| process.wait());
        match status {
            Some(Ok(status)) => status.to_string(),
            Some(Err(error)) => error.to_string(),
            None => "it was not running".to_owned(),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // A graceful shutdown is unnecessary, since the whole cluster stops and its data is deleted.
        self.kill();
        self.wait();
    }
}

/// A line of a node's log.
#[derive(Deserialize)]
struct LogLine {
    level: String,
    /// The Rust module that logged the line.
    target: Option<String>,
    message: Option<String>,
    #[serde(default, deserialize_with = "if_readable")]
    peer: Option<String>,
    #[serde(default, deserialize_with = "if_readable")]
    error: Option<String>,
}

/// The event to show for a log line, if any.
fn event(node: u16, line: &str) -> Option<Event> {
    match serde_json::from_str(line) {
        // The `monitor` module logs changes in the cluster's health.
        Ok(LogLine { target: Some(module), message, error, .. }) if module.ends_with("::monitor") => {
            let cause = error.map(|cause| format!("\n  because: {cause}"));
            Some(Event::Health { node, text: message? + &cause.unwrap_or_default() })
        }
        _ => warning(line).map(|text| Event::Warning { node, text }),
    }
}

/// The text of a log line, if it is a warning or an error. Lines that are not JSON are errors from before the log was set up.
fn warning(line: &str) -> Option<String> {
    let Ok(LogLine { level, message, peer, error, .. }) = serde_json::from_str(line) else {
        return Some(line.to_owned());
    };
    if !matches!(level.as_str(), "WARN" | "ERROR") {
        return None;
    }

    let message = message?;
    let peer = peer.map(|peer| format!(" ({peer})")).unwrap_or_default();
    let error = error.map(|error| format!(": {error}")).unwrap_or_default();
    Some(format!("{message}{peer}{error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_warnings_and_errors_are_shown() {
        let line = |level: &str| format!(r#"{{"level":"{level}","message":"no room","error":"28","target":"repl"}}"#);
        assert_eq!(warning(&line("WARN")), Some("no room: 28".to_owned()));
        assert_eq!(warning(&line("INFO")), None);
        let with_peer = r#"{"level":"WARN","message":"no connection","peer":"a:1","error":"refused"}"#;
        assert_eq!(warning(with_peer), Some("no connection (a:1): refused".to_owned()));
        assert_eq!(warning("error: the port is taken"), Some("error: the port is taken".to_owned()));
    }
}
