//! One run of a scenario: its parties, and what happens before and after the disturbance.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Options;
use super::measurement::{Experience, Measurement};
use super::scenario::{Scenario, Workload};
use crate::load::crowd::{
    Application, Arrival, Backend, Behaviour, Credentials, Crowd, Percent, Protocol, Route, Topics,
};
use crate::load::requests::publish;
use crate::load::threads::LoadRuntime;
use crate::meter::counts::to_f64;
use crate::meter::histogram::Latencies;
use crate::systems::{Cluster, CpuLimit, RunningSystem};

/// Messages per second to single users.
const USER_RATE: f64 = 10.0;

/// The timeout of a step that is not measured.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_EVERY: Duration = Duration::from_millis(1);

/// The interval of polls that send a request to the node.
const PROBE_EVERY: Duration = Duration::from_millis(100);

/// All users and the backend connect to the leader.
pub(super) struct Run<'a> {
    options: &'a Options,
    pub(super) cluster: &'a mut Cluster,
    pub(super) leader: usize,
    connected_users: Party,
    pub(super) new_users: Party,
    pub(super) guests: Party,
    backend: Arc<Backend>,
    began: Instant,
    cpu_limit: Option<CpuLimit>,
    _threads: [LoadRuntime; 2],
}

/// Users whose experience is reported together. Each has an `EventSource`.
pub(super) struct Party {
    crowd: Arc<Crowd>,
    users: Range<usize>,
    threads: Handle,
}

impl<'a> Run<'a> {
    /// Returns when the first users are connected, and the backend has begun to publish.
    pub(super) async fn start(
        options: &'a Options,
        workload: Workload,
        running: &'a mut RunningSystem,
    ) -> Result<Self> {
        let cluster = running.cluster.as_mut().context("repl is a cluster")?;
        let leader = cluster.leader().await?;
        let route = Route::PlainNode(cluster.addresses().remove(leader));

        let first_new_user = workload.connected_users;
        let first_guest = first_new_user + workload.new_users;
        let topics = Topics::with_one_group(first_guest + workload.guests);
        let backend = Arc::new(Backend::new(topics, Protocol::Repl, &route)?);
        backend.create_topics().await?;

        let user_threads = LoadRuntime::start("users")?;
        let party = |users, credentials| Party::new(users, credentials, topics, route.clone(), user_threads.handle());
        let new_credentials = if workload.application.is_some() { Credentials::Session } else { Credentials::Token };
        let connected_users = party(0..first_new_user, Credentials::Token)?;
        let new_users = party(first_new_user..first_guest, new_credentials)?;
        let guests = party(first_guest..topics.users, Credentials::UnrelatedCookie)?;

        connected_users.arrive_within(Duration::ZERO).await?;
        require("the first users to be served", || connected_users.is_served()).await?;

        let backend_threads = LoadRuntime::start("backend")?;
        backend.start(backend_threads.handle(), USER_RATE, workload.broadcast_rate);
        Ok(Self {
            options,
            cluster,
            leader,
            connected_users,
            new_users,
            guests,
            backend,
            began: Instant::now(),
            cpu_limit: None,
            _threads: [user_threads, backend_threads],
        })
    }

    /// Applies `--scale-down` to a time in a scenario.
    pub(super) fn seconds(&self, seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds / to_f64(self.options.scale_divisor as u64))
    }

    pub(super) fn limit_cpu(&mut self, cores: f64) -> Result<()> {
        self.cpu_limit = Some(CpuLimit::apply(self.cluster.pid(self.leader)?, cores)?);
        Ok(())
    }

    /// Measures the recovery from the disturbance, and checks that the connected users have received every message.
    pub(super) async fn finish(mut self, scenario: Scenario, application: Option<&Application>) -> Result<Measurement> {
        let (first_ack_seconds, calm_seconds) = tokio::try_join!(
            self.seconds_until(async || Ok(self.backend.try_once(&publish()).await)),
            self.seconds_until(async || self.is_calm().await),
        )?;
        let seconds = self.began.elapsed().as_secs_f64();
        let new_users = self.new_users.experience();
        let guests = (self.guests.size() > 0).then(|| self.guests.experience());
        let application = application.map(Application::usage);

        self.cpu_limit = None;
        self.backend.stop();
        require("the last acks", || self.backend.unacknowledged() == 0).await?;
        let published = self.backend.published();
        require("the last messages", || self.connected_users.crowd.has_all(&published)).await?;
        let (delivered, errors) = self.connected_users.crowd.deliveries(&published);

        let mut acks = Latencies::new();
        for ack in self.backend.acks() {
            acks.record((ack.at - ack.due).as_micros().try_into()?);
        }
        Ok(Measurement {
            scenario,
            seconds,
            connected_users: self.connected_users.experience(),
            new_users,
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

    /// Guests are left out, because a node may ask them to reconnect for their session checks long afterwards.
    async fn is_calm(&self) -> Result<bool> {
        let are_users_served = self.connected_users.is_served() && self.new_users.is_served();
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

impl Party {
    fn new(
        users: Range<usize>,
        credentials: Credentials,
        topics: Topics,
        route: Route,
        threads: &Handle,
    ) -> Result<Self> {
        let behaviour = Behaviour {
            protocol: Protocol::Repl,
            // An `EventSource` doesn't watch for heartbeats.
            keep_alive: Duration::ZERO,
            credentials,
            has_own_connections: false,
            event_sources: Percent(100),
            leavers: Percent(0),
        };
        let crowd = Arc::new(Crowd::new(topics, route, behaviour)?);
        crowd.start_throttle(threads);
        Ok(Self { crowd, users, threads: threads.clone() })
    }

    pub(super) fn size(&self) -> usize {
        self.users.len()
    }

    /// Starts the users at even intervals, and doesn't wait for their streams.
    pub(super) async fn arrive_within(&self, duration: Duration) -> Result<()> {
        self.restart_waits();
        let mut due = Instant::now();
        for user in self.users.clone() {
            // Even a timer that is already due can take a millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            self.crowd.arrive(user..user + 1, Arrival::WithoutHistory, &self.threads).await?;
            due += duration / u32::try_from(self.size())?;
        }
        Ok(())
    }

    /// How many of the users have had a stream.
    pub(super) fn served(&self) -> usize {
        self.crowd.tally().served
    }

    /// Whether nobody is waiting for a stream.
    fn is_served(&self) -> bool {
        self.crowd.tally().waiting == 0
    }

    /// Leaves the time until now out of the users' waits.
    pub(super) fn restart_waits(&self) {
        self.crowd.tally().time_returns_from(Instant::now());
    }

    fn experience(&self) -> Experience {
        let tally = self.crowd.tally();
        Experience {
            waits: tally.waits(),
            without_stream: tally.waiting as u64 + tally.closed_for_good,
            attempts: tally.attempts,
            delivery: tally.delivery.summary(),
        }
    }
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
