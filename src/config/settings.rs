//! The table of settings, and values derived from them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;

use super::Fallback::{Unset, Value};
use super::schema::settings;
use super::{
    Advertised, AudienceUrl, AuthUrl, ClusterSecret, CollectorUrl, ConfigError, CorsOrigin, HeaderName, JoinTarget,
    JwksUrl, LogFormat, PeerAddress, Setting, Size, Sources, TableName, WebhookUrl,
};
use crate::domain::topic_settings::DeclaredPolicies;
use crate::domain::{OriginPattern, Pattern, Retention};
use crate::text::Input;

/// The path of the configuration file. Not part of the table, since the file can't name itself.
pub static CONFIG: Setting = Setting::new::<Option<PathBuf>>(
    "config",
    "TOML file with settings, such as `data-dir = \"/var/lib/repl\"`.",
    "Running",
    Unset("none"),
    None,
    None,
);

settings! {
    /// The values of all settings, consistent with each other. [`Config::load`] reads them.
    pub struct Config;

    "Addresses" => {
        /// Address that clients connect to, for requests and event streams. Port 0 picks a free port.
        listen: SocketAddr = Value("127.0.0.1:7375");
        /// Address that other nodes connect to. Any address other than loopback requires a cluster secret or --peer-tls-cert.
        peer_listen: Option<SocketAddr> = Unset("the port after --listen, on the same host if nodes authenticate each other, else on loopback");
        /// URL or host at which clients reach this node, if it differs from --listen (behind a proxy or NAT).
        advertise: Option<Advertised> = Unset("the address of --listen");
        /// Host and port at which other nodes reach this node, if they differ from --peer-listen.
        advertise_peer: Option<PeerAddress> = Unset("the address of --peer-listen");
        /// TLS certificate to present to clients, in PEM, followed by its intermediate certificates. Clients can then
        /// connect over TLS only.
        /// The variable can also hold the PEM itself.
        tls_cert: Option<Input> = Unset("none: no TLS");
        /// Private key of --tls-cert, in PEM. Both files are reloaded when they change, and on SIGHUP.
        /// The variable can also hold the PEM itself.
        tls_key: Option<Input> = Unset("none");
        /// Origin of web pages and apps that may use the API from a browser. `https://*.app.example` allows all
        /// subdomains, `*` all origins.
        cors_origin: Vec<CorsOrigin> = Unset("pages served from localhost");
        /// Allow the node to run without authentication even if other machines can reach it, it is behind a proxy, or it has
        /// token settings.
        insecure: bool = Unset("off");
        /// Address or network of a reverse proxy. Its connections are not limited by address. Limits and logs use the client
        /// that it names in X-Forwarded-For or Forwarded.
        trusted_proxy: Vec<IpNet> = Unset("none: these headers are ignored");
        /// The only header in which a --trusted-proxy names the client, such as X-Forwarded-For, Forwarded or X-Real-IP. The
        /// proxy that clients connect to must write it.
        trusted_proxy_header: Option<HeaderName> = Unset("X-Forwarded-For and Forwarded, if they agree");
        /// Address at which monitoring systems can read /metrics, /livez, /readyz and /cluster, without a token and without
        /// TLS.
        metrics_listen: Option<SocketAddr> = Unset("none");
    }
    "Access" => {
        /// Public key that verifies tokens (JWT), in PEM, or several keys as JWK or JWKS. EdDSA, ES256 and RS256 are
        /// supported. The file is reloaded when it changes.
        /// The variable REPL_TOKEN_KEY can hold the key itself.
        token_key_file: Vec<Input> = Unset("none; without keys and anonymous permissions, every client has full access");
        /// Secret that verifies tokens signed with HS256, at least 32 bytes. The file is reloaded when it changes.
        /// The variable REPL_TOKEN_SECRET can hold the secret itself.
        token_secret_file: Vec<Input> = Unset("none");
        /// URL at which a token issuer publishes its keys (JWKS). The keys are fetched every minute.
        token_jwks_url: Option<JwksUrl> = Unset("none");
        /// URL of your application that authenticates requests without a token (forward auth). It receives the request's
        /// Cookie and Authorization headers, and responds with the claims of a token.
        auth_url: Option<AuthUrl> = Unset("none");
        /// Additional request header to send to --auth-url.
        auth_header: Vec<HeaderName> = Unset("none");
        /// Audience that tokens must name (`aud`).
        token_audience: Option<String> = Unset("not checked");
        /// Issuer that tokens must name (`iss`).
        token_issuer: Option<String> = Unset("not checked");
        /// Maximum lifetime of a token. Tokens that are valid for longer are rejected. A revocation lasts for this time plus
        /// one minute.
        token_life_max: Duration = Value("1d"), from "1s";
        /// Topics that clients without a token may read, as patterns.
        anonymous_subscribe: Vec<Pattern> = Unset("none");
        /// Topics that clients without a token may publish to, as patterns.
        anonymous_publish: Vec<Pattern> = Unset("none");
        /// Token claim that identifies the user.
        token_subject_claim: String = Value("sub");
        /// Public site of your application, such as `https://app.example` or `https://*.app.example`. Calls to --auth-url name it in
        /// Host, X-Forwarded-Host and X-Forwarded-Proto.
        auth_site: Vec<OriginPattern> = Unset("the site that a --trusted-proxy reports, otherwise none");
    }
    "Mercure" => {
        /// Key that verifies the tokens of publishers: a secret of at least 32 bytes, or a public key. Setting it enables the
        /// Mercure hub at /.well-known/mercure. The file is reloaded when it changes.
        /// The variable REPL_MERCURE_PUBLISHER_KEY can hold the key itself.
        mercure_publisher_key_file: Vec<Input> = Unset("none: no hub");
        /// Key that verifies the tokens of subscribers. It can be the same as the publishers' key.
        /// The variable REPL_MERCURE_SUBSCRIBER_KEY can hold the key itself.
        mercure_subscriber_key_file: Vec<Input> = Unset("none");
        /// Send public updates to subscribers without a token.
        mercure_anonymous: bool = Unset("off");
        /// Accept tokens in URLs, tokens of Mercure 0.x without `exp`, and tokens that outlive --token-life-max.
        mercure_legacy_tokens: bool = Unset("off");
        /// Issuer that tokens of Mercure 1.x may name (`iss`).
        mercure_issuer: Vec<String> = Unset("not checked");
        /// Public URL of the hub, which tokens of Mercure 1.x must name (`aud`). If you list several URLs, a token can name
        /// any of them.
        mercure_audience: Option<AudienceUrl> = Unset("the URL of each request");
        /// Name of the cookie that holds a token.
        mercure_cookie: Option<String> = Unset("the cookie names of Mercure 0.x and 1.x");
        /// List active subscriptions, and publish an update when one begins or ends.
        mercure_subscriptions: bool = Unset("off");
        /// Maximum number of active subscriptions that the cluster lists. The leader's setting applies.
        mercure_max_subscriptions: u64 = Value("100000"), from "1";
        /// Maximum number of updates that the hub retains. The leader's setting applies.
        mercure_history: u64 = Value("100000"), from "1";
        /// Maximum total size of the updates that the hub retains. The leader's setting applies.
        mercure_history_bytes: Size = Value("256MiB"), from "4MiB";
        /// How long the hub retains updates. The leader's setting applies.
        mercure_history_age: Duration = Value("1d"), from "1s";
        /// URL of keys (JWKS) that verify the tokens of publishers. Setting it enables the hub. The keys are fetched every
        /// minute.
        mercure_publisher_jwks_url: Option<JwksUrl> = Unset("none");
        /// URL of keys (JWKS) that verify the tokens of subscribers. It can be the same as the publishers' URL.
        mercure_subscriber_jwks_url: Option<JwksUrl> = Unset("none");
    }
    "Outbox" => {
        /// File with the URL of a PostgreSQL database: `postgresql://USER:PASSWORD@HOST/DATABASE`. Setting it enables the
        /// transactional outbox: the leader publishes the rows of a table in that database. Set it on every node. The file is
        /// read again for each connection.
        /// The variable REPL_OUTBOX_URL can hold the URL itself.
        outbox_url_file: Option<Input> = Unset("none: no outbox");
        /// Certificate authority that verifies the database, in PEM.
        /// The variable can also hold the PEM itself.
        outbox_ca: Option<Input> = Unset("`sslrootcert` of the URL, otherwise the system's CA certificates");
        /// Name of the outbox table. `repl outbox schema` prints the SQL that creates it.
        outbox_table: TableName = Value("repl_outbox");
        /// How often the leader polls for new rows.
        outbox_poll: Duration = Value("50ms"), from "1ms", to "1h";
        /// Topics that rows may be published to, as patterns. Other rows are rejected.
        outbox_publish: Vec<Pattern> = Value("**");
    }
    "Webhook" => {
        /// URL of your application to which the leader posts the messages of --webhook-match. Set it on every node.
        webhook_url: Option<WebhookUrl> = Unset("none: no webhook");
        /// Topics whose messages are posted, as patterns.
        webhook_match: Vec<Pattern> = Unset("none");
        /// File with the secret that signs the requests, in the Standard Webhooks format: `whsec_` followed by at least 24
        /// bytes in base64. The file is read again for each request.
        /// The variable REPL_WEBHOOK_SECRET can hold the secret itself.
        webhook_secret_file: Option<Input> = Unset("none");
    }
    "Cluster" => {
        /// Create a cluster that other nodes can join. This has no effect once the data directory belongs to a cluster.
        bootstrap: bool = Unset("off");
        /// Number of nodes that create a cluster together. Start all of them with the same --join. They wait until they can
        /// all reach each other, and then become the voters. A node that finds an existing cluster joins it instead. This has
        /// no effect once the data directory belongs to a cluster.
        bootstrap_expect: Option<u64> = Unset("off"), from "2", to "5";
        /// Let releases before 0.4.0 join the cluster that this node creates, at the cost of some guarantees: see "Upgrading"
        /// in the manual. This has no effect once the data directory belongs to a cluster.
        bootstrap_compatible: bool = Unset("off");
        /// Join the cluster of the node at this peer address (port 7376 if omitted). If the name has several addresses, all
        /// are tried; `srv:_NAME._tcp.DOMAIN` takes hosts and ports from DNS SRV records. This has no effect once the data
        /// directory belongs to that cluster; if it belongs to another one, the node does not start.
        join: Vec<JoinTarget> = Unset("a stand-alone node");
        /// Join as a non-voting replica, for example to serve subscribers in another region. `repl cluster promote` makes the
        /// node a voter later.
        learner: bool = Unset("off");
        /// Join as an ephemeral node, for autoscaling. It never votes, and leaves the cluster when it is stopped. If the
        /// cluster has removed it, it deletes its data and joins again.
        ephemeral: bool = Unset("off");
        /// How long an --ephemeral node may be unreachable before it is removed. The leader's setting applies.
        ephemeral_timeout: Duration = Value("5m"), from "1s";
        /// File with the secret that nodes authenticate each other with: at least 16 bytes, the same on every node.
        /// The variable REPL_CLUSTER_SECRET can hold the secret itself.
        cluster_secret_file: Option<Input> = Unset("none: peers on loopback only");
        /// TLS certificate to present to other nodes, in PEM, valid for the address that they connect to. Nodes then
        /// use TLS between each other, and need no secret.
        /// The variable can also hold the PEM itself.
        peer_tls_cert: Option<Input> = Unset("none: no TLS between nodes");
        /// Private key of --peer-tls-cert, in PEM.
        /// The variable can also hold the PEM itself.
        peer_tls_key: Option<Input> = Unset("none");
        /// Certificate authority of this cluster, in PEM. Any certificate that it signs is accepted as a node's, so it must sign
        /// nothing else.
        /// The variable can also hold the PEM itself.
        peer_tls_ca: Option<Input> = Unset("none");
    }
    "Data" => {
        // In the working directory, as etcd and Prometheus have it: the data is easy to find and delete, and two directories
        // are two brokers. A service file names a path anyway.
        /// Directory for the data of this node. It is created if it doesn't exist.
        data_dir: PathBuf = Value("./repl-data");
        /// Write a checkpoint and truncate the Raft log when the log has grown by this size. Up to eight times this size can
        /// be in memory until the checkpoint is complete.
        checkpoint_bytes: Size = Value("16MiB"), from "1KiB";
        /// Write a checkpoint after this time, even if the log has grown by less than --checkpoint-bytes.
        checkpoint_interval: Duration = Value("1m"), from "100ms";
        /// Maximum total size of the messages in all topics. Publishes that would exceed it are rejected.
        max_total_bytes: Option<Size> = Unset("limited only by disk space");
        /// Erase messages from the node's files within this time after they expire or their topic is deleted.
        erase_within: Duration = Value("1d"), from "1s";
    }
    "Topics" => {
        /// Create a topic when a message is published to it.
        auto_create: bool = Unset("off");
        /// Give every user an inbox, the topic `inbox:USER`: only that user can read it, and everyone with a token can publish
        /// to it. It is created on first use.
        inboxes: bool = Unset("off");
        /// Maximum number of messages that a topic retains, unless it has its own limit. With 0, messages are only delivered
        /// live.
        max_messages: u64 = Value("1000");
        /// Maximum total size of the messages that a topic retains, unless it has its own limit.
        max_bytes: Size = Value("16MiB");
        /// How long a topic retains messages, unless it has its own limit.
        max_age: Duration = Value("1d"), from "1s";
        /// Topics that track who is subscribed (presence), as patterns. This applies to new topics, unless their creator
        /// chooses otherwise.
        presence: Vec<Pattern> = Unset("none");
        /// Grace period during which users still count as present after they disconnect. After an outage, it starts when
        /// clients are able to reconnect.
        presence_grace: Duration = Value("10s"), from "100ms";
        /// Make the clients of presence members reconnect within this time. Use it behind a proxy that doesn't detect dead
        /// connections. With 50s, a phone that loses its network is offline within 90 s.
        presence_recheck: Option<Duration> = Unset("never, unless a proxy sends Repl-Presence-Recheck"), from "1s";
        /// How long idempotency keys are remembered.
        key_max_age: Duration = Value("10m"), from "1s";
        /// Number of idempotency keys that are remembered per topic.
        key_max_count: u64 = Value("100000"), from "1";
        /// Maximum number of idempotency keys in all topics. At this limit, the oldest keys of the topics with the most keys
        /// are evicted. The leader's setting applies.
        key_max_total: u64 = Value("1000000"), from "1";
        /// Topics whose messages name their sender, as patterns: the node adds the header `repl.sender` with the subject of
        /// the publisher's token, and overwrites any value that the publisher sent. Use the same patterns on all nodes.
        sender: Vec<Pattern> = Unset("only inboxes");
        /// Topic policies, which map each pattern to the options of `repl policy set`. The cluster applies them once all
        /// running nodes declare the same policies. Each policy can be a table at the end of the configuration file:
        /// `[policies."room:*"]`.
        policies: DeclaredPolicies = Unset("none");
    }
    "Limits" => {
        /// Maximum size of a message: the body of a publish, or a line of a batch.
        message_bytes_max: Size = Value("64KiB"), from "1B", to "1MiB";
        /// How long a publish waits for a majority of the nodes. After that, the client is told that the outcome is unknown.
        publish_timeout: Duration = Value("5s"), from "10ms";
        /// Time without messages after which a stream sends a heartbeat.
        keep_alive: Duration = Value("15s"), from "100ms";
        /// Maximum number of client connections, including streams. A few are reserved for other requests.
        max_connections: u64 = Value("10000"), from "1";
        /// Maximum number of client connections per IP address (IPv6: per /64). Connections from this machine and from a
        /// --trusted-proxy are not counted, but each stream through such a proxy counts towards its client's address.
        max_connections_per_address: u64 = Value("1000"), from "1";
        /// How long a connection is kept without a request. It must exceed the idle timeout of load balancers, or clients
        /// occasionally get a 502.
        idle_timeout: Duration = Value("16m"), from "1s";
        /// New connections allowed per second and IP address, with bursts of up to ten seconds' worth.
        max_connection_rate: u64 = Value("100"), from "1", to "1000000";
        /// Messages allowed per second and user (the token's subject; without a token, the IP address), with bursts of up to
        /// ten seconds' worth. A larger batch is accepted, but the user must then wait correspondingly longer before the next
        /// publish.
        max_publish_rate: Option<u64> = Unset("no limit"), from "1", to "1000000";
        /// New topics and short-lived stream tickets allowed per minute and user (the token's subject; without a token,
        /// the IP address), with bursts of up to one minute's worth.
        max_creation_rate: u64 = Value("1000"), from "1", to "1000000";
        /// Bytes of messages that one user may store per day through this node. Backends are exempt.
        max_daily_bytes_per_user: Option<Size> = Unset("no limit"), from "1KiB", to "2GiB";
        /// Topics that one user may create per day through this node. Backends are exempt.
        max_daily_topics_per_user: Option<u64> = Unset("no limit"), from "1", to "1000000";
        /// Maximum number of topics in the cluster. The leader's setting applies.
        max_topics: u64 = Value("100000"), from "1";
        /// Maximum number of presence members in all topics. The leader's setting applies.
        max_members: u64 = Value("200000"), from "1";
        /// Maximum number of active revocations in the cluster. The leader's setting applies.
        max_revocations: u64 = Value("10000"), from "1";
        /// Maximum number of stream tickets in the cluster. The leader's setting applies.
        max_tickets: u64 = Value("50000"), from "1";
        /// Maximum number of stream tickets (credentials for a stream's URL) per user (the token's subject).
        /// The leader's setting applies.
        max_tickets_per_subject: u64 = Value("1000"), from "1";
        /// Maximum number of streams on this node per user (the token's subject; without a token, the IP address).
        max_streams_per_subject: u64 = Value("1000"), from "1";
        /// Maximum size of the history that one stream replays. The stream then ends, and the client reconnects to get more.
        replay_bytes_max: Size = Value("256MiB"), from "64KiB";
    }
    "Running" => {
        /// Unix socket through which `repl cluster` controls this node. Only its owner can open it.
        admin_socket: Option<PathBuf> = Unset("admin.sock in the data directory");
        /// How long a node takes to move streams to other nodes, when it stops or balances the load. A node without streams or
        /// without other nodes skips this window when it stops; open connections still get up to 5 s to finish.
        drain_window: Duration = Value("10s");
        /// Maximum drain time for a node with more than 10,000 streams. The node moves streams as fast as the other nodes
        /// accept them, or faster if necessary to finish in time. Keep it 30 s below the timeout after which the process is
        /// killed.
        drain_window_max: Duration = Value("25s");
        /// File to write once the node is ready: JSON with its addresses and ids.
        ready_file: Option<PathBuf> = Unset("none");
        /// Run for development or a test, as `repl dev` does: ignore the addresses, the data directory and the cluster
        /// settings in the --config file. A cluster that this node creates takes the outbox over from other temporary
        /// clusters.
        temporary: bool = Unset("off");
        /// Format of the log on standard error: text, json, or auto (text on a terminal, else JSON).
        log_format: LogFormat = Value("auto");
        /// Log level: error, warn, info, debug or trace; or filter directives such as `info,openraft=debug`.
        log_level: String = Value("info");
        /// Memory for the recent events that `repl user` shows: streams, gaps and rejected requests. 0 disables this history.
        user_history_bytes: Size = Value("16MiB");
        /// OpenTelemetry collector to send traces to, by OTLP over HTTP.
        otlp_endpoint: Option<CollectorUrl> = Unset("none: nothing is recorded");
        /// Fraction of requests to trace. It does not apply to requests whose traceparent carries a sampling decision.
        trace_ratio: f64 = Value("1"), from "0", to "1";
    }
    Setting::HIDDEN => {
        /// How often the leader sends a heartbeat to the other nodes.
        heartbeat: Duration = Value("60ms"), from "10ms";
        /// How often files that may change, such as certificates, are checked.
        reload_interval: Duration = Value("10s"), from "10ms";
        /// A node calls an election after about two to three times this value without contact with a leader.
        election_timeout: Duration = Value("200ms"), from "30ms";
    }
}

impl Default for Config {
    fn default() -> Self {
        Self::read(Sources::default(), &mut Vec::new()).expect("the defaults in the table are valid")
    }
}

impl Config {
    /// The port of a `--join` address without one.
    pub(crate) const PEER_PORT: u16 = 7376;

    /// For [`logging::init`](crate::logging::init). The log belongs to the process, so a server doesn't set it up.
    #[must_use]
    pub fn log_format(&self) -> LogFormat {
        self.log_format
    }

    /// For [`logging::init`](crate::logging::init), as [`Self::log_format`].
    #[must_use]
    pub fn log_level(&self) -> &str {
        &self.log_level
    }

    /// The address to listen on for other nodes.
    ///
    /// By default the port after the clients' port, or any free one if that is 0. Without peer authentication it
    /// is on loopback: accepting clients from everywhere must not open the log to everyone.
    pub(crate) fn peer_listen_address(&self) -> SocketAddr {
        self.peer_listen.unwrap_or_else(|| {
            let same_host = self.authenticates_peers() || is_loopback(self.listen.ip());
            let host = if same_host { self.listen.ip() } else { Ipv4Addr::LOCALHOST.into() };
            let port = if self.listen.port() == 0 { 0 } else { self.listen.port().wrapping_add(1) };
            SocketAddr::new(host, port)
        })
    }

    /// The URL at which clients reach this node, which listens on `bound`.
    pub(crate) fn client_url(&self, bound: SocketAddr) -> String {
        let scheme = if self.tls_cert.is_some() { "https" } else { "http" };
        match &self.advertise {
            Some(advertised) => advertised.url(scheme, bound.port()),
            None => format!("{scheme}://{}", reachable(bound)),
        }
    }

    /// `host:port` at which other nodes reach this node, which listens on `bound`.
    pub(crate) fn peer_address(&self, bound: SocketAddr) -> String {
        match &self.advertise_peer {
            Some(advertised) => advertised.with_port(bound.port()),
            None => reachable(bound).to_string(),
        }
    }

    /// The host of [`Self::peer_address`], without brackets.
    pub(crate) fn peer_host(&self, bound: SocketAddr) -> String {
        match &self.advertise_peer {
            Some(advertised) => advertised.host().to_owned(),
            None => reachable(bound).ip().to_string(),
        }
    }

    /// The path of the admin socket.
    #[must_use]
    pub fn admin_socket_path(&self) -> PathBuf {
        self.admin_socket.clone().unwrap_or_else(|| self.data_dir.join("admin.sock"))
    }

    /// The default retention of topics.
    pub(crate) fn retention(&self) -> Retention {
        Retention {
            max_messages: self.max_messages,
            max_bytes: self.max_bytes.bytes(),
            // Rounded up: a message is never deleted too early.
            max_age_seconds: self.max_age.as_secs().saturating_add(u64::from(self.max_age.subsec_nanos() > 0)),
        }
    }

    /// Whether this node belongs, or will belong, to a cluster of several nodes.
    pub(crate) fn expects_peers(&self) -> bool {
        self.bootstrap || !self.join.is_empty() || self.authenticates_peers()
    }

    /// Whether nodes authenticate each other.
    pub(crate) fn authenticates_peers(&self) -> bool {
        self.cluster_secret_file.is_some() || self.peer_tls_cert.is_some()
    }

    /// Whether the Mercure hub is on.
    pub(crate) fn is_mercure_enabled(&self) -> bool {
        !self.mercure_publisher_key_file.is_empty() || self.mercure_publisher_jwks_url.is_some()
    }

    /// Whether clients are authenticated.
    pub(crate) fn requires_auth(&self) -> bool {
        self.has_keys() || !self.anonymous_subscribe.is_empty() || !self.anonymous_publish.is_empty()
    }

    /// Whether keys or the application guard the API. If other machines can reach the Mercure hub, the rest of the API requires
    /// tokens too, even if it has no token keys.
    pub(super) fn has_keys(&self) -> bool {
        !self.token_key_file.is_empty()
            || !self.token_secret_file.is_empty()
            || self.token_jwks_url.is_some()
            || self.auth_url.is_some()
            || self.is_mercure_enabled() && self.is_exposed()
    }

    /// Whether other machines reach the clients' port, and aren't all trusted.
    pub(super) fn is_exposed(&self) -> bool {
        !is_loopback(self.listen.ip()) && !self.insecure
    }

    /// Reads the cluster secret, if there is one.
    ///
    /// # Errors
    /// The file can't be read, or the secret is too short or too long.
    pub(crate) fn cluster_secret(&self) -> Result<Option<ClusterSecret>, ConfigError> {
        let read = |input| ClusterSecret::from_input(input, self.placeholders());
        Ok(self.cluster_secret_file.as_ref().map(read).transpose()?)
    }
}

/// Whether only this machine reaches the address.
pub(super) fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

/// The address at which to reach a listener bound to `bound`: loopback if that is 0.0.0.0 or `[::]`. Only reachable
/// from this machine, so [`super::check`] asks nodes of a cluster for `--advertise`.
#[must_use]
pub fn reachable(bound: SocketAddr) -> SocketAddr {
    let ip = match bound.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, bound.port())
}
