//! What happens to a crowd: the phases of each scenario, in their order.

use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;
use serde::Serialize;
use tokio::time::Instant;

use super::run::{ANY_ELECTIONS, NO_ELECTION, ONE_ELECTION, POLL_EVERY, Run};
use super::verdict::{Outage, Outcome, Recovery};
use crate::load::crowd::{Application, Percent};

/// The users who leave to end an overload. The remaining users then fill four fifths of the nodes' capacity.
pub(super) const OVERLOAD_LEAVERS: Percent = Percent(60);

/// The name of the phase in which the streams of a killed node return.
pub(super) const STORM: &str = "storm";

/// A duration that is longer than any run.
const FOREVER: Duration = Duration::from_secs(365 * 86_400);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    /// The leader is killed, and then every node restarts.
    Failover,
    /// The leader is killed, and stays down. The nodes may have a CPU limit.
    Kill,
    /// Twice as many users connect as the nodes accept. Some then leave, which makes room for the others.
    Overload,
    /// All users come at once, and a slow application has to check their sessions.
    SignIn,
}

impl Scenario {
    pub(crate) const ALL: [Self; 4] = [Self::Failover, Self::Kill, Self::Overload, Self::SignIn];

    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Kill => "kill",
            Self::Overload => "overload",
            Self::SignIn => "sign-in",
        }
    }

    pub(super) fn kills_a_node(self) -> bool {
        matches!(self, Self::Failover | Self::Kill)
    }

    pub(super) async fn play(self, run: &mut Run<'_>) -> Result<(Recovery, Outcome)> {
        match self {
            Self::Failover => failover(run).await,
            Self::Kill => lose_leader(run).await,
            Self::Overload => overload(run).await,
            Self::SignIn => sign_in(run).await,
        }
    }
}

async fn failover(run: &mut Run<'_>) -> Result<(Recovery, Outcome)> {
    let options = run.options;
    run.arrive_early(run.crowd.topics.users).await?;
    run.start_backend();
    run.calm("all nodes", options.seconds).await?;

    let victim = run.fleet.leader().await?.unwrap_or(0);
    let killed = run.begin_recovery();
    run.phase("failover", ANY_ELECTIONS, async |run| kill(run, victim).await).await?;
    run.phase(STORM, NO_ELECTION, async |run| run.wait_for_streams(Some(victim)).await).await?;
    let recovery = run.recovery_since(killed);
    run.calm("one node down", options.seconds).await?;
    // A proxy has to avoid a dead node, so only the node's start excuses a failed publish.
    let since = if options.proxy.is_some() { Instant::now() } else { killed };
    run.phase("the node returns", NO_ELECTION, async |run| start_again(run, victim, since).await).await?;

    for node in (0..options.nodes).filter(|_| !options.failover_only) {
        let leads = run.fleet.leader().await? == Some(node);
        let (role, elections) = if leads { (", the leader", ONE_ELECTION) } else { ("", NO_ELECTION) };
        run.phase(&format!("restart {}{role}", node + 1), elections, async |run| restart(run, node).await).await?;
    }
    Ok((recovery, Outcome::Failover))
}

async fn lose_leader(run: &mut Run<'_>) -> Result<(Recovery, Outcome)> {
    let options = run.options;
    run.arrive_early(run.crowd.topics.users).await?;
    if let Some(cores) = options.cpu_limit {
        run.fleet.limit_cpu(cores)?;
    }
    run.start_backend();
    run.calm("all nodes", options.seconds).await?;

    let victim = run.fleet.leader().await?.unwrap_or(0);
    let displaced = streams_on(run, victim).await?;
    let before = run.crowd.tally().attempts;
    let killed = run.begin_recovery();

    // The end of a phase reads the nodes' metrics, which an overloaded node may not serve. So the election has no phase of its own.
    let storm = async |run: &mut Run<'_>| {
        kill(run, victim).await?;
        run.wait_for_streams(Some(victim)).await?;
        run.crowd.tally().returns_until = Some(Instant::now());
        if run.has_lost_patience() {
            run.fleet.lift_cpu_limits();
        }
        Ok(())
    };
    run.phase(STORM, ANY_ELECTIONS, storm).await?;
    let recovery = run.recovery_since(killed);
    run.calm("one node down", options.seconds).await?;
    run.fleet.lift_cpu_limits();

    if options.proxy.is_none() {
        run.outages.push(Outage { node: Some(victim), times: killed..killed + FOREVER });
    }
    let interrupted = run.crowd.tally().attempts.since(before).interrupted;
    Ok((recovery, Outcome::Kill { displaced, dropped: interrupted.saturating_sub(displaced) }))
}

/// Behind a proxy, only the node knows how many streams it has.
async fn streams_on(run: &Run<'_>, node: usize) -> Result<u64> {
    if run.options.proxy.is_none() {
        return Ok(run.crowd.live_on(node) as u64);
    }
    let nodes = run.fleet.counters().await?;
    Ok(nodes.get(node).context("no such node")?.get("http_streams").to_string().parse()?)
}

async fn overload(run: &mut Run<'_>) -> Result<(Recovery, Outcome)> {
    let users = run.crowd.topics.users;
    let early = users / 3;
    run.arrive_early(early).await?;
    run.start_backend();

    let before = run.crowd.tally().attempts;
    let rush = async |run: &mut Run<'_>| {
        run.arrive_late(early..users).await?;
        run.wait("a stream to be refused", POLL_EVERY, |run| run.crowd.tally().attempts.refused > before.refused).await;
        Ok(())
    };
    run.phase("the others arrive", NO_ELECTION, rush).await?;
    run.calm("overload", run.options.seconds).await?;
    let served = run.crowd.tally().live.iter().sum();
    let interrupted = run.crowd.tally().attempts.since(before).interrupted;

    run.dismiss_leavers().await?;
    let freed = run.begin_recovery();
    run.phase("room for all", NO_ELECTION, async |run| run.wait_for_streams(None).await).await?;
    let recovery = run.recovery_since(freed);
    run.wait_for_leaves().await?;
    Ok((recovery, Outcome::Overload { served, interrupted }))
}

async fn sign_in(run: &mut Run<'_>) -> Result<(Recovery, Outcome)> {
    let users = run.crowd.topics.users;
    run.start_backend();
    let began = run.begin_recovery();
    run.arrive_late(0..users).await?;
    run.phase("users sign in", NO_ELECTION, async |run| run.wait_for_streams(None).await).await?;
    let minimum_seconds = run.options.application().minimum_seconds(users);
    let application = run.application.as_ref().map(Application::usage).unwrap_or_default();
    Ok((run.recovery_since(began), Outcome::SignIn { minimum_seconds, application }))
}

/// Returns once a message from after the kill is acknowledged.
async fn kill(run: &mut Run<'_>, node: usize) -> Result<()> {
    let killed = Instant::now();
    run.fleet.stop(node, Signal::KILL).await?;
    let dead = Instant::now();
    run.wait("an ack after the kill", POLL_EVERY, |run| run.backend.has_ack_since(dead)).await;
    run.outages.push(Outage { node: None, times: killed..Instant::now() });
    Ok(())
}

async fn restart(run: &mut Run<'_>, node: usize) -> Result<()> {
    let stopped = Instant::now();
    run.fleet.stop(node, Signal::TERM).await?;
    run.wait("streams to end with their node", POLL_EVERY, |run| run.crowd.live_on(node) == 0).await;
    start_again(run, node, stopped).await
}

async fn start_again(run: &mut Run<'_>, node: usize, outage_since: Instant) -> Result<()> {
    run.fleet.restart(node).await?;
    let node = run.options.proxy.is_none().then_some(node);
    run.outages.push(Outage { node, times: outage_since..Instant::now() });
    run.wait_for_streams(None).await
}
