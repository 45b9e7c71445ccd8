//! When to use TLS, and what to verify.

use std::path::Path;

use super::hosts::Host;
use super::url::{Parameters, UrlError};
use crate::text::Input;
use crate::tls::Trust;

/// How to use TLS.
pub(super) struct Security<'a> {
    pub(super) trust: Trust,
    /// The files of the client's certificate and key.
    pub(super) identity: Option<(&'a Path, &'a Path)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Disable,
    /// The URL has no mode, or has `allow` or `prefer`. These are treated alike, since TLS never falls back to plain
    /// text.
    Unset,
    NoVerify,
    Require,
    VerifyCa,
    VerifyFull,
}

impl<'a> Security<'a> {
    /// Derives the TLS settings from the URL and from `ca_file`, the value of `--outbox-ca`. Returns `None` if TLS is
    /// not used.
    pub(super) fn of(
        parameters: &'a Parameters,
        hosts: &[Host],
        ca_file: Option<&Input>,
    ) -> Result<Option<Self>, UrlError> {
        let file = |name| parameters.get(name).map(Path::new);
        if file("sslcert").is_some() != file("sslkey").is_some() {
            return Err(UrlError::Identity);
        }

        let (name, mode) = mode(parameters)?;
        let verifies = verifies(parameters)?;
        if mode == Mode::Disable {
            return if ca_file.is_some() { Err(UrlError::CaWithoutTls(name)) } else { Ok(None) };
        }

        let is_asked_for = mode != Mode::Unset
            || ca_file.is_some()
            || file("sslrootcert").or(file("sslcert")).is_some()
            || parameters.get("channel_binding") == Some("require");
        // PostgreSQL doesn't support TLS on Unix sockets.
        let needs_tls = |host: &Host| !host.is_socket() && (is_asked_for || host.is_remote());
        if !hosts.iter().any(needs_tls) {
            return Ok(None);
        }

        // Where parameters disagree, the stricter one counts.
        let is_system = parameters.get("sslrootcert") == Some("system");
        let is_strict = is_system || verifies == Some(true) || mode == Mode::VerifyFull;
        let opts_out = !is_strict && mode != Mode::VerifyCa && (mode == Mode::NoVerify || verifies == Some(false));
        // With `require` and a CA file in the URL, libpq doesn't check the host name. That exception doesn't extend to
        // `--outbox-ca`, which libpq would not use.
        let wants_name = mode == Mode::Unset || (mode == Mode::Require && ca_file.is_some());

        let ca_in_url = if is_system { None } else { file("sslrootcert").map(Input::file) };
        let trust = match ca_file.cloned().or(ca_in_url) {
            Some(file) => Trust::File { file, checks_name: is_strict || (wants_name && !opts_out) },
            None if opts_out => Trust::Any,
            // Anybody can get a certificate from a public CA, so the name is always checked.
            None => Trust::System,
        };
        Ok(Some(Self { trust, identity: file("sslcert").zip(file("sslkey")) }))
    }
}

/// Returns the name of the parameter that sets the TLS mode, and that mode.
fn mode(parameters: &Parameters) -> Result<(&'static str, Mode), UrlError> {
    let name = if parameters.get("sslmode").is_some() { "sslmode" } else { "ssl" };
    let mode = match (name, parameters.get(name).unwrap_or("prefer").to_ascii_lowercase().as_str()) {
        (_, "disable") | ("ssl", "false" | "0") => Mode::Disable,
        (_, "allow" | "prefer") => Mode::Unset,
        (_, "no-verify") => Mode::NoVerify,
        (_, "require") => Mode::Require,
        (_, "verify-ca") => Mode::VerifyCa,
        // With `ssl=true`, node-postgres and JDBC also check the host name.
        (_, "verify-full") | ("ssl", "true" | "1") => Mode::VerifyFull,
        ("ssl", _) => return Err(UrlError::Expected { name, expected: "true, false, or a value of sslmode" }),
        _ => {
            let expected = "disable, allow, prefer, no-verify, require, verify-ca or verify-full";
            return Err(UrlError::Expected { name, expected });
        }
    };

    // If the URL also turns verification off, as JDBC's `NonValidatingFactory` does, `ssl=true` only asks for
    // encryption.
    let only_encrypts = parameters.get("ssl") == Some("true") && name == "ssl" && verifies(parameters)? == Some(false);
    Ok((name, if only_encrypts { Mode::Require } else { mode }))
}

/// Whether Prisma's or JDBC's own parameter asks for verification, or opts out of it.
fn verifies(parameters: &Parameters) -> Result<Option<bool>, UrlError> {
    let prisma = match parameters.get("sslaccept") {
        None => None,
        Some("strict") => Some(true),
        Some("accept_invalid_certs") => Some(false),
        Some(_) => return Err(UrlError::Expected { name: "sslaccept", expected: "strict or accept_invalid_certs" }),
    };
    let jdbc = match parameters.get("sslfactory").map(|class| class.trim_start_matches("org.postgresql.ssl.")) {
        None | Some("LibPQFactory" | "DefaultJavaSSLFactory") => None,
        Some("NonValidatingFactory") => Some(false),
        Some(_) => {
            return Err(UrlError::Expected { name: "sslfactory", expected: "replaced by sslmode and sslrootcert" });
        }
    };
    Ok(prisma.max(jdbc))
}
