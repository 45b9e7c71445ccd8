//! Where to connect to, and how to log in there.
//!
//! A URL means what it means in libpq, but TLS is verified unless the URL opts out, nothing falls back to plain text, and
//! nothing waits forever. No error quotes a part of the URL that may be a piece of the password.
//!
//! | file | content |
//! |---|---|
//! | `url` | from the text to parameters |
//! | `vocabulary` | the parameters that drivers have |
//! | `hosts` | the list of hosts |
//! | `security` | when to use TLS, and what to verify |
//! | `login` | trying the hosts, each with its timeout |

mod hosts;
mod login;
mod security;
#[cfg(test)]
mod tests;
mod url;
mod vocabulary;

use std::io;
use std::pin::Pin;
use std::time::Duration;

use thiserror::Error;
use tokio_postgres::Config;

use self::hosts::Host;
use self::login::Failures;
use self::security::Security;
use self::url::{Parameters, UrlError};
use super::Options;
use crate::text::{self, Debris, Input};
use crate::tls::{ClientTls, TlsError};

/// Why there is no connection.
#[derive(Debug, Error)]
pub(crate) enum TargetError {
    #[error("can't read {input} (--outbox-url-file)")]
    UrlFile { input: Input, source: io::Error },
    #[error("can't use the URL in {input} (--outbox-url-file)")]
    Url { input: Input, source: UrlError },
    #[error("the URL in {input} (--outbox-url-file) {debris}: paste it alone")]
    Pasted { input: Input, debris: Debris },
    #[error("can't set up TLS for the outbox (--outbox-ca, or a file that the URL names)")]
    Certificates(#[from] TlsError),
    #[error("{0}")]
    Connect(Failures),
}

/// Reads and writes the socket of a connection while it is polled.
pub(super) type Io = Pin<Box<dyn Future<Output = Result<(), tokio_postgres::Error>> + Send>>;

/// A database, with all that it takes to connect. It has no `Debug`, because of the password.
pub(super) struct Target {
    /// What all hosts have in common.
    config: Config,
    hosts: Vec<Host>,
    /// For each address. `None`: the default.
    timeout: Option<Duration>,
    /// For all hosts but Unix sockets.
    tls: Option<ClientTls>,
    /// Whether errors may name the hosts.
    shows_hosts: bool,
}

impl Target {
    /// Reads the URL and the certificates. Does blocking I/O.
    pub(super) fn read(options: &Options) -> Result<Self, TargetError> {
        let input = || options.url.clone();
        let url = options.url.read_to_string().map_err(|source| TargetError::UrlFile { input: input(), source })?;
        let url = text::without_outer_quotes(&url);
        let invalid = |source| match Debris::find(url) {
            Some(debris) => TargetError::Pasted { input: input(), debris },
            None => TargetError::Url { input: input(), source },
        };
        let parameters = Parameters::parse(url).map_err(invalid)?;
        let hosts = Host::list(&parameters).map_err(invalid)?;
        let security = Security::of(&parameters, &hosts, options.ca.as_ref()).map_err(invalid)?;
        Ok(Self {
            config: parameters.config().map_err(invalid)?,
            hosts,
            timeout: parameters.timeout().map_err(invalid)?,
            tls: security.map(|Security { trust, identity }| ClientTls::read(trust, identity)).transpose()?,
            shows_hosts: parameters.shows_hosts,
        })
    }
}
