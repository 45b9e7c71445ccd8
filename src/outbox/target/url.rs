//! Parses a database URL into its parameters. The parser of `tokio_postgres` supports too few parameters.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use thiserror::Error;
use tokio_postgres::Config;
use tokio_postgres::config::TargetSessionAttrs;

use super::vocabulary::{Meaning, PASSED_ON, is_scheme};
use crate::text;

/// The minimum `connect_timeout`, as in libpq before version 17.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Why a URL can't be used. No error quotes a value, because after a typo any value may be part of the password.
#[derive(Debug, Error)]
pub(crate) enum UrlError {
    #[error("it must be one line such as postgresql://USER:PASSWORD@HOST:5432/DATABASE")]
    Form,
    #[error("it is malformed: characters such as / ? & % in the password must be percent-encoded")]
    Encoding,
    #[error("it is malformed: the first parameter comes after a `?`, and each other after a `&`")]
    Separator,
    #[error("the parameter `{name}` is not supported: {advice}")]
    Parameter { name: String, advice: &'static str },
    #[error(
        "parameter number {0} after the `?` is not supported: remove it, or percent-encode the password if it is a piece \
         of that"
    )]
    UnnamedParameter(usize),
    /// `tokio_postgres` has rejected a value. Its message names the parameter.
    #[error("{0}")]
    Value(String),
    #[error("{name} must be {expected}")]
    Expected { name: &'static str, expected: &'static str },
    #[error("{0} turns TLS off, which contradicts --outbox-ca")]
    CaWithoutTls(&'static str),
    #[error("sslcert and sslkey need each other; if sslcert is the CA, as for Prisma, rename it to sslrootcert")]
    Identity,
}

/// The parts of a URL, by the names that libpq has for them.
pub(super) struct Parameters {
    values: BTreeMap<&'static str, String>,
    /// Whether errors may name the hosts. False if what was parsed as a host and a port may really be the user and the
    /// password.
    pub(super) shows_hosts: bool,
}

impl Parameters {
    pub(super) fn parse(url: &str) -> Result<Self, UrlError> {
        let (scheme, rest) = url.split_once("://").ok_or(UrlError::Form)?;
        if !is_scheme(scheme) || rest.contains(char::is_control) {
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

        let host = hosts.join(",");
        let port = ports.join(",");
        let parts = [("user", user), ("password", password), ("host", &*host), ("port", &*port), ("dbname", dbname)];
        let mut values = BTreeMap::new();
        for (name, value) in parts.into_iter().chain(pairs(query)?).filter(|(_, value)| !value.is_empty()) {
            let value = percent_decode_str(value).decode_utf8().map_err(|_| UrlError::Encoding)?;
            // After a wrong separator, the password ends up inside another value. Our errors and the database's could
            // then reveal it, since they quote names and paths.
            let may_appear_in_errors = !["password", "options", "application_name"].contains(&name);
            if may_appear_in_errors && value.to_ascii_lowercase().contains("password=") {
                return Err(UrlError::Separator);
            }
            values.insert(name, value.into_owned());
        }

        let shows_hosts = !query.contains('@') && values.contains_key("user");
        Ok(Self { values, shows_hosts })
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// Builds the connection settings that all hosts share.
    pub(super) fn config(&self) -> Result<Config, UrlError> {
        let value = |name| match (name, self.get(name)?) {
            // Translate JDBC's values to libpq's.
            ("load_balance_hosts", "true") => Some("random"),
            ("load_balance_hosts", "false") => Some("disable"),
            (_, value) => Some(value),
        };
        let pair = |name| Some(format!("{name}='{}' ", value(name)?.replace('\\', r"\\").replace('\'', r"\'")));
        let pairs: String = PASSED_ON.split_whitespace().filter_map(pair).collect();
        let mut config = pairs.parse::<Config>().map_err(|error| UrlError::Value(text::with_causes(&error)))?;

        if config.get_application_name().is_none() {
            config.application_name("repl");
        }
        // The outbox deletes rows, so it needs the primary if there are several hosts.
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        Ok(config)
    }

    /// The value of `connect_timeout`, or `None` if it is missing or not positive. For `None`, the caller uses a
    /// default. Waiting forever, as libpq does, would leave no error that tells the operator why rows aren't published.
    pub(super) fn timeout(&self) -> Result<Option<Duration>, UrlError> {
        let invalid = |_| UrlError::Expected { name: "connect_timeout", expected: "a whole number of seconds" };
        let seconds: i64 = self.get("connect_timeout").unwrap_or("0").trim().parse().map_err(invalid)?;
        if seconds <= 0 {
            return Ok(None);
        }
        Ok(Some(Duration::from_secs(seconds.unsigned_abs()).max(TIMEOUT_MIN)))
    }
}

/// Parses a query string into names and values, leaving out the ignored parameters.
fn pairs(query: &str) -> Result<Vec<(&'static str, &str)>, UrlError> {
    let all: Vec<_> = query.split('&').filter(|pair| !pair.is_empty()).collect();
    let mut used = Vec::new();
    let mut is_after_password = false;

    for (index, pair) in all.iter().enumerate() {
        // JDBC takes `ssl` without a value.
        let (name, value) =
            if *pair == "ssl" { ("ssl", "true") } else { pair.split_once('=').ok_or(UrlError::Encoding)? };
        match Meaning::of(name) {
            Meaning::Used(name) => {
                is_after_password |= name == "password";
                used.push((name, value));
            }
            Meaning::Ignored => {}
            Meaning::Refused { name, advice } => return Err(UrlError::Parameter { name: name.to_owned(), advice }),
            Meaning::Unknown => {
                // Don't quote a name that may be part of an unescaped password. A password that contains `?` extends up
                // to an `@`, and a `password` parameter that contains `&` may extend to the end of the URL.
                let is_before_at = all.iter().skip(index).any(|pair| pair.contains('@'));
                let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
                if is_after_password || is_before_at || !is_word {
                    return Err(UrlError::UnnamedParameter(index + 1));
                }
                return Err(UrlError::Parameter { name: name.to_owned(), advice: "correct it, or remove it" });
            }
        }
    }
    Ok(used)
}

/// Splits `host:5432` or `[::1]:5432`. The port may be empty.
fn host_and_port(address: &str) -> (&str, &str) {
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.trim_start_matches(':')),
        None => address.split_once(':').unwrap_or((address, "")),
    }
}
