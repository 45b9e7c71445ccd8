//! One run of a scenario: its parties, and what happens before and after the disturbance.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep, timeout};

use super::Options;
use super::disturbance::Disturbance;
use super::measurement::Measurement;
use super::party::Party;
use super::workload::{Scenario, Workload};
use crate::load::crowd::{Application, Backend, Credentials, Protocol, Route, Topics};
use crate::load::requests::publish;
use crate::load::threads::LoadRuntime;
use crate::meter::counts::to_f64;
use crate::meter::histogram::Latencies;
use crate::systems::{Cluster, CpuLimit, RunningSystem};

/// The timeout of a step that is not measured.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_EVERY: Duration = Duration::from_millis(1);

/// The interval of polls that send a request to the node.
const PROBE_EVERY: Duration = Duration::from_millis(100);

/// All users and the backend connect to the leader.
pub(super) struct Run<'a> {
    options: &'a Options,
    workload: Workload,
    pub(super) cluster: &'a mut Cluster,
    pub(super) leader: usize,
    pub(super) application: Option<&'a Application>,
    pub(super) connected_users: Party,
    pub(super) new_users: Party,
    guests: Party,
    backend: Arc<Backend>,
    began: Instant,
    cpu_limit: Option<CpuLimit>,
    _threads: [LoadRuntime; 2],
}

impl<'a> Run<'a> {
    /// Returns when the first users are connected, and the backend has begun to publish.
    pub(super) async fn start(
        options: &'a Options,
        workload: Workload,
        running: &'a mut RunningSystem,
        application: Option<&'a Application>,
    ) -> Result<Self> {
        let cluster = running.cluster.as_mut().context("repl is a cluster")?;
        let leader = cluster.leader().await?;
        let route = |node| {
            let address = cluster.addresses().remove(node);
            if workload.tls.is_some() { Route::Nodes(vec![address]) } else { Route::PlainNode(address) }
        };

        let first_new_user = workload.connected_users;
        let first_guest = first_new_user + workload.new_users;
        let topics = Topics::with_one_group(first_guest + workload.guests, workload.has_room);
        let backend = Arc::new(Backend::new(topics, Protocol::Repl, &route(leader))?);
        backend.create_topics().await?;
        backend.open_connections(&publish()).await?;

        let user_threads = LoadRuntime::start("users")?;
        let party =
            |users, credentials, node| Party::new(users, credentials, topics, route(node), user_threads.handle());
        let new_credentials = if application.is_some() { Credentials::Session } else { Credentials::Token };
        let connected_users = party(0..first_new_user, Credentials::Token, leader)?;
        let new_users = party(first_new_user..first_guest, new_credentials, leader)?;
        let guests = party(first_guest..topics.users, Credentials::UnrelatedCookie, leader)?;

        connected_users.arrive_early().await?;
        require("the first users to be served", || connected_users.has_arrived()).await?;

        // These earlier streams of the new users have tokens, because the application might need long to check them all.
        if workload.disturbance == Disturbance::LostNode {
            let earlier_streams = party(first_new_user..first_guest, Credentials::Token, follower_of(leader))?;
            earlier_streams.arrive_early().await?;
            require("the follower's users to be served", || earlier_streams.has_arrived()).await?;
        }

        let backend_threads = LoadRuntime::start("backend")?;
        backend.start(backend_threads.handle(), workload.user_rate, workload.user_batch, workload.broadcast_rate);
        Ok(Self {
            options,
            workload,
            cluster,
            leader,
            application,
            connected_users,
            new_users,
            guests,
            backend,
            began: Instant::now(),
            cpu_limit: None,
            _threads: [user_threads, backend_threads],
        })
    }

    /// Limits the CPU, lets the guests in, and then plays the disturbance.
    pub(super) async fn play(&mut self) -> Result<()> {
        // The limiter would resume a paused node, so the limit begins after a pause.
        if self.workload.disturbance != Disturbance::Pause && self.limit_cpu()? {
            sleep(self.seconds(2.0)).await;
        }
        if self.guests.size() > 0 {
            self.guests.arrive_within(self.seconds(3.0)).await?;
            require("the guests to be served", || self.guests.has_arrived()).await?;
            sleep(self.seconds(5.0)).await;
        }

        self.workload.disturbance.play(self).await?;
        self.limit_cpu().map(drop)
    }

    /// Returns when the last of the new users has arrived.
    pub(super) async fn send_new_users(&self) -> Result<()> {
        self.connected_users.restart_waits();
        self.new_users.arrive_within(self.seconds(self.workload.arrival_seconds)).await
    }

    /// The follower on which the new users were before it was lost.
    pub(super) fn follower(&self) -> usize {
        follower_of(self.leader)
    }

    /// Applies `--scale-down` to a time in a scenario.
    pub(super) fn seconds(&self, seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds / to_f64(self.options.scale_divisor as u64))
    }

    /// Measures the recovery from the disturbance, and checks that the connected users have received every message.
    pub(super) async fn finish(mut self, scenario: Scenario) -> Result<Measurement> {
        let (first_ack_seconds, calm_seconds, ()) = tokio::try_join!(
            self.seconds_until(async || Ok(self.backend.try_once(&publish()).await)),
            self.seconds_until(async || self.is_calm().await),
            self.record_end_of_arrivals(),
        )?;
        let seconds = self.began.elapsed().as_secs_f64();
        let new_users = self.new_users.experience();
        let guests = (self.guests.size() > 0).then(|| self.guests.experience());
        let application = self.application.map(Application::usage);
        let unchecked_sessions = self.unchecked_sessions();

        self.cpu_limit = None;
        self.backend.stop();
        let false_leaves = self.backend.presence_log().await?.leaves(|_| true);
        require("the last acks", || self.backend.unacknowledged() == 0).await?;
        let published = self.backend.published();
        require("the last messages", || self.connected_users.crowd.has_all(&published)).await?;
        let (delivered, errors) = self.connected_users.crowd.deliveries(&published);
        let delivery_during_arrivals = self.connected_users.crowd.tally().delivery_to_connected.summary();

        let mut acks = Latencies::new();
        for ack in self.backend.acks() {
            acks.record((ack.at - ack.due).as_micros().try_into()?);
        }
        Ok(Measurement {
            scenario,
            workload: self.workload,
            seconds,
            connected_users: self.connected_users.experience(),
            delivery_during_arrivals,
            new_users,
            unchecked_sessions,
            false_leaves,
            guests,
            application,
            ack: acks.summary(),
            refused_publishes: self.backend.refusals().len() as u64,
            first_ack_seconds,
            normal_seconds: first_ack_seconds.max(calm_seconds),
            delivered,
            errors,
        })
    }

    /// Applies the workload's CPU limit, unless it is in force. Returns whether there is one.
    fn limit_cpu(&mut self) -> Result<bool> {
        if let (Some(cores), None) = (self.workload.cores, &self.cpu_limit) {
            self.cpu_limit = Some(CpuLimit::apply(self.cluster.pid(self.leader)?, cores)?);
        }
        Ok(self.cpu_limit.is_some())
    }

    async fn record_end_of_arrivals(&self) -> Result<()> {
        self.seconds_until(async || Ok(self.new_users.is_served())).await?;
        self.connected_users.crowd.tally().returns_until = Some(Instant::now());
        Ok(())
    }

    /// The new users whose sessions the application has not been asked about. In a room, they are served as guests.
    fn unchecked_sessions(&self) -> usize {
        self.application.map_or(0, |application| self.new_users.size() - application.checked_sessions())
    }

    /// Guests are left out, because a node may ask them to reconnect for their session checks long afterwards.
    async fn is_calm(&self) -> Result<bool> {
        let are_users_served =
            self.connected_users.is_served() && self.new_users.is_served() && self.unchecked_sessions() == 0;
        Ok(are_users_served && self.cluster.counters_of(self.leader).await?.get("overloaded") == 0.0)
    }

    /// The time until a condition holds, or `--patience` if that is shorter.
    async fn seconds_until(&self, condition: impl AsyncFn() -> Result<bool>) -> Result<f64> {
        let began = Instant::now();
        let wait = async {
            while !condition().await? {
                sleep(PROBE_EVERY).await;
            }
            Ok(began.elapsed().as_secs_f64())
        };
        let patience = self.options.patience_seconds;
        timeout(Duration::from_secs_f64(patience), Box::pin(wait)).await.unwrap_or(Ok(patience))
    }
}

fn follower_of(leader: usize) -> usize {
    (leader + 1) % 3
}

/// Waits for a condition without which the run can't go on.
pub(super) async fn require(what: &str, condition: impl Fn() -> bool) -> Result<()> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while !condition() {
        ensure!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(POLL_EVERY).await;
    }
    Ok(())
}
