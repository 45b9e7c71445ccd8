//! `repl dev`: runs a cluster on this machine for testing, for example what a page does when a node dies.
//!
//! The nodes are normal processes with fixed ports, so that a killed node can be restarted at the same address. Events are
//! printed, one per line. Keys kill, restart and add nodes.

// Setup of the Mercure hub.
mod hub;
mod keys;
mod node;
mod watch;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};

use anyhow::{Context, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use tokio::runtime::Builder;

use self::keys::Key;
use self::node::Node;
use self::watch::Watch;
use super::arguments::{option, switch};
use super::{hangup, signal};
use crate::config::CONFIG;
use crate::platform;

/// Each node is killed and restarted with one of the keys 1 to 9.
const NODES_MAX: u16 = 9;

/// Distance between the ports of two nodes. Each uses two: one for clients, and the next one for other nodes.
const PORT_STEP: u16 = 10;

const AFTER_HELP: &str = "\
Keys:
  1-9  kill the node with this number (SIGKILL), or restart it if it is down
  a    add a node
  q    stop all nodes, and delete their data; Ctrl-C and closing the terminal do the same

If standard input is not a terminal, write these characters to it instead of pressing keys.

Options after -- are passed to every node:

  repl dev --nodes 5 -- --auto-create --cors-origin http://localhost:5173

The nodes read environment variables and the --config file as any node does, but ignore the file's addresses, data \
directory and cluster settings. If the outbox table belongs to an earlier `repl dev` cluster or test broker, the new \
cluster takes over the table.

Each node has its own data directory. To run a command against a node, pass that directory as --data-dir. The first \
line that `repl dev` prints shows the path:

  repl cluster status --data-dir /tmp/repl-dev-…/node1";

pub(super) fn command() -> Command {
    Command::new("dev")
        .about("Run a cluster on this machine for testing")
        .after_help(AFTER_HELP)
        .arg(
            option("nodes", "NUMBER", "Number of nodes to start")
                .default_value("3")
                .value_parser(value_parser!(u16).range(1..=i64::from(NODES_MAX))),
        )
        .arg(
            option("port", "PORT", "Client port of the first node. Ports increase by 10 per node")
                .default_value("7375")
                .value_parser(value_parser!(u16).range(1..=i64::from(u16::MAX - NODES_MAX * PORT_STEP))),
        )
        .arg(switch(
            "mercure",
            "Run as a Mercure hub with a new secret, and print the variables for the application's .env",
        ))
        .arg(Arg::new("options").value_name("OPTIONS").help("Options for every node").num_args(0..).last(true))
}

enum Event {
    /// A node has logged a warning or an error.
    Warning {
        node: u16,
        text: String,
    },
    /// A node has logged a cluster health event.
    Health {
        node: u16,
        text: String,
    },
    Ready {
        node: u16,
        banner: String,
    },
    Exited {
        node: u16,
    },
    /// A description of a change in the cluster.
    Changed(String),
    Key(Key),
    /// A signal has arrived, or the terminal was closed.
    Stop,
}

/// Runs a cluster until `q`, a signal, or the closing of its terminal.
pub(super) fn run(matches: &ArgMatches) -> anyhow::Result<String> {
    let number = |name: &str| matches.get_one::<u16>(name).copied().context("it has a default");
    let mut options: Vec<OsString> =
        matches.get_many::<String>("options").unwrap_or_default().map(OsString::from).collect();
    if let Some(file) = matches.get_one::<String>(CONFIG.field) {
        options.extend([CONFIG.flag().into(), file.into()]);
    }

    let parent = platform::temp_dir_for_socket("repl-dev-123456/node1/admin.sock");
    let directory =
        tempfile::Builder::new().prefix("repl-dev-").tempdir_in(parent).context("can't create a directory")?;
    if matches.get_flag("mercure") {
        options.extend(hub::prepare(directory.path(), number("port")?)?);
    }

    let (events, received) = mpsc::channel();
    let mut cluster = Cluster {
        directory: directory.path().to_owned(),
        program: std::env::current_exe().context("can't find this program")?,
        port: number("port")?,
        options,
        watch: Watch::start(events.clone()),
        nodes: Vec::new(),
        wanted: number("nodes")?,
        events: events.clone(),
    };

    listen_for_stop(events.clone())?;
    let _raw = keys::listen(events);
    let done = cluster.run(&received);
    drop(cluster);
    done.map(|()| String::new())
}

fn listen_for_stop(events: Sender<Event>) -> anyhow::Result<()> {
    let stop = signal::listen().context("can't listen for signals")?.stop;
    let hangup = hangup::wait();
    let is_detached = hangup::is_detached();
    let runtime = Builder::new_current_thread().enable_time().build()?;
    std::thread::Builder::new().name("stop".to_owned()).spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                () = stop => {}
                Some(_) = hangup, if !is_detached => {}
            }
        });
        let _ = events.send(Event::Stop);
    })?;
    Ok(())
}

struct Cluster {
    directory: PathBuf,
    program: PathBuf,
    /// The client port of the first node.
    port: u16,
    options: Vec<OsString>,
    watch: Watch,
    nodes: Vec<Node>,
    /// The number of nodes to start. They start one by one, so that the cluster gives the nth node the id n.
    wanted: u16,
    events: Sender<Event>,
}

impl Cluster {
    fn run(&mut self, events: &Receiver<Event>) -> anyhow::Result<()> {
        let directory = self.directory.display();
        print_line(&format!(
            "data in {directory}/node1 and so on; keys: 1-9 kill or restart a node, a add a node, q stop and delete the data"
        ));
        self.start_next()?;

        let mut first_banner = None;
        while let Ok(event) = events.recv() {
            match event {
                Event::Stop | Event::Key(Key::Quit) => break,
                Event::Key(Key::Node(number)) => self.toggle(number)?,
                Event::Key(Key::Add) if self.wanted < NODES_MAX => {
                    self.wanted += 1;
                    self.start_next()?;
                }
                Event::Key(Key::Add) => print_line(&format!("the maximum is {NODES_MAX} nodes")),
                Event::Ready { node, banner } => {
                    let first_banner = first_banner.get_or_insert(banner);
                    if let Some(ready) = self.node(node) {
                        ready.was_ready = true;
                        let url = ready.url();
                        print_line(&format!("node {node} is ready at {url}"));
                    }
                    // The first node's banner is printed once, when the last node is ready.
                    if node == self.wanted && !first_banner.is_empty() {
                        print_line(&format!("\n{}\n", std::mem::take(first_banner).trim_end()));
                    }
                    self.start_next()?;
                }
                Event::Exited { node } => self.exited(node)?,
                Event::Warning { node, text } => print_line(&format!("node {node}: {text}")),
                Event::Health { node, text } => {
                    // All nodes log similar events, so only those of the node that has run longest are shown.
                    let oldest = self.nodes.iter().filter(|node| node.is_running()).min_by_key(|node| node.started);
                    if oldest.is_some_and(|oldest| oldest.number == node) {
                        print_line(&text);
                    }
                }
                Event::Changed(text) => print_line(&text),
            }
        }
        print_line("stopping");
        Ok(())
    }

    /// Starts the next node, if there is one and all others are ready.
    fn start_next(&mut self) -> anyhow::Result<()> {
        let number = u16::try_from(self.nodes.len()).unwrap_or(NODES_MAX) + 1;
        if number > self.wanted || self.nodes.iter().any(|node| node.is_running() && !node.was_ready) {
            return Ok(());
        }

        let port = |number: u16| self.port + (number - 1) * PORT_STEP;
        let directory = self.directory.join(format!("node{number}"));
        let mut node = Node::new(number, port(number), directory);
        // The new node joins through one that is running, since the user may have killed the first.
        let running = self.nodes.iter().find(|node| node.is_running()).map_or(1, |node| node.number);
        let join = format!("127.0.0.1:{}", port(running) + 1);
        let role: Vec<OsString> =
            if number == 1 { vec!["--bootstrap".into()] } else { vec!["--join".into(), join.into()] };
        node.options = [role, self.options.clone()].concat();

        node.start(&self.program, &self.events)?;
        self.watch.add(node.socket());
        self.nodes.push(node);
        Ok(())
    }

    fn toggle(&mut self, number: u16) -> anyhow::Result<()> {
        let program = self.program.clone();
        let events = self.events.clone();
        match self.node(number) {
            None => print_line(&format!("there is no node {number}")),
            Some(node) if node.is_running() => {
                print_line(&format!("killing node {number}; press {number} to start it again"));
                node.kill();
            }
            Some(node) => node.start(&program, &events)?,
        }
        Ok(())
    }

    fn exited(&mut self, number: u16) -> anyhow::Result<()> {
        if let Some(node) = self.node(number) {
            let status = node.wait();
            if !node.was_ready {
                bail!("node {number} did not start ({status}); see above");
            }
            print_line(&format!("node {number} has exited: {status}"));
        }
        Ok(())
    }

    fn node(&mut self, number: u16) -> Option<&mut Node> {
        self.nodes.iter_mut().find(|node| node.number == number)
    }
}

fn print_line(text: &str) {
    let mut out = io::stdout().lock();
    // Write errors are ignored, since standard output may be closed.
    let _ = writeln!(out, "{}", super::escape::escaped(text));
    if !out.is_terminal() {
        let _ = out.flush();
    }
}
