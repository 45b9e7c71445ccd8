//! Secrets from variables, as people paste them, and in places where they don't belong.

use std::fs;

use serde_json::json;

use crate::support::ca::TestCa;
use crate::support::cluster::{Client, Cluster, Receiver};
use crate::support::program::{config, repl, run_command};

/// In base64, which may look like a path.
const SECRET: &str = "/Hunter2/c2VjcmV0LW9mLXRoaXJ0eS10d28tYnl0ZXM";

const URL: &str = "postgres://app:Hunter2@127.0.0.1/app";

const VARIABLES: [(&str, &str); 6] = [
    ("REPL_TOKEN_SECRET", SECRET),
    ("REPL_CLUSTER_SECRET", SECRET),
    ("REPL_WEBHOOK_SECRET", SECRET),
    ("REPL_MERCURE_PUBLISHER_KEY", SECRET),
    ("REPL_MERCURE_SUBSCRIBER_KEY", SECRET),
    ("REPL_OUTBOX_URL", URL),
];

/// Runs `repl config` with all of [`VARIABLES`], and then these. It must show no secret.
#[track_caller]
fn check(args: &[&str], variables: &[(&str, &str)], code: i32, expected: &str) {
    let webhook = [("REPL_WEBHOOK_URL", "http://127.0.0.1/"), ("REPL_WEBHOOK_MATCH", "a")];
    let (ended, text) = config(args, &[&VARIABLES[..], &webhook, variables].concat());
    assert!(ended == Some(code) && text.contains(expected) && !text.contains("Hunter2"), "{variables:?}: {text}");
}

#[test]
fn config_commands_never_print_a_secret_from_a_variable_a_flag_or_the_config_file() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (variable, secret) in VARIABLES {
        let (of_file, name) = (format!("{variable}_FILE"), variable[5..].to_lowercase().replace('_', "-"));
        check(&["show", "--origin"], &[], 0, &format!("{name}-file\t***\t{variable}\n"));
        check(&["check"], &[(&of_file, secret)], 2, &format!("conflicts with {of_file}"));
        check(&["check"], &[(variable, ""), (&of_file, secret)], 2, "not the secret itself");
        check(&["show", "--output", "json", &format!("--{name}-file"), secret], &[], 0, "***");
        check(&["check", &format!("--{name}-file"), "/nowhere/secret"], &[], 2, "/nowhere/secret");
        check(&["check", &format!("--{name}={secret}")], &[], 2, variable);
        fs::write(&file, format!("{name} = '{secret}'")).expect("written");
        check(&["check", "--config", file.path().to_str().expect("UTF-8")], &[], 2, variable);
    }
    check(&["show", "--token-secret-file", "Hunter2,and,more"], &[], 0, "token-secret-file\t***\n");
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----");
    check(&["check", "--tls-key", &pem], &[], 2, "***");
    check(&["check"], &[("REPL_TLS_CERT", &pem), ("REPL_TLS_KEY", SECRET)], 2, "not the secret itself");
}

#[test]
fn a_secret_in_place_of_a_name_is_not_echoed() {
    check(&["check", SECRET], &[], 2, "unexpected argument '***'");
    check(&[SECRET], &[], 2, "unrecognized subcommand '***'");
    check(&["check", "--insecure", SECRET], &[], 2, "neither true nor false");
    for header in ["X-Key: Hunter2", "X-Key=Hunter2", SECRET] {
        check(&["check"], &[("REPL_AUTH_HEADER", header)], 2, "without its value");
    }
    let file = tempfile::NamedTempFile::new().expect("a file");
    for table in ["", "[policies.news]\n"] {
        fs::write(&file, format!("{table}'{SECRET}' = true")).expect("written");
        check(&["check", "--config", file.path().to_str().expect("UTF-8")], &[], 2, "`***`");
    }
}

#[test]
fn stray_text_pasted_with_a_secret_is_stripped_or_reported_in_every_variable() {
    for (variable, secret) in VARIABLES {
        for (pasted, code, expected) in [
            (format!("\u{feff} '{secret}'\u{a0}\r\n"), 0, "can start"),
            (format!("“{secret}”"), 2, "typographic quote"),
            (format!("{secret}\u{200b}"), 2, "invisible character"),
            (format!("\"{secret}\","), 2, "with a quote"),
            (format!("{variable}={secret}"), 2, "name of a variable"),
            (format!("{variable}: {secret}"), 2, "name of a variable"),
            (format!("{secret} #ours"), 2, "comment"),
            (format!("{secret}\t# ours"), 2, "comment"),
            ("/run/secrets/repl/the-secret-of-the-broker".to_owned(), 2, "is the name of a file"),
            ("${{ secrets.THE_SECRET_OF_THE_BROKER }}".to_owned(), 2, "nothing has expanded"),
        ] {
            check(&["check"], &[(variable, &pasted)], code, expected);
        }
    }
}

#[test]
fn a_public_key_or_other_non_secret_text_is_rejected_as_a_secret_in_any_variable_or_file() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (text, kind) in [
        ("MCowBQYDK2VwAyEA11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaHunter2=", "a public key"),
        ("op://production/Hunter2/the-secret-of-the-broker", "a reference to a vault"),
        ("{{ .Values.Hunter2.secretOfTheBroker }}", "a placeholder"),
    ] {
        fs::write(&file, text).expect("written");
        for (variable, _) in VARIABLES.into_iter().filter(|(_, secret)| *secret == SECRET) {
            let flag = format!("--{}-file", variable[5..].to_lowercase().replace('_', "-"));
            check(&["check"], &[(variable, text)], 2, kind);
            check(&["check", &flag, file.path().to_str().expect("UTF-8")], &[], 2, kind);
        }
        let signed = repl(&["token", "create"]).env("REPL_TOKEN_SECRET", text).output().expect("it runs");
        assert!(signed.stdout.is_empty() && String::from_utf8_lossy(&signed.stderr).contains(kind), "{signed:?}");
    }
}

#[test]
fn a_placeholder_secret_is_refused_in_production_and_causes_a_warning_elsewhere() {
    let placeholder = "ChangeThisHunter2Secret0123456789012";
    let warning = "a production node refuses it";
    for (variable, _) in VARIABLES.into_iter().filter(|(_, secret)| *secret == SECRET) {
        check(&["check"], &[(variable, placeholder)], 2, "a placeholder");
        for flag in ["--temporary", "--insecure"] {
            check(&["check", flag], &[(variable, placeholder)], 0, warning);
        }
        check(
            &["check", "--insecure"],
            &[(variable, "op://production/Hunter2/the-secret-of-the-broker")],
            2,
            "a vault",
        );
    }
    let run = |args: &[&str]| {
        let output = repl(args).env("REPL_TOKEN_SECRET", placeholder).output().expect("it runs");
        assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains(warning), "{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    run(&["token", "verify", &run(&["token", "create"])]);
}

#[test]
fn a_secret_that_was_broken_into_lines_is_refused_with_that_cause() {
    for variable in ["REPL_TOKEN_SECRET", "REPL_MERCURE_PUBLISHER_KEY"] {
        check(&["check"], &[(variable, &format!("{SECRET}\nHunter2=="))], 2, "join them");
    }
}

#[test]
fn an_invisible_character_in_the_outbox_url_file_or_the_webhook_secret_file_is_reported() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (flag, secret, code) in [("--outbox-url-file", URL, 0), ("--webhook-secret-file", SECRET, 2)] {
        fs::write(&file, format!("{secret}\u{200b}")).expect("written");
        check(&["check", flag, file.path().to_str().expect("UTF-8")], &[], code, "invisible character");
    }
}

#[tokio::test]
async fn admin_commands_need_the_settings_file_of_a_node_but_not_its_secrets() {
    let (receiver, mut cluster) = (Receiver::start().await, Cluster::without_nodes(&[]));
    let [file, backup] = ["repl.toml", "backup"].map(|name| cluster.path(name).display().to_string());
    let [_, url, ..] = receiver.arguments();
    fs::write(&file, format!("webhook-url = '{url}'\nwebhook-match = 'a'")).expect("written");
    cluster.prepare(&["--config", &file]);
    cluster.nodes[0].set_variable("REPL_WEBHOOK_SECRET", SECRET);
    cluster.nodes[0].start().await;
    for command in [&["backup", "save", &backup][..], &["cluster", "verify"], &["outbox", "schema"]] {
        let (code, text) = cluster.nodes[0].run(&[command, &["--config", &file]].concat()).await;
        assert_eq!(code, Some(0), "{command:?}: {text}");
    }
}

#[tokio::test]
async fn quotes_in_the_file_of_a_token_secret_stay_a_part_of_it_with_a_warning() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_str().expect("UTF-8");
    fs::write(path, format!("\"{SECRET}\"\n")).expect("written");
    for flag in ["--token-secret-file", "--cluster-secret-file", "--mercure-publisher-key-file"] {
        check(&["check", flag, path], &[], 0, "with a quote, which counts as a part of it");
    }
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&["--token-secret-file", path]).await;
    cluster.nodes[0].wait_for_log("which counts as a part of it").await;
    for (signer, status) in [(&["--secret-file", path][..], 200), (&[], 401)] {
        Client::with(None, Some(&token(signer).await)).get(cluster.url(0), "/topics").await.expect(status);
    }
}

/// Without a `signer`, it is signed with [`SECRET`].
async fn token(signer: &[&str]) -> String {
    let mut create = repl(&["token", "create", "--admin", "--publish", "**"]);
    create.args(signer).env("REPL_TOKEN_SECRET", SECRET);
    String::from_utf8(run_command(create).await.stdout).expect("UTF-8").trim().to_owned()
}

#[tokio::test]
async fn a_cluster_runs_with_all_its_secrets_and_certificates_in_variables() {
    let (receiver, ca) = (Receiver::start().await, TestCa::new());
    let [webhook @ .., _, webhook_secret] = receiver.arguments();
    let mut cluster = Cluster::without_nodes(&[&webhook[..], &["--auto-create", "--log-level", "debug"]].concat());
    let files = ca.issue(&cluster.path(""), "node", &["127.0.0.1"]);
    let [certificate, key, authority, webhook_secret] =
        [files.certificate, files.key, ca.write_certificate(&cluster.path(""), "ca"), webhook_secret.into()]
            .map(|path| fs::read_to_string(path).expect("read"));
    for secret in [SECRET.to_owned(), format!("\"{SECRET}\"\r")] {
        let node = cluster.prepare_next();
        for (variable, value) in [
            ("REPL_TOKEN_SECRET", &secret),
            ("REPL_CLUSTER_SECRET", &secret),
            ("REPL_WEBHOOK_SECRET", &webhook_secret),
            ("REPL_TLS_CERT", &certificate),
            ("REPL_TLS_KEY", &format!("{key:?}")),
            ("REPL_PEER_TLS_CERT", &certificate),
            ("REPL_PEER_TLS_KEY", &key),
            ("REPL_PEER_TLS_CA", &authority),
        ] {
            cluster.nodes[node].set_variable(variable, value);
        }
        cluster.nodes[node].start().await;
    }
    Client::with(Some(&authority), None).get(cluster.url(1), "/policies").await.expect(401);
    Client::with(Some(&authority), Some(&token(&[]).await)).publish(cluster.url(1), "orders:1", json!(1)).await;
    receiver.wait_for(1).await;
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("Hunter2") && !node.log().contains("PRIVATE KEY")));
}

#[tokio::test]
async fn the_query_string_of_a_failing_url_appears_in_no_log_finding_or_metric() {
    // Another node responds with 404.
    let mut cluster = Cluster::of(1).await;
    let url = format!("{}/keys?apikey=Hunter2", cluster.url(0));
    let node = cluster.prepare(&["--metrics-listen", "127.0.0.1:0", "--log-level", "debug", "--mercure-anonymous"]);
    for variable in ["REPL_TOKEN_JWKS_URL", "REPL_MERCURE_PUBLISHER_JWKS_URL"] {
        cluster.nodes[node].set_variable(variable, &url);
    }
    for variable in ["REPL_TOKEN_ISSUER", "REPL_MERCURE_ISSUER", "REPL_TOKEN_REJECT_CLAIM"] {
        cluster.nodes[node].set_variable(variable, "shop");
    }
    cluster.nodes[node].start().await;
    cluster.nodes[node].wait_for_log("/keys?***: no valid response").await;
    let log = cluster.nodes[node].log();
    let port = log.split("metrics are at ").nth(1).and_then(|rest| rest.split("/metrics").next()).expect("a URL");
    let [health, metrics] =
        [cluster.client.get(port, "/cluster").await.text, cluster.client.get(port, "/metrics").await.text];
    assert!(health.contains("issuer_unreachable"), "{health}");
    for text in [&log, &health, &metrics] {
        assert!(!text.contains("Hunter2"), "{text}");
    }
}

#[test]
fn no_command_echoes_the_password_or_the_query_string_of_a_server_url() {
    let home = tempfile::tempdir().expect("a directory");
    for server in ["http://ada:Hunter2@127.0.0.1", "ada:Hunter2@127.0.0.1", "http://127.0.0.1/?key=Hunter2"] {
        for command in [&["topic", "list"][..], &["context", "add", "ours"]] {
            let output = repl(command).args(["--server", server]).env("HOME", home.path()).output().expect("it runs");
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains("without a password or a query") && !error.contains("Hunter2"), "{error}");
        }
    }
}
