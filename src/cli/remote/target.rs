//! The servers and the token to use: from options, variables, or a saved context (`repl context`).

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use clap::ArgMatches;

use crate::cli::EnvVars;
use crate::cli::arguments::read_file;
use crate::cli::context::{self, Context, Contexts, Environment};
use crate::cli::exit::UsageError;
use crate::client::{Options, Server};
use crate::text::{self, SecretUrl};

/// The default address of a node.
const DEFAULT_SERVER: &str = "http://127.0.0.1:7375";

/// How a certificate in PEM begins.
const CERTIFICATE: &[u8] = b"-----BEGIN CERTIFICATE-----";

/// The client's options.
pub(super) fn options(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<Options> {
    let environment: Environment = environment.into_iter().collect();
    let flag = |name: &str| matches.get_one::<String>(name).map(String::as_str);
    let file = |name: &str| matches.get_one::<PathBuf>(name).map(PathBuf::as_path);
    let variable = |name: &str| variable(&environment, name);

    let (servers, context) = match (matches.get_many::<String>("server"), flag("context"), variable("REPL_SERVER")?) {
        (Some(servers), ..) => (servers.cloned().collect(), None),
        (None, None, Some(servers)) => (servers.split(',').map(str::to_owned).collect(), None),
        (None, name, _) => {
            let name = match name {
                Some(name) => Some(name.to_owned()),
                None => variable("REPL_CONTEXT")?,
            };
            let context = load_context(&environment, name.as_deref())?;
            let servers = context.as_ref().map(|context| context.servers.clone());
            (servers.unwrap_or_else(|| vec![DEFAULT_SERVER.to_owned()]), context)
        }
    };

    let Context { token: stored, token_file, ca_file, .. } = context.unwrap_or_default();
    // There is no option for the token itself, since every user of the machine can read command lines.
    let token = match (file("token-file"), variable("REPL_TOKEN")?, token_file) {
        (Some(path), ..) => Some(read_token(path)?),
        (None, Some(token), _) => Some(token),
        (None, None, Some(path)) => Some(read_token(&path)?),
        (None, None, None) => stored,
    };

    let ca_certificates = file("ca-file").or(ca_file.as_deref()).map(read_ca_certificates).transpose()?;
    let retry_timeout = matches.get_one("retry-timeout").copied();
    Ok(Options {
        servers: servers.iter().map(|text| server(text)).collect::<Result<_, _>>()?,
        token: token.map(|token| text::unquoted(&token).to_owned()),
        authorities: ca_certificates.unwrap_or_default(),
        patience: retry_timeout,
    })
}

/// Parses the address of a server.
pub(in crate::cli) fn server(text: &str) -> Result<Server, UsageError> {
    Server::parse(text.trim()).map_err(|error| UsageError::new(format!("{:?} {error}", SecretUrl::new(text))))
}

/// The value of a variable, without quotes left over from an `.env` file. An empty one counts as unset.
fn variable(environment: &Environment, name: &str) -> Result<Option<String>, UsageError> {
    let Some(value) = environment.get(OsStr::new(name)) else { return Ok(None) };
    let text = value.to_str().ok_or_else(|| UsageError::new(format!("{name} is not valid UTF-8")))?;
    Ok(Some(text::unquoted(text).to_owned()).filter(|text| !text.is_empty()))
}

/// The context of this name, or the one in use.
fn load_context(environment: &Environment, name: Option<&str>) -> anyhow::Result<Option<Context>> {
    // Without a home directory there are no contexts.
    let contexts = context::path(environment).map(|path| Contexts::read(&path)).transpose()?.unwrap_or_default();
    Ok(match name {
        Some(name) => Some(contexts.get(name)?.clone()),
        None => contexts.current()?.cloned(),
    })
}

fn read_token(path: &Path) -> anyhow::Result<String> {
    let text = read_file(path)?;
    let token =
        str::from_utf8(&text).map(text::unquoted).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
    let token = token.ok_or_else(|| UsageError::new(format!("{} does not contain a token", path.display())))?;
    Ok(token.to_owned())
}

fn read_ca_certificates(path: &Path) -> anyhow::Result<Vec<u8>> {
    let text = read_file(path)?;
    if !text.windows(CERTIFICATE.len()).any(|part| part == CERTIFICATE) {
        return Err(UsageError::new(format!("{} has no certificate in PEM", path.display())).into());
    }
    Ok(text::unindented(&text))
}
