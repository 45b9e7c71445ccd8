//! The components of a server other than its node. They are created first, and connected to the node once it has
//! started.

use std::net::SocketAddr;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tracing::info;

use super::health_checks::HealthChecks;
use super::keys::Keys;
use super::leader_files::LeaderFiles;
use super::otlp::{self, Exporter};
use super::prometheus::{CertificateCollector, NodeCollector, OutboxCollector, WebhookCollector};
use super::rejected_files::{FileGroup, RejectedFiles};
use super::reload_timer::ReloadTimer;
use super::tls::Certificates;
use super::{RunError, descriptors, hub, keys, options, outbox, webhook};
use crate::auth::TokenVerifier;
use crate::config::Config;
use crate::http::{self, Api, App, ClientPort, Metrics, StartupGate};
use crate::node::Node;
use crate::outbox::Outbox;
use crate::task::Supervisor;
use crate::trace::Tracer;
use crate::{logging, mercure, peer};

pub(super) struct Parts<'a> {
    config: &'a Config,
    tasks: &'a Supervisor,
    /// The address that the client port is bound to.
    listen: SocketAddr,
    pub(super) certificates: Certificates,
    /// The token verifiers of the API and of the Mercure hub.
    verifiers: Vec<Arc<TokenVerifier>>,
    options: http::Options,
    limits: http::Limits,
    gate: StartupGate,
    registry: Registry,
    pub(super) metrics: Metrics,
    peer_metrics: peer::Metrics,
    pub(super) tracer: Tracer,
    health_checks: HealthChecks,
    outbox: Option<(Outbox, crate::outbox::Options)>,
    webhook: Option<crate::webhook::Options>,
}

impl<'a> Parts<'a> {
    /// Creates the parts, and starts the tasks that reload keys and certificates. The trace exporter outlives the
    /// parts, so it is returned separately for the caller to start.
    pub(super) async fn start(
        config: &'a Config,
        tasks: &'a Supervisor,
        certificates: Certificates,
        listen: SocketAddr,
        reload: &Arc<Notify>,
    ) -> Result<(Self, Option<Exporter>), RunError> {
        let (auth, keys) = keys::load(config).await?.unzip();
        let (hub, hub_keys) = hub::load(config).await?.unzip();
        let keys: Vec<_> = auth.clone().zip(keys).into_iter().chain(hub_keys.into_iter().flatten()).collect();
        let options = http::Options { hub, ..options::http_options(config, auth, listen)? };
        let outbox = Outbox::default();

        let mut registry = Registry::with_prefix("repl");
        let help = "Lines of logging output that were dropped because they could not be written";
        registry.register("logging_lines_lost", help, logging::lines_lost());
        let metrics = Metrics::register(&mut registry);
        let peer_metrics = peer::Metrics::register(&mut registry);
        let (tracer, exporter) = otlp::prepare(config, &mut registry).map_err(RunError::Traces)?;
        registry.register_collector(Box::new(CertificateCollector(certificates.clone())));
        registry.register_collector(Box::new(OutboxCollector(outbox.clone())));

        let rejected_files = RejectedFiles::default();
        let health_checks = HealthChecks {
            metrics: metrics.clone(),
            certificates: certificates.clone(),
            rejected_files: rejected_files.clone(),
            issuer_errors: keys.iter().map(|(_, keys)| keys.issuer_error()).collect(),
            verifier: options.auth.clone(),
            forward_auth: options.forward_auth.clone(),
            outbox: outbox.clone(),
        };

        let verifiers = keys.iter().map(|(verifier, _)| Arc::clone(verifier)).collect();
        watch_files(config, certificates.clone(), keys, reload, &rejected_files, tasks);

        let gate = StartupGate::new(&options, config.ephemeral);
        let outbox = outbox::options(config).map(|options| (outbox, options));
        let webhook = webhook::options(config);
        let parts = Self {
            config,
            tasks,
            listen,
            certificates,
            verifiers,
            options,
            limits: options::connection_limits(config),
            gate,
            registry,
            metrics,
            peer_metrics,
            tracer,
            health_checks,
            outbox,
            webhook,
        };
        Ok((parts, exporter))
    }

    /// Starts serving the client and monitoring ports. Until [`Self::connect`] is called, they respond that the node is
    /// starting. During shutdown, the returned task ends once the last client request has completed.
    pub(super) fn serve(&self, clients: TcpListener, monitors: Option<TcpListener>, fan_out: Handle) -> JoinHandle<()> {
        let stop = &self.tasks.stop;
        let limits = self.limits;
        descriptors::preallocate(&clients, limits.connections_max);

        if let Some(monitors) = monitors {
            self.tasks
                .spawn_graceful("monitoring port", http::serve_monitoring(monitors, self.gate.clone(), stop.clone()));
        }

        let proxies = options::proxies(self.config);
        let tls = self.certificates.clients.clone();
        let port = ClientPort { gate: self.gate.clone(), metrics: self.metrics.clone() };
        let serving = http::serve(proxies, clients, tls, port, limits, stop.clone(), fan_out);
        tokio::spawn(self.tasks.essential("client port", Box::pin(serving)))
    }

    /// Starts the tasks that need a running node, and begins to route peer calls and client requests to it.
    pub(super) fn connect(self, node: &Node, peers: TcpListener) -> Api {
        let Self { config, tasks, options, mut registry, metrics, .. } = self;
        registry.register_collector(Box::new(WebhookCollector(node.clone())));
        registry.register_collector(Box::new(NodeCollector(node.clone())));
        tasks.spawn("health monitor", self.health_checks.run(node.clone(), &self.limits));

        if let Some((outbox, options)) = self.outbox {
            tasks.spawn_restartable("outbox", node.clone(), move |node| {
                Box::pin(outbox.clone().run(node.clone(), options.clone()))
            });
        }
        if let Some(options) = self.webhook {
            tasks.spawn_restartable("webhook", (node.clone(), options), |(node, options)| {
                Box::pin(crate::webhook::run(node, options))
            });
        }

        for verifier in self.verifiers {
            tasks.spawn("removed keys", keys::end_streams_of_removed_keys(verifier, node.clone()));
        }
        tasks.spawn_graceful("peer port", peer::serve(peers, node.clone(), node.endpoint().clone(), self.peer_metrics));
        if let Some(hub) = &options.hub {
            info!("the Mercure hub is at {}{}, with keys of its own", config.client_url(self.listen), mercure::PATH);
            // Configures the internal topic that stores all Mercure updates.
            tasks.spawn("hub setup", node.clone().configure_hub(hub.storage_settings));
        }

        let api = Api::new(App { node: node.clone(), options, metrics, registry, stop: tasks.stop.clone() });
        self.gate.open(api.clone());
        api
    }
}

/// Starts the tasks that read the node's files again, regularly and when `signal` is notified.
fn watch_files(
    config: &Config,
    certificates: Certificates,
    keys: Vec<(Arc<TokenVerifier>, Keys)>,
    signal: &Arc<Notify>,
    rejected: &RejectedFiles,
    tasks: &Supervisor,
) {
    let timer = ReloadTimer::new(config.reload_interval, Arc::clone(signal), rejected.clone());
    for (index, (verifier, keys)) in keys.into_iter().enumerate() {
        keys.watch(verifier, timer.clone(), rejected.clone(), FileGroup::TokenKeys(index), tasks);
    }

    let state = (certificates, timer.clone(), rejected.clone());
    tasks.spawn_restartable("certificate watcher", state, |(certificates, timer, rejected)| {
        Box::pin(certificates.watch(timer, rejected))
    });

    let state = (LeaderFiles::of(config), timer, rejected.clone());
    tasks.spawn_restartable("file watcher", state, |(files, timer, rejected)| Box::pin(files.watch(timer, rejected)));
}
