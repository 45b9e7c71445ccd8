//! Error messages and notices on standard error.

use std::fmt::Write as _;
use std::io::{self, Write as _};

use super::escape;
use super::remote::HeldBack;
use super::start_advice::StartAdvice;
use crate::auth::TokenError;
use crate::client::{ClientError, TlsFault};

/// An error with its causes, and advice on what to do.
pub(super) fn report(error: &anyhow::Error, is_usage_error: bool) -> String {
    let start_advice = error.downcast_ref::<StartAdvice>().map(ToString::to_string);
    // The advice is the outermost error of the chain, but is printed last.
    let errors = error.chain().skip(usize::from(start_advice.is_some()));

    let mut text = String::new();
    for (depth, error) in errors.enumerate() {
        let _ = writeln!(text, "{}: {error}", if depth == 0 { "error" } else { "  because" });
    }
    if let Some(advice) = start_advice.as_deref().or_else(|| advice(error)) {
        let _ = writeln!(text, "\n{advice}");
    }
    if is_usage_error {
        text.push_str("\nSee 'repl --help' for all settings.\n");
    }
    sanitized(&text)
}

/// Prints a notice.
pub(super) fn notice(command: &str, text: &str) {
    let _ = writeln!(io::stderr(), "repl {command}: {}", sanitized(text));
}

/// Replaces control characters, since the text may contain data from a server.
fn sanitized(text: &str) -> String {
    text.replace(|letter: char| escape::is_special(letter) || letter == '\t', "\u{fffd}")
}

/// Advice for a bad token signature or a client error. The advice is added here, because the modules that create these
/// errors don't know the CLI's commands and options.
fn advice(error: &anyhow::Error) -> Option<&'static str> {
    if let Some(TokenError::Signature) = error.downcast_ref() {
        return Some(
            "If it was signed with a secret, the signer must use the same bytes as the node: the content of the file without \
             surrounding whitespace. Base64 and hex are not decoded.",
        );
    }

    let is_held_back = error.is::<HeldBack>();
    let error = error.downcast_ref::<ClientError>()?;
    if let Some(fault) = error.tls_fault() {
        return Some(match fault {
            TlsFault::Plain => "The server doesn't use TLS on this port: its address starts with http://.",
            TlsFault::Authority => {
                "The server uses a CA certificate as its own. Have the CA sign one for the server instead (\
                 openssl req -x509 -CA ca.pem -CAkey ca.key -addext basicConstraints=critical,CA:FALSE …): docs/production.md, \
                 or /docs/production of a node, has the commands."
            }
            TlsFault::Expired => "The server needs a new certificate (--tls-cert). It can load it without a restart.",
            TlsFault::Untrusted => "If the certificate is from your own CA, name it with --ca-file.",
        });
    }

    match error {
        ClientError::Timeout(_) if is_held_back => Some(
            "Turn off the buffering of responses in the proxy: docs/reverse-proxy.md, or /docs/reverse-proxy of a node, has the settings.",
        ),
        ClientError::Unanswered { .. } | ClientError::Timeout(_) | ClientError::Garbled(_) => Some(
            "Is a broker running there? To choose another server, use --server, REPL_SERVER or a context (repl context add). \
             `repl dev` starts a cluster for testing.",
        ),
        ClientError::Problem { code, .. } if code == "invalid-token" => {
            Some("`repl token verify` checks a token with the keys and settings of a node.")
        }
        ClientError::Problem { status, .. } if status.as_u16() == 401 => Some(
            "To send a token, use --token-file, REPL_TOKEN or a context (repl context add). `repl token verify` checks a \
             token.",
        ),
        ClientError::Problem { status, .. } if status.is_redirection() => {
            Some("Redirects are not followed. If a node has that address, name it with --server.")
        }
        ClientError::Problem { code, .. } if code == "topic-not-found" => {
            Some("`repl topic create TOPIC` creates it; `repl topic list` shows the existing ones.")
        }
        ClientError::Problem { code, .. } if code == "presence-off" => {
            Some("`repl topic set TOPIC --presence true` turns it on.")
        }
        // `Ended`: the server closed a stream because its token expired or was revoked.
        ClientError::Problem { .. } | ClientError::Setup(_) | ClientError::Ended(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn control_characters_are_replaced() {
        let error = anyhow!("no \u{9b}2J").context("the server says \x1b[2J");
        assert_eq!(report(&error, false), "error: the server says \u{fffd}[2J\n  because: no \u{fffd}2J\n");
    }
}
