//! Where to connect to: the URL of the database, and whether the connection needs TLS.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use thiserror::Error;
use tokio_postgres::config::{ChannelBinding, Host, SslMode, TargetSessionAttrs};
use tokio_postgres::{Client, Config, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::Options;
use crate::tls::{TlsError, TlsFault};
use crate::{text, tls};

/// Parameters that `tokio_postgres` understands as libpq does.
const PASSED_ON: &str = "application_name channel_binding connect_timeout dbname host hostaddr keepalives keepalives_idle \
    keepalives_interval load_balance_hosts options password port sslnegotiation user";

const FOR_TLS: &str = "sslcert sslkey sslmode sslrootcert";

/// Parameters of libpq, Prisma, Doctrine and Supabase that mean nothing here. The application's URL may have them.
const IGNORED: &str = "charset client_encoding connection_limit gssencmode keepalives_count pgbouncer pool_timeout schema \
    serverVersion supa target_session_attrs tcp_user_timeout";

/// For each address, so that there is time for the next one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// The default of Debian and Red Hat.
const SOCKET_DIRECTORY: &str = "/var/run/postgresql";

/// Why there is no connection.
#[derive(Debug, Error)]
pub(crate) enum TargetError {
    #[error("can't read {} (--outbox-url-file)", path.display())]
    UrlFile { path: PathBuf, source: io::Error },
    #[error("--outbox-url-file takes the name of a file that has the URL, not the URL")]
    NoPath,
    #[error("can't use the URL in {} (--outbox-url-file)", path.display())]
    Url { path: PathBuf, source: UrlError },
    #[error("can't set up TLS for the outbox (--outbox-ca, or a file that the URL names)")]
    Certificates(#[from] TlsError),
    #[error(
        "the database's certificate is not accepted: name its CA with --outbox-ca, and use a host name that it is for"
    )]
    Untrusted(#[source] tokio_postgres::Error),
    #[error(transparent)]
    Connect(tokio_postgres::Error),
}

/// Reads and writes the socket of a connection while it is polled.
pub(super) type Io = Pin<Box<dyn Future<Output = Result<(), tokio_postgres::Error>> + Send>>;

/// Why a URL can't be used. None quotes it: after a typo, any part may be a piece of the password.
#[derive(Debug, Error)]
pub(crate) enum UrlError {
    #[error("it must be one line such as postgresql://USER:PASSWORD@HOST:5432/DATABASE")]
    Form,
    #[error("it is malformed: characters such as / ? & % in the password must be percent-encoded")]
    Encoding,
    #[error("parameter number {0} after the `?` is not supported")]
    Parameter(usize),
    /// The text names the parameter.
    #[error("{0}")]
    Value(String),
    #[error("sslmode must be disable, allow, prefer, require, verify-ca or verify-full")]
    SslMode,
    #[error("sslmode=disable contradicts --outbox-ca")]
    CaWithoutTls,
    #[error("sslcert and sslkey need each other")]
    Identity,
}

/// A database, with all that it takes to connect. It has no `Debug`, because of the password.
pub(super) struct Target {
    config: Config,
    tls: Option<MakeRustlsConnect>,
}

impl Target {
    /// Reads the URL and the certificates. Does blocking I/O.
    pub(super) fn read(options: &Options) -> Result<Self, TargetError> {
        let path = || options.url_file.clone();
        if options.url_file.to_string_lossy().contains("://") {
            return Err(TargetError::NoPath);
        }
        let url = text::read_to_string(&path()).map_err(|source| TargetError::UrlFile { path: path(), source })?;
        let invalid = |source| TargetError::Url { path: path(), source };
        let parameters = Parameters::parse(text::unquoted(&url)).map_err(invalid)?;
        let config = parameters.config(options.ca_file.is_some()).map_err(invalid)?;
        if config.get_ssl_mode() == SslMode::Disable {
            return Ok(Self { config, tls: None });
        }
        let file = |name| parameters.get(name).map(Path::new);
        let authority = options.ca_file.as_deref().or(file("sslrootcert").filter(|path| *path != Path::new("system")));
        let mut tls = tls::client_config(authority, file("sslcert").zip(file("sslkey")))?;
        // Required with `sslnegotiation=direct`.
        tls.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self { config, tls: Some(MakeRustlsConnect::new(tls)) })
    }

    /// Logs in at the first host that takes writes.
    pub(super) async fn connect(self) -> Result<(Client, Io), TargetError> {
        let connected = match self.tls {
            Some(tls) => self.config.connect(tls).await.map(|(client, io)| (client, Box::pin(io) as Io)),
            None => self.config.connect(NoTls).await.map(|(client, io)| (client, Box::pin(io) as Io)),
        };
        connected.map_err(|error| match TlsFault::of(&error) {
            Some(TlsFault::Untrusted) => TargetError::Untrusted(error),
            _ => TargetError::Connect(error),
        })
    }
}

/// The parts of a URL, by the names that libpq has for them. `tokio_postgres` knows too few of them to parse it.
struct Parameters(BTreeMap<&'static str, String>);

impl Parameters {
    fn parse(url: &str) -> Result<Self, UrlError> {
        let (scheme, rest) = url.split_once("://").ok_or(UrlError::Form)?;
        // As JDBC and SQLAlchemy write it, too.
        let scheme = scheme.trim_start_matches("jdbc:").split('+').next();
        if !matches!(scheme, Some("postgres" | "postgresql")) || rest.contains(char::is_control) {
            return Err(UrlError::Form);
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, dbname) = rest.split_once('/').unwrap_or((rest, ""));
        let (credentials, addresses) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (hosts, ports): (Vec<_>, Vec<_>) = addresses.split(',').map(host_and_port).unzip();
        if dbname.contains('@') || ports.concat().contains(|letter: char| !letter.is_ascii_digit()) {
            return Err(UrlError::Encoding);
        }
        let (host, port) = (hosts.join(","), ports.join(","));
        let mut parts =
            vec![("user", user), ("password", password), ("host", &*host), ("port", &*port), ("dbname", dbname)];
        for (number, pair) in (1..).zip(query.split('&').filter(|pair| !pair.is_empty())) {
            let (name, value) = pair.split_once('=').ok_or(UrlError::Encoding)?;
            let mut known = [PASSED_ON, FOR_TLS, IGNORED].into_iter().flat_map(str::split_whitespace);
            parts.push((known.find(|known| *known == name).ok_or(UrlError::Parameter(number))?, value));
        }
        let mut parameters = BTreeMap::new();
        for (name, value) in parts.into_iter().filter(|(_, value)| !value.is_empty()) {
            let value = percent_decode_str(value).decode_utf8().map_err(|_| UrlError::Encoding)?;
            parameters.insert(name, value.into_owned());
        }
        Ok(Self(parameters))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// `has_ca`: whether `--outbox-ca` is set.
    fn config(&self, has_ca: bool) -> Result<Config, UrlError> {
        let pair = |name| Some(format!("{name}='{}' ", self.get(name)?.replace('\\', r"\\").replace('\'', r"\'")));
        let pairs: String = PASSED_ON.split_whitespace().filter_map(pair).collect();
        let mut config = pairs.parse::<Config>().map_err(|error| UrlError::Value(text::with_causes(&error)))?;
        if config.get_hosts().is_empty() {
            config.host(self.get("hostaddr").unwrap_or(SOCKET_DIRECTORY));
        }
        if config.get_application_name().is_none() {
            config.application_name("repl");
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        let ssl_mode = if self.needs_tls(&config, has_ca)? { SslMode::Require } else { SslMode::Disable };
        // Of several hosts, only the primary will do.
        config.ssl_mode(ssl_mode).target_session_attrs(TargetSessionAttrs::ReadWrite);
        Ok(config)
    }

    /// Unlike libpq, there is no TLS without verification, and no fallback to plain text.
    fn needs_tls(&self, config: &Config, has_ca: bool) -> Result<bool, UrlError> {
        if self.get("sslcert").is_some() != self.get("sslkey").is_some() {
            return Err(UrlError::Identity);
        }
        let is_asked_for = match self.get("sslmode") {
            Some("disable") => return if has_ca { Err(UrlError::CaWithoutTls) } else { Ok(false) },
            Some("require" | "verify-ca" | "verify-full") => true,
            None | Some("allow" | "prefer") => {
                has_ca
                    || self.get("sslrootcert").or(self.get("sslcert")).is_some()
                    || config.get_channel_binding() == ChannelBinding::Require
            }
            Some(_) => return Err(UrlError::SslMode),
        };
        let is_remote = |address: &IpAddr| !address.to_canonical().is_loopback();
        let needs_tls = |host: &Host| match host {
            Host::Tcp(name) => is_asked_for || name.parse().map_or(name != "localhost", |address| is_remote(&address)),
            // PostgreSQL has none there.
            Host::Unix(_) => false,
        };
        Ok(config.get_hosts().iter().any(needs_tls) || config.get_hostaddrs().iter().any(is_remote))
    }
}

/// Splits `host:5432` or `[::1]:5432`. The port may be empty.
fn host_and_port(address: &str) -> (&str, &str) {
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.trim_start_matches(':')),
        None => address.split_once(':').unwrap_or((address, "")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str) -> Result<Config, UrlError> {
        Parameters::parse(url)?.config(false)
    }

    #[test]
    fn urls_are_read_as_libpq_does() {
        let tcp = |name: &str| Host::Tcp(name.to_owned());
        for (url, password, hosts, ports) in [
            ("postgres://u:p@db/app", "p", vec![tcp("db")], vec![]),
            ("postgresql+psycopg://u:a%2F@'\\+#:@db:6432/app?pgbouncer=true", "a/@'\\+#:", vec![tcp("db")], vec![6432]),
            ("postgresql://u:p@[::1]:1,b/app", "p", vec![tcp("::1"), tcp("b")], vec![1, 5432]),
            ("jdbc:postgresql://db:1/app?user=u&password=p@q&port=2", "p@q", vec![tcp("db")], vec![2]),
            ("postgresql://u:p@localhost/app?host=/run/x", "p", vec![Host::Unix("/run/x".into())], vec![]),
            ("postgresql://u:p@%2Frun%2Fx/app", "p", vec![Host::Unix("/run/x".into())], vec![]),
            ("postgresql://u:p@/app", "p", vec![Host::Unix(SOCKET_DIRECTORY.into())], vec![]),
        ] {
            let config = config(url).expect(url);
            assert_eq!((config.get_user(), config.get_dbname()), (Some("u"), Some("app")), "{url}");
            assert_eq!(config.get_password(), Some(password.as_bytes()), "{url}");
            assert_eq!((config.get_hosts(), config.get_ports()), (&*hosts, &*ports), "{url}");
        }
    }

    #[test]
    fn only_this_machine_is_reached_without_tls_unless_the_url_says_so() {
        let mode = |rest: &str| config(&format!("postgres://{rest}")).expect(rest).get_ssl_mode();
        for rest in ["localhost", "127.0.0.1?sslmode=prefer", "[::1]", "?sslmode=require", "db?sslmode=disable"] {
            assert_eq!(mode(rest), SslMode::Disable, "{rest}");
        }
        for rest in [
            "db",
            "192.0.2.1?sslmode=allow",
            "localhost,db",
            "localhost?hostaddr=192.0.2.1",
            "localhost?sslmode=verify-ca",
            "localhost?sslrootcert=system",
            "localhost?channel_binding=require",
        ] {
            assert_eq!(mode(rest), SslMode::Require, "{rest}");
        }
    }

    #[test]
    fn no_error_quotes_the_url() {
        for url in [
            "host=db password=secret",
            "mysql://u:secret@db",
            "postgres://u:secret/secret@db/app",
            "postgres://u:12/secret@db/app",
            "postgres://u:12?secret=secret@db/app",
            "postgres://u:secret%ff@db",
            "postgres://u:secret@db\npostgres://u:secret@db",
            "postgres://db?password=a&secret",
            "postgres://db?sslmode=secret",
            "postgres://db?port=secret",
            "postgres://db?sslkey=secret",
        ] {
            let error = config(url).expect_err(url);
            assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
        }
    }
}
