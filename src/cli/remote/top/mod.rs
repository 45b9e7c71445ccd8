//! `repl top`: shows the load of nodes and topics every second, from the web console's stream of samples (its feed).

mod keys;
mod load;
mod render;

use std::io::{self, IsTerminal};
use std::pin::pin;

use anyhow::Context;
use clap::{ArgMatches, Command, value_parser};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use self::keys::Key;
use self::load::Load;
use self::render::View;
use super::read;
use crate::api::feed::Sample;
use crate::cli::arguments::{option, switch};
use crate::cli::output::{self, is_json};
use crate::cli::terminal::{RawMode, Screen};
use crate::client::{Client, Server, StatusEvent};

/// How long a notice is shown, in samples.
const NOTICE_SAMPLES: usize = 5;

const AFTER_HELP: &str = "\
Keys: q quits; the up and down arrows scroll the topics; left and right (or s) sort them by rate, messages, bytes, \
subscribers or name. If the server fails, the command switches to the next URL in --server. If you use no token, it \
can also switch to any other node of the cluster.

If nodes require tokens, this command needs a token with the admin permission. If standard output is not a terminal, \
the command prints the current state and exits.";

pub(super) fn command() -> Command {
    Command::new("top")
        .about("Show the load of nodes and topics, updated every second")
        .after_help(AFTER_HELP)
        .arg(switch("once", "Print the current state, and exit"))
        .arg(
            option("topics", "NUMBER", "Number of topics to print, the busiest first")
                .default_value("20")
                .value_parser(value_parser!(u32)),
        )
        .arg(output::argument())
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    if matches.get_flag("once") || is_json(matches) || !io::stdout().is_terminal() {
        let load = sample_twice(client).await?;
        let topics_max = matches.get_one::<u32>("topics").copied().unwrap_or(u32::MAX);
        let topics_max = usize::try_from(topics_max).unwrap_or(usize::MAX);
        let sort = load::Sort::default();
        let document = load.to_json(sort, topics_max);
        return Ok(output::choose(matches, &document, || render::text(&load, sort, topics_max)));
    }

    // Raw mode ends only after the screen is closed, so that the shell doesn't receive keys meant for `repl top`.
    let raw = RawMode::enter_with_all_keys();
    let screen = Screen::enter().context("can't write to the terminal")?;
    let result = LiveScreen { client, screen, load: None, view: View::default(), notice_left: 0 }.run().await;
    drop(raw);
    result.map(|()| String::new())
}

/// Takes two samples from the same server, to compute rates.
async fn sample_twice(client: &Client) -> anyhow::Result<Load> {
    let mut feed = client.feed();
    let mut last = None;
    loop {
        if let StatusEvent::Sample(sample) = feed.next().await? {
            let load = Load::new(receive(client, &sample)?, last.take());
            if load.has_rates() {
                return Ok(load);
            }
            last = Some(load);
        }
    }
}

/// Reads a sample, and adds the cluster's other nodes to the client's failover list.
fn receive(client: &Client, sample: &Value) -> anyhow::Result<Sample> {
    let sample: Sample = read(client, sample)?;
    client.add_servers(sample.cluster.nodes.iter().filter_map(|node| Server::parse(&node.client_url).ok()));
    Ok(sample)
}

struct LiveScreen<'a> {
    client: &'a Client,
    screen: Screen,
    /// `None` until the first sample arrives.
    load: Option<Load>,
    view: View,
    /// How long the notice is still shown, in samples.
    notice_left: usize,
}

impl LiveScreen<'_> {
    async fn run(mut self) -> anyhow::Result<()> {
        let mut keys = keys::listen();
        let mut resized = signal(SignalKind::window_change())?;
        let mut terminated = signal(SignalKind::terminate())?;
        let mut feed = self.client.feed();
        self.view.notice = Some(format!("connecting to {}", self.client.server()));

        loop {
            let mut next = pin!(feed.next());
            let event = loop {
                self.draw()?;
                tokio::select! {
                    event = &mut next => break event?,
                    Some(key) = keys.recv() => if !self.press(key) {
                        return Ok(());
                    },
                    _ = resized.recv() => {}
                    _ = terminated.recv() => return Ok(()),
                }
            };
            self.handle(event)?;
        }
    }

    fn handle(&mut self, event: StatusEvent) -> anyhow::Result<()> {
        let server = self.client.server().to_string();
        match event {
            StatusEvent::Sample(sample) => {
                self.load = Some(Load::new(receive(self.client, &sample)?, self.load.take()));
                if self.view.server != server {
                    self.view.notice = (!self.view.server.is_empty()).then(|| format!("now connected to {server}"));
                    self.notice_left = NOTICE_SAMPLES;
                    self.view.server = server;
                } else if self.notice_left == 0 {
                    self.view.notice = None;
                }
                self.notice_left = self.notice_left.saturating_sub(1);
            }
            // The connection is lost.
            StatusEvent::Away(error) => {
                let why = error.map_or_else(|| format!("{} has stopped", self.view.server), |error| error.to_string());
                self.view.notice = Some(format!("connection lost: {why}; trying {server}"));
                self.notice_left = NOTICE_SAMPLES;
            }
        }
        Ok(())
    }

    /// Handles a key press. Returns false if the command should quit.
    fn press(&mut self, key: Key) -> bool {
        let view = &mut self.view;
        match key {
            Key::Quit => return false,
            Key::Up => view.scroll_offset = view.scroll_offset.saturating_sub(1),
            Key::Down => {
                let last = self.load.as_ref().map_or(0, |load| load.topics(view.sort).len().saturating_sub(1));
                view.scroll_offset = (view.scroll_offset + 1).min(last);
            }
            Key::Next => view.sort = view.sort.step(1),
            Key::Previous => view.sort = view.sort.step_back(),
        }
        true
    }

    fn draw(&self) -> io::Result<()> {
        self.screen.draw(&render::screen(self.load.as_ref(), &self.view, Screen::size()))
    }
}
