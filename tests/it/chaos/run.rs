//! The life of a world: its clients start, disturbances come one after the other, all nodes restart, and then the rules judge it.

use std::collections::BTreeSet;
use std::fs;

use fastrand::Rng;
use futures_util::future::OptionFuture;

use super::breach::Breach;
use super::caller::Caller;
use super::checker::check;
use super::churn::{Churn, Deletions};
use super::ephemerals::Ephemerals;
use super::fault::{Disturbance, Fault};
use super::history::{History, Outcome};
use super::honesty::{self, Flow};
use super::hub::Hub;
use super::injector::Injector;
use super::keys::{self, Keys, QuietKeys};
use super::load::Load;
use super::multitude::{Multitude, QuietMultitude};
use super::outbox::{self, Application};
use super::presence::Users;
use super::scene::{Actor, Scene};
use super::situation::Situation;
use super::subscribers::Subscribers;
use super::testbed::Testbed;
use super::topics::{self, Topics};
use super::world::Feature;
use super::{answers, backup, limits, rest, revocations, rivals};
use crate::cluster::{Usage, with_timeout};

pub(super) struct Run {
    caller: Caller,
    topics: Topics,
    history: History,
    usage_before: Usage,
    /// Returns the codes of all findings.
    watcher: Actor<BTreeSet<String>>,
    load: Load,
    subscribers: Subscribers,
    /// Clients that judge what they see by themselves, each with what stopping it waits for.
    others: Vec<(&'static str, Actor<()>)>,
    churn: Option<Churn>,
    hub: Option<Hub>,
    users: Option<Users>,
    application: Option<Application>,
    ephemerals: Option<Ephemerals>,
}

/// From the first node to the last rule. Breaches are in the journal of the testbed.
pub(super) async fn live(testbed: &mut Testbed) {
    testbed.start_nodes().await;
    let (world, mut run) = (testbed.world.clone(), Run::start(testbed, &testbed.scene()).await);
    let keys = world.key_limit.map(|limit| Keys::start(run.caller.fork(), limit));
    let multitude = OptionFuture::from((world.multitude > 0).then(|| Multitude::start(run.caller.fork()))).await;
    let mut checks_delay = world.has(Feature::Webhook);
    for disturbance in &world.disturbances {
        if let Some(postgres) = testbed.postgres.as_ref().filter(|_| checks_delay) {
            outbox::check_delay(&mut run.caller, postgres).await;
        }
        checks_delay &= !disturbance.faults.contains(&Fault::Flood);
        run.disturb(testbed, disturbance).await;
    }

    // Only a start shows what the stores hold. What is checked after it must not change before, or the log would supply it.
    if multitude.is_some() {
        with_timeout("a long topic is shortened", topics::evict_in_blocks(&mut run.caller)).await;
    }
    let keys = OptionFuture::from(keys.map(|keys| keys.stop(testbed))).await;
    let multitude = OptionFuture::from(multitude.map(|multitude| multitude.stop(testbed))).await;
    run.disturb(testbed, &Disturbance { rush: false, ..Disturbance::brief(Fault::KillAll) }).await;
    OptionFuture::from(keys.map(QuietKeys::check)).await;
    OptionFuture::from(multitude.map(QuietMultitude::check)).await;
    Box::pin(run.judge(testbed)).await;
}

impl Run {
    pub(super) async fn start(testbed: &Testbed, scene: &Scene) -> Self {
        let (world, usage_before) = (&scene.world, rest::usage(testbed));
        let (mut caller, topics) = (Caller::new(scene, &mut Rng::with_seed(world.seed)), Topics::of(world));
        world.features.iter().for_each(|feature| scene.journal.count(Situation::Feature(*feature)));
        with_timeout("the topics are created", topics.create(&mut caller)).await;
        let (mut users, mut application, mut others) = (None, None, Vec::new());
        if world.tiny_limits {
            others.push(("a guest gets a ticket", limits::fill(caller.fork(), testbed).await));
        }
        if world.has(Feature::Presence) {
            // Older builds let users leave when their node stops.
            let residents_stay = !world.faults().any(|fault| matches!(fault, Fault::Restart(_)));
            users = Some(Users::start(caller.fork(), testbed, residents_stay).await);
        }
        if let Some(postgres) = &testbed.postgres {
            application = Some(Application::start(caller.fork(), postgres).await);
        }
        others.extend(world.has(Feature::Answers).then(|| ("the last answer", answers::start(caller.fork()))));
        others
            .extend(world.has(Feature::Revocations).then(|| ("a user is refused", revocations::start(caller.fork()))));
        if world.rivals {
            others.push(("the last rivals", rivals::start(caller.fork()).await));
        }
        scene.flows.expect(Flow::Webhook, testbed.receiver.is_some());
        let watcher = honesty::watch(caller.fork());
        // Only publishers and subscribers use them.
        let ephemerals = OptionFuture::from(world.ephemerals.then(|| Ephemerals::start(testbed))).await;
        caller.scene.nodes.extend(ephemerals.iter().flat_map(|ephemerals| ephemerals.urls.clone()));
        let (load, subscribers) = (Load::start(caller.fork(), &topics), Subscribers::start(&mut caller, &topics));
        caller.scene.nodes.clone_from(&scene.nodes);
        Self {
            history: History { bounded: topics.bounded_names(), ..History::default() },
            usage_before,
            watcher,
            load,
            subscribers,
            others,
            churn: world.has(Feature::Churn).then(|| Churn::start(caller.fork())),
            hub: world.has(Feature::Hub).then(|| Hub::start(caller.fork())),
            users,
            application,
            ephemerals,
            topics,
            caller,
        }
    }

    pub(super) async fn disturb(&mut self, testbed: &mut Testbed, disturbance: &Disturbance) {
        Injector::new(testbed, &mut self.load, &mut self.history, self.caller.fork()).disturb(disturbance).await;
    }

    /// Stops the clients, waits until everything has caught up, and applies the rules of safety and of rest.
    pub(super) async fn judge(self, testbed: &Testbed) {
        let Self { mut caller, topics, mut history, .. } = self;
        let _reserved = OptionFuture::from(self.ephemerals.map(|ephemerals| ephemerals.stop(testbed))).await;
        testbed.journal.note("the load ends");
        self.users.iter().for_each(Users::close_visitors_pages);
        self.others.iter().for_each(|(_, actor)| actor.tell_to_stop());
        let ends = self.load.stop(&mut history).await;
        // An ephemeral node may have been killed during the planned stop of a voter.
        history.unanswered.retain(|attempt| caller.scene.nodes.contains(&attempt.node));
        if let Some(receiver) = &testbed.receiver {
            history.subscribers.push(receiver.catch_up(&topics, *ends.last().expect("a topic")).await);
        }
        testbed.flows.expect(Flow::Webhook, false);
        if let (Some(application), Some(postgres)) = (self.application, &testbed.postgres) {
            application.stop(testbed, postgres).await;
        }
        if let Some(hub) = self.hub {
            history.hub = hub.stop().await;
        }
        let deleted = if let Some(churn) = self.churn { churn.stop(testbed).await } else { Deletions::new() };
        history.deleted = deleted.keys().cloned().collect();
        for (what, actor) in self.others {
            actor.stop(what).await;
        }
        history.subscribers.extend(self.subscribers.stop(ends).await);
        if let Some(users) = self.users {
            history.presence = users.stop(testbed).await;
        }
        history.nodes = testbed.stored_states(&topics).await;
        with_timeout("the topics are read", topics.check_retention(&mut caller)).await;
        if testbed.world.key_limit.is_some() {
            history.forgettable = keys::displaced(&history);
        }
        check_history(testbed, &history);
        if testbed.world.has(Feature::Backups) {
            backup::restore(testbed, &topics, history.nodes.values().next().expect("a node")).await;
        }

        testbed.journal.note("the rest begins");
        rest::check(testbed, caller, self.usage_before).await;
        let findings = self.watcher.stop("the last findings").await;
        testbed.receiver.iter().for_each(|receiver| receiver.check(&testbed.world, &deleted, &findings));
    }
}

fn check_history(testbed: &Testbed, history: &History) {
    for stop in &history.stop_windows {
        let taken = history.attempts.iter().filter(|one| one.node == stop.node && one.outcome != Outcome::Refused);
        let was_busy = taken.into_iter().any(|attempt| stop.overlaps(attempt));
        testbed.journal.count_if(was_busy, Situation::StopWithWritesInFlight);
    }
    let violations = check(history);
    if !violations.is_empty() {
        fs::write(testbed.cluster.path("history"), history.to_string()).expect("written");
    }
    violations.into_iter().for_each(|violation| testbed.journal.breach(Breach::Guarantee(violation)));
}
