//! The kind of clients that a system is set up for.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use clap::Args;
use serde::Serialize;

use crate::load::audience::Audience;
use crate::parse;
use crate::wire::{Transport, identity};

/// The clients of a measurement. The default is the cheapest kind: anonymous subscribers of one topic, without TLS.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Clients {
    /// Protocol of subscribers: HTTP/1.1, the same over TLS, or HTTP/2 over TLS.
    #[arg(long, value_name = "NAME", default_value = "http1")]
    #[arg(value_parser = parse::one_of(&Transport::ALL, Transport::name))]
    pub(crate) transport: Transport,
    /// Authenticate subscribers and publishers, if the system can.
    #[arg(long)]
    pub(crate) tokens: bool,
    /// Ask repl for streams that are compressed with gzip.
    #[arg(long)]
    pub(crate) compress: bool,
    #[arg(skip)]
    pub(crate) audience: Audience,
}

impl Clients {
    /// The topics of a subscriber: each a prefix and a number. `{user}` stands for the subscriber's number.
    pub(super) fn topics(self, prefix: &str, shared_prefix: &str) -> Vec<String> {
        let shared = (0..Audience::SHARED_TOPICS).map(|number| format!("{shared_prefix}{number}"));
        match self.audience {
            Audience::Everyone => vec![format!("{prefix}0")],
            Audience::OneUser => [format!("{prefix}{{user}}")].into_iter().chain(shared).collect(),
        }
    }
}

/// Writes the certificate and the key of a server, and returns their paths.
pub(super) fn write_identity(dir: &Path) -> Result<[String; 2]> {
    let certificate = write(dir, "certificate.pem", &identity().cert.pem())?;
    Ok([certificate, write(dir, "key.pem", &identity().signing_key.serialize_pem())?])
}

/// Writes a file, and returns its path.
pub(super) fn write(dir: &Path, name: &str, text: &str) -> Result<String> {
    let file = dir.join(name);
    fs::write(&file, text).with_context(|| format!("can't write {}", file.display()))?;
    Ok(file.to_string_lossy().into_owned())
}
