//! The schemes and parameters that drivers and providers put into URLs.

/// The URL schemes that libpq, Django and Ecto accept.
const SCHEMES: &str = "ecto pgsql postgis postgres postgresql psql timescale timescaledb timescalegis";

/// Parameters that `tokio_postgres` understands as libpq does, and that are the same for all hosts.
pub(super) const PASSED_ON: &str = "application_name channel_binding dbname keepalives keepalives_idle keepalives_interval \
    load_balance_hosts options password sslnegotiation user";

/// Parameters that this module interprets itself.
const INTERPRETED: &str =
    "connect_timeout host hostaddr port ssl sslaccept sslcert sslfactory sslkey sslmode sslrootcert";

/// Other drivers' names for parameters, each with libpq's name.
const ALIASES: [(&str, &str); 6] = [
    ("database", "dbname"),
    ("loginTimeout", "connect_timeout"),
    ("socket", "host"),
    ("socket_dir", "host"),
    ("ssl-ca", "sslrootcert"),
    ("username", "user"),
];

/// Parameters that configure an application's pool, statements or session. They can be ignored, because they neither
/// choose the server nor make the connection safer.
const IGNORED: [&str; 9] = [
    // libpq
    "client_encoding fallback_application_name gssencmode keepalives_count krbsrvname sslcompression sslsni \
     target_session_attrs tcp_user_timeout",
    // PostgreSQL's session settings
    "default_transaction_isolation idle_in_transaction_session_timeout lock_timeout search_path statement_timeout timezone",
    // Prisma, Doctrine, Supabase
    "charset connection_limit max_connection_lifetime max_idle_connection_lifetime pgbouncer pool_timeout schema \
     serverVersion socket_timeout statement_cache_size supa workaround",
    // node-postgres, Postgres.js
    "binary connectionTimeoutMillis idle_timeout idleTimeoutMillis keepAlive max max_lifetime min prepare query_timeout \
     uselibpqcompat",
    // Rails, Sequel
    "advisory_locks checkout_timeout encoding max_connections min_messages pool prepared_statements reaping_frequency \
     reconnect schema_search_path statement_limit timeout",
    // Django, SQLAlchemy, asyncpg
    "atomic_requests command_timeout conn_health_checks conn_max_age disable_server_side_cursors max_overflow \
     prepared_statement_cache_size prepare_threshold",
    // JDBC
    "assumeMinServerVersion autosave binaryTransfer characterEncoding currentSchema defaultRowFetchSize hostRecheckSeconds \
     loggerLevel preferQueryMode preparedStatementCacheQueries reWriteBatchedInserts stringtype targetServerType \
     tcpKeepAlive useUnicode",
    // pgx, lib/pq, SQLx
    "binary_parameters default_query_exec_mode description_cache_capacity pool_health_check_period pool_max_conn_idle_time \
     pool_max_conn_lifetime pool_max_conn_lifetime_jitter pool_max_conns pool_min_conns pool_min_idle_conns \
     prefer_simple_protocol statement_cache_capacity statement_cache_mode",
    // Ecto
    "idle_interval pool_count pool_size queue_interval queue_target",
];

/// Parameters that can't be ignored, and what to do about them.
const REFUSED: [(&str, &str); 3] = [
    ("passfile service", "put the host, the user and the password into the URL"),
    ("sslidentity sslpassword", "name PEM files with sslcert and sslkey; the key must not be encrypted"),
    (
        "require_auth requirepeer requiressl sslcertmode sslcrl sslcrldir ssl_max_protocol_version ssl_min_protocol_version",
        "remove it, if the connection is safe enough without it",
    ),
];

/// How the outbox treats a URL parameter.
pub(super) enum Meaning {
    /// The parameter is used under this name, which is libpq's if libpq has the parameter.
    Used(&'static str),
    Ignored,
    Refused {
        name: &'static str,
        advice: &'static str,
    },
    Unknown,
}

impl Meaning {
    /// Looks up a parameter. Ignores case, `_` and `-`, since drivers spell the same name as `sslmode`, `sslMode` or
    /// `ssl-mode`.
    pub(super) fn of(name: &str) -> Self {
        let letters = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
        let name = letters(name);
        let find = |names: &'static str| names.split_whitespace().find(|known| letters(known) == name);
        let alias = || ALIASES.into_iter().find_map(|(alias, name)| find(alias).and(Some(name)));

        if let Some(name) = find(PASSED_ON).or_else(|| find(INTERPRETED)).or_else(alias) {
            return Self::Used(name);
        }
        if IGNORED.into_iter().find_map(find).is_some() {
            return Self::Ignored;
        }

        let refused =
            REFUSED.into_iter().find_map(|(names, advice)| Some(Self::Refused { name: find(names)?, advice }));
        refused.unwrap_or(Self::Unknown)
    }
}

/// Whether a URL scheme denotes PostgreSQL. This includes JDBC's `jdbc:postgresql` and SQLAlchemy's
/// `postgresql+asyncpg`.
pub(super) fn is_scheme(scheme: &str) -> bool {
    let scheme = scheme.trim_start_matches("jdbc:").split('+').next().unwrap_or_default();
    SCHEMES.split_whitespace().any(|known| known.eq_ignore_ascii_case(scheme))
}
