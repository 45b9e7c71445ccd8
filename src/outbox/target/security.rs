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
    /// Also `allow` and `prefer`: there is no fallback to plain text.
    Unset,
    NoVerify,
    Require,
    VerifyCa,
    VerifyFull,
}

impl<'a> Security<'a> {
    /// `None`: no TLS. `ca_file`: that of `--outbox-ca`.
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
        // PostgreSQL has none at a socket.
        if !hosts.iter().any(|host| !host.is_socket() && (is_asked_for || host.is_remote())) {
            return Ok(None);
        }
        // Where parameters disagree, the stricter one counts.
        let is_system = parameters.get("sslrootcert") == Some("system");
        let is_strict = is_system || verifies == Some(true) || mode == Mode::VerifyFull;
        let opts_out = !is_strict && mode != Mode::VerifyCa && (mode == Mode::NoVerify || verifies == Some(false));
        // libpq's `require` skips the name, but only a file in the URL is one that libpq would use.
        let wants_name = mode == Mode::Unset || mode == Mode::Require && ca_file.is_some();
        let trust = match ca_file.cloned().or(file("sslrootcert").filter(|_| !is_system).map(Input::file)) {
            Some(file) => Trust::File { file, checks_name: is_strict || wants_name && !opts_out },
            None if opts_out => Trust::Any,
            // Anybody can get a certificate from a public CA, so the name is always checked.
            None => Trust::System,
        };
        Ok(Some(Self { trust, identity: file("sslcert").zip(file("sslkey")) }))
    }
}

/// The mode, and the parameter that it is from.
fn mode(parameters: &Parameters) -> Result<(&'static str, Mode), UrlError> {
    let name = if parameters.get("sslmode").is_some() { "sslmode" } else { "ssl" };
    let mode = match (name, parameters.get(name).unwrap_or("prefer").to_ascii_lowercase().as_str()) {
        (_, "disable") | ("ssl", "false" | "0") => Mode::Disable,
        (_, "allow" | "prefer") => Mode::Unset,
        (_, "no-verify") => Mode::NoVerify,
        (_, "require") => Mode::Require,
        (_, "verify-ca") => Mode::VerifyCa,
        // node-postgres and JDBC check the name then.
        (_, "verify-full") | ("ssl", "true" | "1") => Mode::VerifyFull,
        ("ssl", _) => return Err(UrlError::Expected { name, expected: "true, false, or a value of sslmode" }),
        _ => {
            let expected = "disable, allow, prefer, no-verify, require, verify-ca or verify-full";
            return Err(UrlError::Expected { name, expected });
        }
    };
    // With a factory that verifies nothing, JDBC's `ssl=true` only asks for TLS.
    let is_only_on = parameters.get("ssl") == Some("true") && name == "ssl" && verifies(parameters)? == Some(false);
    Ok((name, if is_only_on { Mode::Require } else { mode }))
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
