//! One run: its servers and its load, the steps that scenarios share, and the checks at the end.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep, timeout};

use super::Options;
use super::phase::{Mark, Peak, Phase};
use super::scenario::STORM;
use super::verdict::{Measurement, Outage, Outcome, Recovery, unexcused};
use crate::load::crowd::{Application, Arrival, Backend, Credentials, Crowd, PresenceLog, Topics};
use crate::load::threads::LoadRuntime;
use crate::modes::sleep_seconds;
use crate::print_progress;
use crate::report::{count, number};
use crate::systems::{Fleet, Proxy, System};

pub(super) const POLL_EVERY: Duration = Duration::from_millis(10);

/// The polling interval for conditions that are expensive to check.
const SLOW_POLL_EVERY: Duration = Duration::from_millis(250);

/// How many elections a fault explains. Votes may split after a kill; a leader that stops names its successor.
pub(super) const NO_ELECTION: f64 = 0.0;
pub(super) const ONE_ELECTION: f64 = 1.0;
pub(super) const ANY_ELECTIONS: f64 = f64::INFINITY;

#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) options: &'a Options,
    system: System,
    /// The backend has threads of its own, so that its requests never wait behind those of users.
    user_threads: LoadRuntime,
    backend_threads: LoadRuntime,
    pub(super) crowd: Arc<Crowd>,
    pub(super) backend: Arc<Backend>,
    pub(super) fleet: Fleet,
    pub(super) application: Option<Application>,
    /// The end of the last phase.
    mark: Mark,
    phases: Vec<Phase>,
    pub(super) outages: Vec<Outage>,
    /// How often the leavers were logged as having left before they did.
    early_leaves: u64,
    /// The conditions for which a wait has timed out.
    unfinished: Vec<String>,
}

impl<'a> Run<'a> {
    pub(super) async fn start(options: &'a Options, system: System, users: usize) -> Result<Self> {
        let behaviour = options.behaviour(system)?;
        let user_threads = LoadRuntime::start("users")?;
        let backend_threads = LoadRuntime::start("backend")?;
        let application = if behaviour.credentials == Credentials::Session {
            let has_tls = false;
            Some(Application::start(options.application(), has_tls, backend_threads.handle()).await?)
        } else {
            None
        };
        let mut setup = options.setup(users);
        setup.flags.extend(application.iter().map(|application| format!("--auth-url={}", application.url)));
        let mut fleet = Fleet::start(system, &setup, options.nodes, options.keep_alive_seconds).await?;
        if let Some(kind) = options.proxy {
            fleet.add_proxy(&Proxy { kind, manual: options.manual.clone() }, &setup, users).await?;
        }
        let topics = Topics::new(users);
        let crowd = Arc::new(Crowd::new(topics, fleet.route(), behaviour)?);
        crowd.start_throttle(user_threads.handle());
        Ok(Self {
            options,
            system,
            user_threads,
            backend_threads,
            mark: Mark::now(&fleet, &crowd).await?,
            crowd,
            backend: Arc::new(Backend::new(topics, behaviour.protocol, &fleet.route())?),
            fleet,
            application,
            phases: Vec::new(),
            outages: Vec::new(),
            early_leaves: 0,
            unfinished: Vec::new(),
        })
    }

    pub(super) async fn measure(mut self) -> Result<Measurement> {
        self.phase("topics are created", NO_ELECTION, async |run| run.create_topics().await).await?;
        let (recovery, outcome) = self.options.scenario.play(&mut self).await?;
        self.calm("afterwards", self.options.settle_seconds).await?;
        self.finish(recovery, outcome).await
    }

    pub(super) async fn phase(
        &mut self,
        name: &str,
        elections_caused_max: f64,
        work: impl AsyncFnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let (crowd, backend, mut peak) = (Arc::clone(&self.crowd), Arc::clone(&self.backend), Peak::new(&self.fleet));
        let done = tokio::select! {
            done = Box::pin(work(self)) => done,
            failed = peak.watch(name, &crowd, &backend) => failed,
        };
        done.with_context(|| name.to_owned())?;
        peak.sample();
        let mark = Mark::now(&self.fleet, &crowd).await?;
        let phase = Phase::between(name, [self.mark, mark], &peak, elections_caused_max);
        let [seconds, cpu, gb] = [phase.seconds, phase.server_cpu_seconds, phase.server_gb].map(number);
        print_progress(format_args!("{name}: {seconds} s, {cpu} CPU-s, {gb} GB, {} elections", phase.elections));
        self.mark = mark;
        self.phases.push(phase);
        Ok(())
    }

    pub(super) async fn calm(&mut self, name: &str, seconds: f64) -> Result<()> {
        let wait = async |_: &mut Self| {
            sleep_seconds(seconds).await;
            Ok(())
        };
        self.phase(name, NO_ELECTION, wait).await
    }

    /// Creates the topics on the backend's threads, so that the backend's connections stay on those threads.
    async fn create_topics(&self) -> Result<()> {
        let backend = Arc::clone(&self.backend);
        self.backend_threads.handle().spawn(async move { backend.create_topics().await }).await?
    }

    pub(super) fn start_backend(&self) {
        self.backend.start(self.backend_threads.handle(), self.options.rate, 1, self.options.group_rate);
    }

    /// The phase in which the first users come online.
    pub(super) async fn arrive_early(&mut self, users: usize) -> Result<()> {
        let arrive = async |run: &mut Self| {
            let arrived = timeout(run.patience(), async {
                run.crowd.arrive(0..users, Arrival::Early, run.user_threads.handle()).await?;
                run.wait_for_presence().await
            });
            let has_arrived = arrived.await.ok().transpose()?.is_some();
            let live: usize = run.crowd.tally().live.iter().sum();
            ensure!(
                has_arrived,
                "of {} users, {live} have a stream and {} are online",
                count(users),
                run.online().await?
            );
            Ok(())
        };
        self.phase("users arrive", NO_ELECTION, arrive).await
    }

    /// Starts these users, and doesn't wait for their streams.
    pub(super) async fn arrive_late(&self, users: Range<usize>) -> Result<()> {
        self.crowd.arrive(users, Arrival::Late, self.user_threads.handle()).await
    }

    /// Marks the moment from which reconnections are timed.
    pub(super) fn begin_recovery(&self) -> Instant {
        let now = Instant::now();
        self.crowd.tally().time_returns_from(now);
        now
    }

    /// The recovery that has ended with the last phase.
    pub(super) fn recovery_since(&self, began: Instant) -> Recovery {
        let tally = self.crowd.tally();
        let seconds = self.unfinished.is_empty().then(|| (self.mark.at - began).as_secs_f64());
        Recovery { seconds, returns: tally.returns.summary() }
    }

    pub(super) fn has_lost_patience(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// Waits until every user has a live stream, and no stream is on the node that is down.
    pub(super) async fn wait_for_streams(&mut self, down: Option<usize>) -> Result<()> {
        let are_back =
            |run: &Self| down.is_none_or(|node| run.crowd.live_on(node) == 0) && run.crowd.tally().waiting == 0;
        self.wait("all streams to resume", POLL_EVERY, are_back).await;
        Ok(())
    }

    pub(super) async fn dismiss_leavers(&mut self) -> Result<()> {
        let leavers = self.crowd.behaviour.leavers;
        self.early_leaves = self.presence_log().await?.map_or(0, |log| log.leaves(|user| leavers.includes(user)));
        self.crowd.dismiss_leavers().await;
        Ok(())
    }

    /// The phase in which the servers notice that users have left.
    pub(super) async fn wait_for_leaves(&mut self) -> Result<()> {
        self.phase("leavers go offline", NO_ELECTION, async |run| run.settle_presence().await).await
    }

    /// Like [`Self::wait`], this lets the run go on after a timeout.
    async fn settle_presence(&mut self) -> Result<()> {
        if timeout(self.patience(), self.wait_for_presence()).await.ok().transpose()?.is_none() {
            self.unfinished.push("presence to match the users".to_owned());
        }
        Ok(())
    }

    /// Waits until nobody lacks a stream, and the servers show as many users as there are.
    async fn wait_for_presence(&self) -> Result<()> {
        loop {
            let waiting = self.crowd.tally().waiting;
            let present = self.crowd.tally().present;
            if waiting == 0 && self.online().await? == present {
                return Ok(());
            }
            sleep(SLOW_POLL_EVERY).await;
        }
    }

    /// Stops the load, and checks what it has left.
    async fn finish(mut self, recovery: Recovery, outcome: Outcome) -> Result<Measurement> {
        self.backend.stop();
        self.wait("the last acks", POLL_EVERY, |run| run.backend.unacknowledged() == 0).await;
        self.settle_presence().await?;
        let published = self.backend.published();
        self.wait("the last messages", SLOW_POLL_EVERY, |run| run.crowd.has_all(&published)).await;
        let (delivered, errors) = self.crowd.deliveries(&published);

        let present = self.crowd.tally().present;
        let logged = self.presence_log().await?.map_or(usize::MAX, |log| log.online(|_| true));
        let online = match timeout(self.patience(), self.online()).await {
            Ok(online) => online?.min(logged),
            Err(_) => {
                self.unfinished.push("the servers to say who is online".to_owned());
                0
            }
        };
        if self.crowd.has_leavers() {
            self.dismiss_leavers().await?;
            self.wait_for_leaves().await?;
        }
        let log = self.presence_log().await?;
        let is_leaver = |user| self.crowd.behaviour.leavers.includes(user);

        let acks = self.backend.acks();
        for phase in &mut self.phases {
            let waits = acks.iter().filter(|ack| phase.times.contains(&ack.due)).map(|ack| ack.at - ack.due);
            phase.longest_ack_seconds = waits.max().map(|longest| longest.as_secs_f64());
        }
        let refusals = self.backend.refusals();
        let refused: Vec<_> = unexcused(&refusals, &self.outages).collect();
        let phase_at = |time| self.phases.iter().find(|phase| phase.times.end > time).map_or("", |phase| &phase.name);
        let storm = self.phases.iter().find(|phase| phase.name == STORM);
        let tally = self.crowd.tally();
        Ok(Measurement {
            system: self.system,
            users: self.crowd.topics.users,
            configuration: self.fleet.configuration.clone(),
            acknowledged: acks.len(),
            delivered,
            errors,
            delivery: tally.delivery.summary(),
            to_connected: tally.returns_until.map(|_| tally.to_connected),
            gaps: tally.gaps,
            closed_for_good: tally.closed_for_good,
            present,
            online,
            left: log.as_ref().map(|log| self.early_leaves + log.leaves(|user| !is_leaver(user))),
            true_leaves: log.as_ref().map(|log| log.leaves(is_leaver).saturating_sub(self.early_leaves)),
            missed_leaves: log.as_ref().map(|log| log.online(is_leaver)),
            elections_without_fault: self.phases.iter().map(|phase| phase.elections - phase.elections_caused).sum(),
            refused: refused.len(),
            first_refusal: refused.first().map(|refusal| format!("{}: {}", phase_at(refusal.sent), refusal.reason)),
            peak_gb: self.phases.iter().map(|phase| phase.server_gb).fold(0.0, f64::max),
            recovery,
            outcome,
            storm_ack_seconds: storm.and_then(|storm| storm.longest_ack_seconds),
            unfinished: self.unfinished,
            phases: self.phases,
        })
    }

    /// The users whom every node shows as online.
    async fn online(&self) -> Result<usize> {
        if self.system == System::Centrifugo {
            return self.backend.present_in_channels().await;
        }
        let nodes = self.fleet.counters().await?;
        let members = nodes.iter().map(|node| node.get("presence_members")).fold(f64::INFINITY, f64::min);
        Ok(members.to_string().parse()?)
    }

    /// The run goes on after a timeout, so that it still reports what it has seen.
    pub(super) async fn wait(&mut self, what: &str, every: Duration, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + self.patience();
        while !condition(self) {
            if Instant::now() > deadline {
                return self.unfinished.push(what.to_owned());
            }
            sleep(every).await;
        }
    }

    /// Centrifugo has no presence log.
    async fn presence_log(&self) -> Result<Option<PresenceLog>> {
        if self.system == System::Centrifugo { Ok(None) } else { self.backend.presence_log().await.map(Some) }
    }

    fn patience(&self) -> Duration {
        Duration::from_secs_f64(self.options.patience_seconds)
    }
}
