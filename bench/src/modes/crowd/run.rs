//! The phases of one run, in their order.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::Options;
use super::phase::{Mark, Peak, Phase};
use super::verdict::{Measurement, Outage, resume_us, unexcused};
use crate::load::crowd::{Backend, Crowd, NODES, Protocol, Topics};
use crate::load::threads::LoadRuntime;
use crate::modes::sleep_seconds;
use crate::print_progress;
use crate::report::{count, number};
use crate::systems::{Fleet, System};

const POLL_EVERY: Duration = Duration::from_millis(10);

/// For conditions that take long to check.
const SLOW_POLL_EVERY: Duration = Duration::from_millis(250);

/// How many elections a fault explains. Votes may split after a kill; a leader that stops names its successor.
const NO_ELECTION: f64 = 0.0;
const ONE_ELECTION: f64 = 1.0;
const ANY_ELECTIONS: f64 = f64::INFINITY;

#[derive(Debug)]
pub(super) struct Run<'a> {
    options: &'a Options,
    system: System,
    /// The backend has threads of its own, so that its requests never wait behind those of users.
    user_threads: LoadRuntime,
    backend_threads: LoadRuntime,
    crowd: Arc<Crowd>,
    backend: Arc<Backend>,
    fleet: Fleet,
    /// The end of the last phase.
    mark: Mark,
    phases: Vec<Phase>,
    outages: Vec<Outage>,
    /// What the run has waited for in vain.
    unfinished: Vec<String>,
}

impl<'a> Run<'a> {
    pub(super) async fn start(options: &'a Options, system: System, users: usize) -> Result<Self> {
        let fleet = Fleet::start(system, &options.setup(users), &options.keep_alive()).await?;
        let protocol = if system == System::Centrifugo { Protocol::Centrifugo } else { Protocol::Repl };
        let (topics, keep_alive) = (Topics::new(users), Duration::from_secs(options.keep_alive_seconds as u64));
        let crowd = Arc::new(Crowd::new(topics, protocol, fleet.addresses, keep_alive)?);
        Ok(Self {
            options,
            system,
            user_threads: LoadRuntime::start("users")?,
            backend_threads: LoadRuntime::start("backend")?,
            mark: Mark::now(&fleet, &crowd).await?,
            crowd,
            backend: Arc::new(Backend::new(topics, protocol, fleet.addresses)?),
            fleet,
            phases: Vec::new(),
            outages: Vec::new(),
            unfinished: Vec::new(),
        })
    }

    pub(super) async fn measure(mut self) -> Result<Measurement> {
        let Options { rate, group_rate, seconds, settle_seconds, failover_only, .. } = *self.options;
        self.phase("topics are created", NO_ELECTION, async |run| run.create_topics().await).await?;
        self.phase("users arrive", NO_ELECTION, async |run| run.arrive().await).await?;
        self.backend.start(self.backend_threads.handle(), rate, group_rate);
        self.calm("three nodes", seconds).await?;

        let victim = self.fleet.leader().await?.unwrap_or(0);
        let (killed, resumed) = (Instant::now(), self.live_on(victim));
        let failover = self.phase("failover", ANY_ELECTIONS, async |run| run.kill(victim).await).await?;
        let storm = self.phase("storm", NO_ELECTION, async |run| run.wait_for_streams(Some(victim)).await).await?;
        let calm = self.calm("two nodes", seconds).await?;
        self.phase("the node returns", NO_ELECTION, async |run| run.start_again(victim, killed).await).await?;

        for node in (0..NODES).filter(|_| !failover_only) {
            let leads = self.fleet.leader().await? == Some(node);
            let (role, elections) = if leads { (", the leader", ONE_ELECTION) } else { ("", NO_ELECTION) };
            self.phase(&format!("restart {}{role}", node + 1), elections, async |run| run.restart(node).await).await?;
        }
        self.calm("afterwards", settle_seconds).await?;
        let costs = [&failover, &storm, &calm].map(|phase| (phase.server_cpu_seconds, phase.seconds));
        self.finish(resumed, resume_us(costs, resumed), &storm.name).await
    }

    async fn phase(
        &mut self,
        name: &str,
        elections_caused_max: f64,
        work: impl AsyncFnOnce(&mut Self) -> Result<()>,
    ) -> Result<Phase> {
        let (crowd, backend, mut peak) = (Arc::clone(&self.crowd), Arc::clone(&self.backend), Peak::default());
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
        self.phases.push(phase.clone());
        Ok(phase)
    }

    async fn calm(&mut self, name: &str, seconds: f64) -> Result<Phase> {
        let wait = async |_: &mut Self| {
            sleep_seconds(seconds).await;
            Ok(())
        };
        self.phase(name, NO_ELECTION, wait).await
    }

    /// On the backend's threads, where its connections then stay.
    async fn create_topics(&self) -> Result<()> {
        let backend = Arc::clone(&self.backend);
        self.backend_threads.handle().spawn(async move { backend.create_topics().await }).await?
    }

    async fn arrive(&self) -> Result<()> {
        let users = self.crowd.topics.users;
        let arrived = timeout(self.patience(), async {
            self.crowd.arrive(self.user_threads.handle()).await?;
            while !self.crowd.is_all_live() || self.online().await? < users {
                sleep(SLOW_POLL_EVERY).await;
            }
            anyhow::Ok(())
        });
        let has_arrived = arrived.await.ok().transpose()?.is_some();
        let live: usize = self.crowd.live().iter().sum();
        ensure!(has_arrived, "of {} users, {live} have a stream and {} are online", count(users), self.online().await?);
        Ok(())
    }

    /// Returns once a message from after the kill is acknowledged.
    async fn kill(&mut self, node: usize) -> Result<()> {
        let killed = Instant::now();
        self.fleet.stop(node, Signal::KILL).await?;
        let dead = Instant::now();
        self.wait("an ack after the kill", POLL_EVERY, |run| run.backend.has_ack_since(dead)).await;
        self.outages.push(Outage { node: None, times: killed..Instant::now() });
        Ok(())
    }

    async fn restart(&mut self, node: usize) -> Result<()> {
        let stopped = Instant::now();
        self.fleet.stop(node, Signal::TERM).await?;
        self.wait("streams to end with their node", POLL_EVERY, |run| run.live_on(node) == 0).await;
        self.start_again(node, stopped).await
    }

    async fn start_again(&mut self, node: usize, stopped: Instant) -> Result<()> {
        self.fleet.restart(node).await?;
        self.outages.push(Outage { node: Some(node), times: stopped..Instant::now() });
        self.wait_for_streams(None).await
    }

    /// Until every user has a live stream, and none on the node that is down.
    async fn wait_for_streams(&mut self, down: Option<usize>) -> Result<()> {
        let are_back = |run: &Self| down.is_none_or(|node| run.live_on(node) == 0) && run.crowd.is_all_live();
        self.wait("all streams to resume", POLL_EVERY, are_back).await;
        Ok(())
    }

    /// Stops the load, and checks what it has left.
    async fn finish(mut self, resumed: usize, resume_us: f64, storm: &str) -> Result<Measurement> {
        self.backend.stop();
        self.wait("the last acks", POLL_EVERY, |run| run.backend.unacknowledged() == 0).await;
        let published = self.backend.published();
        self.wait("the last messages", SLOW_POLL_EVERY, |run| run.crowd.has_all(&published)).await;
        let (delivered, errors) = self.crowd.deliveries(&published);

        let (mut online, mut left) = (self.online().await?, None);
        if self.system != System::Centrifugo {
            let log = self.backend.presence_log().await?;
            (online, left) = (online.min(log.online()), Some(log.left));
        }

        let acks = self.backend.acks();
        for phase in &mut self.phases {
            let waits = acks.iter().filter(|ack| phase.times.contains(&ack.due)).map(|ack| ack.at - ack.due);
            phase.longest_ack_seconds = waits.max().map(|longest| longest.as_secs_f64());
        }
        let refusals = self.backend.refusals();
        let refused: Vec<_> = unexcused(&refusals, &self.outages).collect();
        let phase_at = |time| self.phases.iter().find(|phase| phase.times.end > time).map_or("", |phase| &phase.name);
        Ok(Measurement {
            system: self.system,
            users: self.crowd.topics.users,
            configuration: self.fleet.configuration.clone(),
            acknowledged: acks.len(),
            delivered,
            errors,
            online,
            left,
            elections_without_fault: self.phases.iter().map(|phase| phase.elections - phase.elections_caused).sum(),
            refused: refused.len(),
            first_refusal: refused.first().map(|refusal| format!("{}: {}", phase_at(refusal.sent), refusal.reason)),
            peak_gb: self.phases.iter().map(|phase| phase.server_gb).fold(0.0, f64::max),
            resumed,
            resume_us,
            storm_ack_seconds: self
                .phases
                .iter()
                .find(|phase| phase.name == storm)
                .and_then(|it| it.longest_ack_seconds),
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
    async fn wait(&mut self, what: &str, every: Duration, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + self.patience();
        while !condition(self) {
            if Instant::now() > deadline {
                return self.unfinished.push(what.to_owned());
            }
            sleep(every).await;
        }
    }

    fn live_on(&self, node: usize) -> usize {
        self.crowd.live().get(node).copied().unwrap_or(0)
    }

    fn patience(&self) -> Duration {
        Duration::from_secs_f64(self.options.patience_seconds)
    }
}
