//! Runs one scenario: starts the workloads, runs the fault phases one by one, restarts all nodes, and checks the
//! invariants.

use std::collections::BTreeSet;
use std::fs;

use fastrand::Rng;
use futures_util::future::OptionFuture;

use super::checker::check;
use super::churn::{Churn, Deletions};
use super::client::WorkloadClient;
use super::context::Context;
use super::coverage::CoveragePoint;
use super::ephemerals::EphemeralNodes;
use super::fault::{Fault, FaultPhase};
use super::history::{History, Outcome};
use super::hub::Hub;
use super::keys::{self, Keys};
use super::load::Load;
use super::many_topics::ManyTopicsWorkload;
use super::nemesis::Nemesis;
use super::outbox::{self, Application};
use super::presence::Users;
use super::scenario::Feature;
use super::stalls::{self, Activity};
use super::subscribers::Subscribers;
use super::testbed::Testbed;
use super::topics::{self, Topics};
use super::violation::Violation;
use super::worker::Worker;
use super::{backup, competing_writers, limits, quiescence, reads, revocations, streamed_responses, volumes};
use crate::support::cluster::{Usage, with_timeout};

/// The workloads of a running scenario, and the history that they record.
pub(super) struct Run {
    client: WorkloadClient,
    topics: Topics,
    history: History,
    usage_before: Usage,
    /// Polls the nodes' health, and returns the codes of all findings.
    watcher: Worker<BTreeSet<String>>,
    load: Load,
    subscribers: Subscribers,
    /// Workloads that check their own results, each with a description of what stopping it waits for.
    others: Vec<(&'static str, Worker<()>)>,
    churn: Option<Churn>,
    hub: Option<Hub>,
    users: Option<Users>,
    application: Option<Application>,
    ephemerals: Option<EphemeralNodes>,
}

/// Runs the testbed's scenario from start to finish. Violations go to the testbed's recorder.
pub(super) async fn run_scenario(testbed: &mut Testbed) {
    testbed.start_nodes().await;
    let scenario = testbed.scenario.clone();
    let mut run = Run::start(testbed, &testbed.context()).await;
    for node in run.client.context.nodes.clone() {
        let reader = reads::start(run.client.fork(), node, run.load.last_acknowledged.clone());
        run.others.push(("the last read", reader));
    }
    let keys = scenario.key_limit.map(|limit| Keys::start(run.client.fork(), limit));
    let many_topics =
        if scenario.extra_topics > 0 { Some(ManyTopicsWorkload::start(run.client.fork()).await) } else { None };

    // The outbox's delay is checked only until the first flood, after which the receiver may lag far behind.
    let mut checks_delay = scenario.has(Feature::Webhook);
    for phase in &scenario.phases {
        if checks_delay && let Some(postgres) = &testbed.postgres {
            outbox::check_delay(&mut run.client, postgres).await;
        }
        if phase.faults.contains(&Fault::Flood) {
            checks_delay = false;
        }
        run.run_phase(testbed, phase).await;
    }

    // All nodes are restarted before the checks, so that they serve what is on their disks. The workloads stop well
    // before that. Otherwise the nodes would rebuild the data from the Raft log, and hide any error in the stores.
    if many_topics.is_some() {
        with_timeout("a long topic is shortened", topics::evict_in_blocks(&mut run.client)).await;
    }
    let keys = OptionFuture::from(keys.map(|keys| keys.stop(testbed))).await;
    let many_topics = OptionFuture::from(many_topics.map(|many_topics| many_topics.stop(testbed))).await;
    run.run_phase(testbed, &FaultPhase { burst: false, ..FaultPhase::instant(Fault::KillAll) }).await;

    if let Some(keys) = keys {
        keys.check().await;
    }
    if let Some(many_topics) = many_topics {
        many_topics.check().await;
    }

    // The logs are searched for false alarms of different data, which means nothing unless the nodes have compared it.
    let after_faults = testbed.committed_index().await;
    Box::pin(run.finish(testbed)).await;
    if let Some(webhook) = &testbed.webhook {
        webhook.check_backlog(&scenario);
    }
    if testbed.cluster.nodes.len() > 1 {
        testbed.wait_until_compared(after_faults).await;
    }

    if scenario.has(Feature::Backups) {
        volumes::restore(testbed).await;
    }
}

impl Run {
    pub(super) async fn start(testbed: &Testbed, context: &Context) -> Self {
        let scenario = &context.scenario;
        let usage_before = quiescence::usage(testbed);
        let mut client = WorkloadClient::new(context, &mut Rng::with_seed(scenario.seed));
        let topics = Topics::of(scenario);
        for feature in &scenario.features {
            context.recorder.cover(CoveragePoint::Feature(*feature));
        }
        with_timeout("the topics are created", topics.create(&mut client)).await;

        // Start the workloads of single features.
        let mut users = None;
        let mut application = None;
        let mut others = Vec::new();
        if scenario.tiny_limits {
            others.push(("a guest gets a ticket", limits::fill(client.fork(), testbed).await));
        }
        if scenario.has(Feature::Presence) {
            users = Some(Users::start(client.fork(), testbed).await);
        }
        if let Some(postgres) = &testbed.postgres {
            application = Some(Application::start(client.fork(), postgres).await);
        }
        if scenario.has(Feature::StreamedResponses) {
            others.push(("the last streamed response", streamed_responses::start(client.fork())));
        }
        if scenario.has(Feature::Revocations) {
            others.push(("a user is refused", revocations::start(client.fork())));
        }
        if scenario.competing_writers {
            others.push(("the last competing writers", competing_writers::start(client.fork())));
        }

        context.progress.set_pending(Activity::Webhook, testbed.webhook.is_some());
        let watcher = stalls::watch(client.fork());

        // Start the main workload. Only its publishers and subscribers use the ephemeral nodes.
        let ephemerals = OptionFuture::from(scenario.ephemerals.then(|| EphemeralNodes::start(testbed))).await;
        client.context.nodes.extend(ephemerals.iter().flat_map(|ephemerals| ephemerals.urls.clone()));
        let load = Load::start(client.fork(), &topics);
        let subscribers = Subscribers::start(&mut client, &topics);
        client.context.nodes.clone_from(&context.nodes);

        Self {
            history: History { bounded: topics.bounded_names(), ..History::default() },
            usage_before,
            watcher,
            load,
            subscribers,
            others,
            churn: scenario.has(Feature::Churn).then(|| Churn::start(client.fork())),
            hub: scenario.has(Feature::Hub).then(|| Hub::start(client.fork())),
            users,
            application,
            ephemerals,
            topics,
            client,
        }
    }

    pub(super) async fn run_phase(&mut self, testbed: &mut Testbed, phase: &FaultPhase) {
        Nemesis::new(testbed, &mut self.load, &mut self.history, self.client.fork()).run_phase(phase).await;
    }

    /// Stops the workloads, waits until everything has caught up, and checks safety and quiescence.
    pub(super) async fn finish(self, testbed: &Testbed) {
        let Self { mut client, topics, mut history, .. } = self;
        let _reserved = OptionFuture::from(self.ephemerals.map(|ephemerals| ephemerals.stop(testbed))).await;

        testbed.recorder.log("the load ends");
        self.users.iter().for_each(Users::close_visitors_pages);
        for (_, worker) in &self.others {
            worker.request_stop();
        }
        let ends = self.load.stop(&mut history).await;
        // Attempts at ephemeral nodes don't count, because such a node may have been killed during the planned stop of
        // a voter.
        history.unanswered.retain(|attempt| client.context.nodes.contains(&attempt.node));

        if let Some(webhook) = &testbed.webhook {
            history.subscribers.push(webhook.catch_up(&topics, *ends.last().expect("a topic")).await);
        }
        testbed.progress.set_pending(Activity::Webhook, false);

        if let (Some(application), Some(postgres)) = (self.application, &testbed.postgres) {
            application.stop(testbed, postgres).await;
        }
        if let Some(hub) = self.hub {
            history.hub = hub.stop().await;
        }
        let deleted = if let Some(churn) = self.churn { churn.stop(testbed).await } else { Deletions::new() };
        history.deleted.extend(deleted.keys().cloned());
        for (what, worker) in self.others {
            worker.stop(what).await;
        }
        history.subscribers.extend(self.subscribers.stop(ends).await);
        if let Some(users) = self.users {
            history.presence = users.stop(testbed).await;
        }

        history.nodes = testbed.stored_states(&topics).await;
        with_timeout("the topics are read", topics.check_retention(&mut client)).await;
        if testbed.scenario.key_limit.is_some() {
            history.forgettable = keys::displaced(&history);
        }
        check_history(testbed, &history);
        if testbed.scenario.has(Feature::Backups) {
            backup::restore(testbed, &topics, history.nodes.values().next().expect("a node")).await;
        }

        testbed.recorder.log("the leak check begins");
        quiescence::check(testbed, client, self.usage_before).await;
        let findings = self.watcher.stop("the last findings").await;
        if let Some(webhook) = &testbed.webhook {
            webhook.check(&testbed.scenario, &deleted, &findings);
        }
    }
}

/// Runs the checker, and reports its anomalies. If there are any, saves the history beside the nodes' logs.
fn check_history(testbed: &Testbed, history: &History) {
    for stop in &history.stop_windows {
        let mut accepted =
            history.attempts.iter().filter(|attempt| attempt.node == stop.node && attempt.outcome != Outcome::Refused);
        let was_busy = accepted.any(|attempt| stop.overlaps(attempt));
        testbed.recorder.cover_if(was_busy, CoveragePoint::StopWithWritesInFlight);
    }

    let anomalies = check(history);
    if !anomalies.is_empty() {
        fs::write(testbed.cluster.path("history"), history.to_string()).expect("written");
    }
    for anomaly in anomalies {
        testbed.recorder.report(Violation::Anomaly(anomaly));
    }
}
