//! `repl token`: creates and verifies tokens. Applications usually create them with a JWT library instead.

use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use serde_json::{Value, json};
use tokio::runtime::Builder;

use super::arguments::{command_group, file, option, read_input, read_token, switch};
use super::exit::UsageError;
use super::output::{self, CommandOutput};
use super::{EnvVars, command, exit, report};
use crate::auth::{
    ClaimError, Credential, Omission, SigningKey, TOKEN_BYTES_MAX, TokenError, TokenRules, UnsignedToken,
};
use crate::config::{self, Config, TOKEN_SECRET};
use crate::domain::{JsonText, MemberData, Pattern, Timestamp, TokenIdentity};
use crate::server::{self, LoadedVerifier};
use crate::text::{self, Input, Placeholders, PublicText};

const AFTER_HELP: &str = "\
Create a key pair, and give the nodes its public key (--token-key-file public.pem):
  openssl genpkey -algorithm ed25519 -out private.pem
  openssl pkey -in private.pem -pubout -out public.pem

Or create a shared secret, and give it to the nodes (--token-secret-file secret):
  openssl rand -hex 32 >secret";

/// The settings for the verification of tokens.
const VERIFICATION_SETTINGS: [&str; 10] = [
    "token_key_file",
    "token_secret_file",
    "token_jwks_url",
    "token_audience",
    "token_issuer",
    "token_reject_claim",
    "token_life_max",
    "token_subject_claim",
    "user_subscribe",
    "user_publish",
];

pub(super) fn command() -> Command {
    let patterns = |name: &'static str, help: &'static str| {
        option(name, "PATTERN…", help)
            .action(ArgAction::Append)
            .value_delimiter(',')
            .value_parser(|text: &str| Pattern::parse(text))
    };
    let data = |text: &str| anyhow::Ok(MemberData::new(JsonText::parse(text)?)?);

    command_group("token", "Create and verify tokens")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[])))
        .subcommand(
            Command::new("create")
                .about("Create a token, and print it")
                .arg(file("key-file", "Private key to sign with, in PEM (PKCS #8)"))
                .arg(file(
                    "secret-file",
                    "Secret to sign with (HS256) [default: REPL_TOKEN_SECRET or REPL_TOKEN_SECRET_FILE]",
                ))
                .group(ArgGroup::new("signer").args(["key-file", "secret-file"]))
                .arg(option("subject", "TEXT", "User that the token is for (`sub` claim)"))
                .arg(patterns(
                    "publish",
                    "Topics that the token may publish to. In a pattern, {sub} stands for --subject",
                ))
                .arg(patterns("subscribe", "Topics that the token may read"))
                .arg(patterns("manage", "Topics that the token may create, change and delete"))
                .arg(patterns("presence", "Users whose online status the token may look up"))
                .arg(
                    option("data", "JSON", "Data that other users see about the user in presence lists")
                        .value_parser(data),
                )
                .arg(switch("admin", "Grant the admin permission: metrics, revocations and the console"))
                .arg(
                    switch("lift", "With --admin: allow undoing revocations (`repl revocation lift`)")
                        .requires("admin"),
                )
                .arg(switch("service", "Create a token for a backend. It may end topics and name senders, and is exempt from per-user limits"))
                .arg(
                    option(
                        "expires-in",
                        "TIME",
                        "Lifetime of the token. The default is capped at the value of the environment variable \
                         REPL_TOKEN_LIFE_MAX",
                    )
                    .default_value("1h")
                    .value_parser(config::duration),
                )
                .arg(option("id", "TEXT", "Id by which the token can be revoked (`jti` claim) [default: random]"))
                .arg(option("key-id", "TEXT", "Id of the signing key (`kid` header)"))
                .arg(option(
                    "audience",
                    "TEXT",
                    "Audience of the token (`aud` claim) [default: the first in REPL_TOKEN_AUDIENCE]",
                ))
                .arg(option(
                    "issuer",
                    "TEXT",
                    "Issuer of the token (`iss` claim) [default: the first in REPL_TOKEN_ISSUER]",
                )),
        )
        .subcommand(
            Command::new("verify")
                .about("Check whether a node with these settings accepts a token, and show what it allows")
                .arg(Arg::new("token").value_name("TOKEN").help("Token to check [default: from standard input]"))
                .args(command::arguments(&VERIFICATION_SETTINGS))
                .arg(output::argument()),
        )
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    match matches.subcommand().context("a command is required")? {
        ("create", matches) => create(matches, &environment).map(CommandOutput::from),
        (_, matches) => verify(matches, environment),
    }
}

fn create(matches: &ArgMatches, environment: &EnvVars) -> anyhow::Result<String> {
    let text = |name: &str| matches.get_one::<String>(name).cloned();
    let patterns = |name: &str| matches.get_many::<Pattern>(name).into_iter().flatten().cloned().collect();
    let key = signing_key(matches, environment)?;
    let now = Timestamp::now();

    let ttl: Duration = matches.get_one("expires-in").copied().context("--expires-in has a default")?;
    let max_lifetime = node_setting(environment, "REPL_TOKEN_LIFE_MAX").and_then(|value| config::duration(&value).ok());
    let max_lifetime = max_lifetime.unwrap_or(TokenRules::default().life_max);
    let is_default = matches.value_source("expires-in") == Some(ValueSource::DefaultValue);
    let ttl = if is_default { ttl.min(max_lifetime) } else { ttl };
    if ttl > max_lifetime {
        let why = ClaimError::TooLong { max: max_lifetime };
        report::notice("token", &format!("{why}: nodes refuse it, unless their --token-life-max is longer"));
    }

    let first_of = |variable| {
        config::alternatives(&node_setting(environment, variable)?).into_iter().find(|value| value != config::NONE)
    };
    let token_id = text("id").or_else(|| Some(uuid::Uuid::new_v4().to_string()));
    let token = UnsignedToken {
        key_id: text("key-id"),
        subject: text("subject"),
        token: token_id,
        audience: text("audience").or_else(|| first_of("REPL_TOKEN_AUDIENCE")),
        issuer: text("issuer").or_else(|| first_of("REPL_TOKEN_ISSUER")),
        issued_at: now,
        expires_at: now.plus(ttl),
        publish: patterns("publish"),
        subscribe: patterns("subscribe"),
        manage: patterns("manage"),
        presence: patterns("presence"),
        data: matches.get_one::<MemberData>("data").cloned(),
        admin: matches.get_flag("admin"),
        service: matches.get_flag("service"),
        lift: matches.get_flag("lift"),
    };
    let signed = key.issue(&token)?;

    // These are only warnings, since a test may need an invalid token.
    let too_large = (signed.len() > TOKEN_BYTES_MAX).then_some(TokenError::TooLarge);
    if let Some(why) = too_large.or(token.check().err().map(TokenError::Claim)) {
        report::notice("token", &format!("{why}: nodes refuse it"));
    }
    Ok(signed + "\n")
}

/// Reads the variable of a node's setting as a node does: without quotes, and as unset if it is empty.
fn node_setting(environment: &EnvVars, variable: &str) -> Option<String> {
    let (_, value) = environment.iter().find(|(name, _)| name == variable)?;
    let value = text::unquoted(value.to_str()?);
    if value.is_empty() { None } else { Some(value.to_owned()) }
}

fn signing_key(matches: &ArgMatches, environment: &EnvVars) -> anyhow::Result<SigningKey> {
    let file = |name: &str| matches.get_one::<PathBuf>(name).map(Input::file);
    if let Some(key) = file("key-file") {
        return SigningKey::from_pem(&read_input(&key)?).with_context(|| format!("can't use {key}"));
    }

    let variable = environment.iter().find(|(name, value)| name == TOKEN_SECRET && !value.is_empty());
    let secret = if let Some(file) = file("secret-file") {
        file
    } else if let Some(value) = variable.and_then(|(_, value)| value.to_str()) {
        config::content(TOKEN_SECRET, value)?
    } else if let Some(files) = node_setting(environment, "REPL_TOKEN_SECRET_FILE") {
        // A node accepts tokens that are signed with any of its secrets.
        Input::files(files.split(',').map(|path| path.trim().into()).collect()).remove(0)
    } else {
        return Err(UsageError::new(format!("--key-file, --secret-file or {TOKEN_SECRET} is required")).into());
    };

    let content = read_input(&secret)?;
    let warning = config::placeholder_warning(&secret, &content).or_else(|| config::secret_warning(&secret, &content));
    if let Some(warning) = warning {
        report::notice("token", &format!("warning: {warning}"));
    }

    let key = match PublicText::refused(&content, Placeholders::Allowed) {
        Some(public) => Err(anyhow::Error::new(public)),
        None => SigningKey::from_secret(&content).map_err(Into::into),
    };
    key.with_context(|| format!("can't use {secret}"))
}

fn verify(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let mut config = Config::load_for_command(command::flags(matches), environment)?;
    // A node refuses a placeholder secret, such as one copied from an example. This command accepts no connections, so
    // it only warns.
    config.insecure = true;
    for warning in config.secret_warnings() {
        report::notice("token", &format!("warning: {warning}"));
    }

    let token = match matches.get_one::<String>("token") {
        Some(token) if !token.is_empty() => Ok(token.clone()),
        _ => read_token(),
    };
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let LoadedVerifier { verifier, issuer_error } = runtime
        .block_on(server::load_verifier(&config))?
        .context("no key to verify the token: set --token-key-file, --token-secret-file or --token-jwks-url")?;

    let with_cause = |refused| match (refused, issuer_error) {
        (error @ (TokenError::UnknownKey | TokenError::Signature), Some(cause)) => {
            anyhow!("{error}, and the issuer's keys can't be fetched from {cause}")
        }
        (refused, _) => refused.into(),
    };
    match token.and_then(|token| verifier.explain(token.trim(), Timestamp::now()).map_err(with_cause)) {
        Ok((credential, omissions)) => {
            let document = document(&credential, &omissions);
            Ok(output::choose(matches, &document, || describe(&credential, &omissions)).into())
        }
        Err(error) if output::is_json(matches) => Ok(output::failure("accepted", &[error])),
        Err(error) => Err(error),
    }
}

fn document(credential: &Credential, omissions: &[Omission]) -> Value {
    let Credential { identity, expires_at, rights, data, .. } = credential;
    // `ticket` is only set for a stream ticket.
    let TokenIdentity { subject, token: token_id, issued_at, ticket: _ } = identity;
    let patterns = |patterns: &[Pattern]| patterns.iter().map(Pattern::as_str).collect::<Value>();
    let time = |time: &Option<Timestamp>| time.map(|time| time.to_string());
    let mut document = json!({
        "accepted": true,
        "subject": subject,
        "id": token_id,
        "issued": time(issued_at),
        "expires": time(expires_at),
        "publish": patterns(&rights.publish),
        "subscribe": patterns(&rights.subscribe),
        "manage": patterns(&rights.manage),
        "presence": patterns(&rights.presence),
        "data": data.as_ref().map(MemberData::as_raw),
        "admin": rights.admin,
        "lift": credential.may_lift,
        "service": credential.is_service,
    });

    if let Some(fields) = document.as_object_mut()
        && !omissions.is_empty()
    {
        let entry = |one: &Omission| json!({ "template": one.template.to_string(), "reason": one.reason.to_string() });
        fields.insert("omitted".to_owned(), omissions.iter().map(entry).collect());
    }
    document
}

fn describe(credential: &Credential, omissions: &[Omission]) -> String {
    let Credential { identity, expires_at, rights, data, .. } = credential;
    let TokenIdentity { subject, token: token_id, issued_at, ticket: _ } = identity;

    let mut text = "accepted\n".to_owned();
    let mut line = |name: &str, value: Option<String>| {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            let _ = writeln!(text, "  {name:<10} {value}");
        }
    };
    let patterns = |patterns: &[Pattern]| Some(patterns.iter().map(Pattern::as_str).collect::<Vec<_>>().join(" "));

    line("subject", subject.clone());
    line("id", token_id.clone());
    line("issued", issued_at.map(|at| at.to_string()));
    line("expires", expires_at.map(|at| at.to_string()));
    line("publish", patterns(&rights.publish));
    line("subscribe", patterns(&rights.subscribe));
    line("manage", patterns(&rights.manage));
    line("presence", patterns(&rights.presence));
    line("data", data.as_ref().map(|data| data.as_str().to_owned()));
    line("admin", rights.admin.then(|| "yes".to_owned()));
    line("lift", credential.may_lift.then(|| "yes".to_owned()));
    line("service", credential.is_service.then(|| "yes".to_owned()));
    for Omission { template, reason } in omissions {
        line("omitted", Some(format!("{template} because {reason}")));
    }
    text
}
