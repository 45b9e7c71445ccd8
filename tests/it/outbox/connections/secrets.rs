//! Secrets in the URLs of settings.

use std::fs;
use std::process::Command;

use crate::support::program::repl;

fn check(command: &mut Command, expected: &str) {
    let output = command.output().expect("it runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert!(text.contains(expected) && !text.contains("hunter2"), "{command:?}: {text}");
}

#[test]
fn an_invalid_url_is_refused_with_its_cause_and_without_its_secret() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (name, url, cause) in [
        ("webhook-url", "https://u:hunter2@127.0.0.1/a", "must not have a user or a password"),
        ("webhook-url", "https://u:hunter2/?#@127.0.0.1/a", "must not have a user or a password"),
        ("webhook-url", "127.0.0.1/hunter2", "doesn't start with http"),
        ("webhook-url", "https://127.0.0.1/a b?key=hunter2", "must be percent-encoded"),
        ("auth-url", "https://u:hunter2", "invalid port"),
        ("token-jwks-url", "ftp://127.0.0.1/?key=hunter2", "doesn't start with http"),
        ("otlp-endpoint", "http://127.0.0.1/?key=hunter2", "`http://127.0.0.1/?***`"),
        ("mercure-audience", "https://u:1,hunter2,b@127.0.0.1", "`***`"),
        ("join", "https://u:hunter2@127.0.0.1", "`https://***`"),
    ] {
        fs::write(&file, format!("{name} = '{url}'")).expect("written");
        let variable = format!("REPL_{}", name.replace('-', "_").to_uppercase());
        check(&mut repl(&["config", "check", &format!("--{name}"), url]), cause);
        check(repl(&["config", "show"]).env(variable, url), cause);
        check(repl(&["config", "check", "--config"]).arg(file.path()), cause);
    }
}

#[test]
fn neither_the_shown_settings_nor_a_usage_error_has_the_secret_of_a_url() {
    let url = "https://127.0.0.1/a?key=hunter2";
    let webhook = ["--webhook-match", "a", "--webhook-secret-file", "secret", "--webhook-url", url];
    check(repl(&["config", "show"]).args(webhook), "https://127.0.0.1/a?***");
    check(&mut repl(&["config", "check", "--outbox-url-file", "host=localhost password=hunter2"]), "not the secret");
    check(&mut repl(&["config", "show", "--outbox-url-file", "postgres://u:hunter2@localhost"]), "postgres://***");
    check(&mut repl(&["config", "check", url]), "https://127.0.0.1/a?***");
    check(&mut repl(&[url]), "https://127.0.0.1/a?***");
    check(&mut repl(&["config", "check", &format!("--webhook-ur={url}")]), "--webhook-url");
}
