//! The disturbances, and the load during each.

use std::time::Duration;

use anyhow::Result;
use rustix::process::Signal;
use serde::Serialize;
use tokio::time::sleep;

use super::run::{Run, require};
use crate::load::crowd::Capacity;
use crate::systems::System;

/// The CPU limit of the node with the busy topic.
const SMALL_NODE_CORES: f64 = 0.25;

/// The node is paused when the number of new users divided by this have their streams.
const SERVED_BEFORE_PAUSE_DIVISOR: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    /// Guests bring more cookies than the application can check, and then signed-in users arrive.
    Guests,
    /// New users join a small node that is busy with fan-out.
    BusyTopic,
    /// The node is paused while new users wait for it, as for the migration of a virtual machine.
    Pause,
    /// The leader's last follower stalls, crashes and returns.
    LostMajority,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) system: System,
    pub(super) connected_users: usize,
    pub(super) new_users: usize,
    pub(super) guests: usize,
    /// Messages per second to the topic that everybody reads.
    pub(super) broadcast_rate: f64,
    /// If there is an application, it checks the sessions of new users. Otherwise they have tokens.
    pub(super) application: Option<Capacity>,
}

impl Scenario {
    pub(crate) const ALL: [Self; 4] = [Self::Guests, Self::BusyTopic, Self::Pause, Self::LostMajority];

    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Guests => "guests",
            Self::BusyTopic => "busy-topic",
            Self::Pause => "pause",
            Self::LostMajority => "lost-majority",
        }
    }

    pub(super) fn workload(self) -> Workload {
        let light = Workload {
            system: System::Repl,
            connected_users: 100,
            new_users: 12,
            guests: 0,
            broadcast_rate: 1.0,
            application: None,
        };
        match self {
            Self::Guests => {
                Workload { guests: 500, application: Some(Capacity { workers: 2, call_seconds: 0.4 }), ..light }
            }
            Self::BusyTopic => Workload { connected_users: 900, new_users: 900, broadcast_rate: 50.0, ..light },
            Self::Pause => Workload { new_users: 900, ..light },
            Self::LostMajority => Workload { system: System::Repl3, ..light },
        }
    }

    /// Returns when the disturbance has ended, and all new users have arrived.
    pub(super) async fn play(self, run: &mut Run<'_>) -> Result<()> {
        match self {
            Self::Guests => guests(run).await,
            Self::BusyTopic => busy_topic(run).await,
            Self::Pause => pause(run).await,
            Self::LostMajority => lost_majority(run).await,
        }
    }
}

impl Workload {
    pub(super) fn scaled_down(self, divisor: usize) -> Self {
        Self {
            connected_users: self.connected_users.div_ceil(divisor),
            new_users: self.new_users.div_ceil(divisor),
            guests: self.guests.div_ceil(divisor),
            ..self
        }
    }
}

async fn guests(run: &Run<'_>) -> Result<()> {
    run.guests.arrive_within(run.seconds(3.0)).await?;
    require("the guests to be served", || run.guests.served() >= run.guests.size()).await?;
    sleep(run.seconds(5.0)).await;

    // The application could check these users twice as fast as they arrive.
    run.new_users.arrive_within(run.seconds(5.0)).await
}

async fn busy_topic(run: &mut Run<'_>) -> Result<()> {
    run.limit_cpu(SMALL_NODE_CORES)?;
    sleep(run.seconds(2.0)).await;
    run.new_users.arrive_within(run.seconds(1.0)).await
}

async fn pause(run: &Run<'_>) -> Result<()> {
    // The requests gather in the kernel, so that they reach the node together and have to queue.
    run.cluster.signal(run.leader, Signal::STOP)?;
    run.new_users.arrive_within(Duration::ZERO).await?;
    sleep(run.seconds(0.5)).await;
    run.cluster.signal(run.leader, Signal::CONT)?;

    let first_users = run.new_users.size() / SERVED_BEFORE_PAUSE_DIVISOR;
    require("the first users to be served", || run.new_users.served() >= first_users).await?;
    pause_node(run, run.leader, run.seconds(6.0)).await?;

    run.new_users.restart_waits();
    Ok(())
}

async fn lost_majority(run: &mut Run<'_>) -> Result<()> {
    let [absent, follower] = [1, 2].map(|offset| (run.leader + offset) % 3);
    run.cluster.kill(absent);
    sleep(run.seconds(0.5)).await;

    // Late responses make the leader slow its timers down.
    pause_node(run, follower, run.seconds(0.2)).await?;
    sleep(run.seconds(0.5)).await;

    // The follower misses some messages, so it can't win an election when it returns.
    run.cluster.kill(follower);
    sleep(run.seconds(2.0)).await;
    run.cluster.restart_in_background(follower)?;
    run.new_users.arrive_within(Duration::ZERO).await
}

async fn pause_node(run: &Run<'_>, node: usize, duration: Duration) -> Result<()> {
    run.cluster.signal(node, Signal::STOP)?;
    sleep(duration).await;
    run.cluster.signal(node, Signal::CONT)
}
