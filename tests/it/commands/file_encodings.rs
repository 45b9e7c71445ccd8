//! Files as editors, spreadsheets and shells save them: with a byte-order mark, CRLF, or as UTF-16.

use std::fs;
use std::process::Output;

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::ca::{Files, TestCa};
use crate::support::cluster::Cluster;
use crate::support::program::{repl, run_command};

const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn with_bom(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").into_bytes()
}

fn utf_16(text: &str) -> Vec<u8> {
    [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}

/// A folder of test files.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    /// Writes a file. Returns its path.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, content).expect("written");
        path.to_str().expect("a UTF-8 path").to_owned()
    }
}

/// Runs a command. Returns its exit code, standard output and standard error.
async fn run(args: &[&str], variables: &[(&str, &str)]) -> (Option<i32>, String, String) {
    let mut command = repl(args);
    command.envs(variables.iter().copied());
    let Output { status, stdout, stderr } = run_command(command).await;
    (status.code(), String::from_utf8(stdout).expect("UTF-8"), String::from_utf8(stderr).expect("UTF-8"))
}

/// The values of all messages of a topic.
async fn values(cluster: &Cluster, topic: &str) -> Vec<Value> {
    let messages = cluster.client.messages(cluster.url(0), topic).await.expect("a page");
    messages.into_iter().map(|message| message.value).collect()
}

#[tokio::test]
async fn pub_reads_files_in_the_encodings_that_editors_save() {
    let (cluster, folder) = (Cluster::with(1, &["--auto-create"]).await, Folder::new());
    let cases: [(_, &[_], _, &[_]); 9] = [
        ("json", &[], with_bom("{\"a\": 1}"), &[json!({"a": 1})]),
        ("text", &["--text"], with_bom("hello\r\n"), &[json!("hello")]),
        // Only the last line break is not part of the message.
        ("whole", &["--text"], b"\"a\"\r\nb\n\n".to_vec(), &[json!("\"a\"\r\nb\n")]),
        ("values", &["--lines"], with_bom("1\r\n\r\n2\r\n"), &[json!(1), json!(2)]),
        ("lines", &["--lines", "--text"], with_bom("Zoë\nBob"), &[json!("Zoë"), json!("Bob")]),
        ("jsonl", &["--jsonl"], with_bom("{\"value\": 1}\r\n"), &[json!(1)]),
        ("mark", &["--lines", "--text"], "a\n\u{feff}b".into(), &[json!("a"), json!("\u{feff}b")]),
        ("wide", &[], utf_16("{\"a\": 1}\r\n"), &[json!({"a": 1})]),
        ("wide-lines", &["--lines", "--text"], utf_16("Zoë\r\n日本\r\n"), &[json!("Zoë"), json!("日本")]),
    ];
    for (topic, options, content, expected) in cases {
        let file = folder.write(topic, content);
        let args = [&["pub", topic, "--server", cluster.url(0), "--file", &file], options].concat();
        let (code, _, error) = run(&args, &[]).await;
        assert_eq!((code, error.as_str()), (Some(0), ""), "{topic}");
        assert_eq!(values(&cluster, topic).await, expected, "{topic}");
    }

    let cut = folder.write("cut", &utf_16("Zoë\r\nBob")[..13]);
    let (code, _, error) =
        run(&["pub", "cut", "--lines", "--text", "--server", cluster.url(0), "--file", &cut], &[]).await;
    assert!(code == Some(1) && error.contains("cut off or not valid UTF-16"), "{code:?}: {error}");
    cluster.client.get(cluster.url(0), "/topics/cut").await.expect(404);

    let empty = folder.write("empty", "");
    let (code, _, error) = run(&["pub", "a", "--server", cluster.url(0), "--file", &empty], &[]).await;
    assert_eq!((code, error.as_str()), (Some(2), "error: the input is empty\n"));
}

#[tokio::test]
async fn pub_suggests_the_file_option_if_a_value_is_the_name_of_a_file() {
    let folder = Folder::new();
    let file = folder.write("orders.json", "[1]");
    let (code, _, error) = run(&["pub", "orders", &file], &[]).await;
    assert!(code == Some(2) && error.contains(&format!("did you mean `--file {file}`?")), "{error}");
    let (code, _, error) = run(&["pub", "orders", &file, "--jsonl"], &[]).await;
    assert!(code == Some(2) && error.contains("to read a file, name it with --file"), "{error}");

    // As text, the name is a message like any other.
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let (code, _, error) = run(&["pub", "orders", &file, "--text", "--server", cluster.url(0)], &[]).await;
    assert!(code == Some(0) && error.contains(&format!("use `--file {file}`")), "{error}");
    assert_eq!(values(&cluster, "orders").await, [json!(file)]);
}

#[tokio::test]
async fn a_topic_is_copied_to_another_cluster_with_sub_and_pub() {
    let (from, to) = (Cluster::with(1, &["--auto-create"]).await, Cluster::with(1, &["--auto-create"]).await);
    let number = "{\"n\":1.00000000000000000001}";
    for args in [&[number, "--type", "paid", "--header", "by=me"][..], &["2"]] {
        assert_eq!(run(&[&["pub", "orders", "--server", from.url(0)], args].concat(), &[]).await.0, Some(0));
    }
    let read = async |cluster: &Cluster, output: &[&str]| {
        let all = ["sub", "orders", "--from", "earliest", "--exit-at-ready", "--server", cluster.url(0)];
        run(&[&all, output].concat(), &[]).await.1
    };
    let (folder, saved) = (Folder::new(), read(&from, &["--output", "json"]).await);
    let file = folder.write("saved", saved);
    // The second attempt stores nothing twice.
    for _ in 0..2 {
        let moved = run(&["pub", "orders", "--jsonl", "--file", &file, "--server", to.url(0)], &[]).await;
        assert_eq!(moved, (Some(0), String::new(), String::new()));
    }
    let format = ["--format", "{seq} {type} {headers} {value}"];
    let expected = format!("1 paid {{\"by\":\"me\"}} {number}\n2  {{}} 2\n");
    assert_eq!((read(&from, &format).await, read(&to, &format).await), (expected.clone(), expected));
}

#[tokio::test]
async fn bodies_may_have_a_byte_order_mark_and_end_with_an_empty_line() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let post = async |kind: &str, body: Vec<u8>| {
        let request = cluster.client.request(Method::POST, &format!("{}/topics/a", cluster.url(0)));
        cluster.client.send(request.header("content-type", kind).body(body)).await
    };
    post("application/json", with_bom("{\"value\": 1}")).await.expect(201);
    post("application/x-ndjson", with_bom("{\"value\": 2}\r\n{\"value\": 3}\r\n\r\n")).await.expect(201);
    assert_eq!(values(&cluster, "a").await, [json!(1), json!(2), json!(3)]);
    let refused = post("application/json", utf_16("{\"value\": 4}")).await.expect(400);
    assert!(refused.text.contains("UTF-16"), "{refused:?}");
}

#[tokio::test]
async fn settings_and_keys_may_have_a_byte_order_mark() {
    let folder = Folder::new();
    let checks = async |args: &[&str]| run(&[&["config", "check"], args].concat(), &[]).await;
    for encode in [with_bom, utf_16] {
        let file = folder.write("settings", encode("max-messages = 54321\r\n"));
        let (code, shown, error) = run(&["config", "show", "--config", &file], &[]).await;
        assert!(code == Some(0) && shown.contains("54321"), "{shown}{error}");
    }
    for setting in ["--cluster-secret-file", "--token-secret-file"] {
        let (code, _, error) = checks(&[setting, &folder.write("marked", with_bom(SECRET))]).await;
        assert_eq!((code, error.as_str()), (Some(0), ""), "{setting}");
        let (code, _, error) = checks(&[setting, &folder.write("wide", utf_16(SECRET))]).await;
        assert!(code == Some(2) && error.contains("the text is UTF-16: save it as UTF-8"), "{setting}: {error}");
    }
    let Files { certificate, key } = TestCa::new().issue(folder.0.path(), "node", &["localhost"]);
    let [certificate, key] = [("certificate", certificate), ("key", key)]
        .map(|(name, path)| folder.write(name, with_bom(&fs::read_to_string(path).expect("issued"))));
    assert_eq!(checks(&["--tls-cert", &certificate, "--tls-key", &key]).await.0, Some(0));
}

#[tokio::test]
async fn certificates_and_keys_may_be_indented() {
    let (folder, ca) = (tempfile::tempdir().expect("a directory"), TestCa::new());
    let Files { certificate, key } = ca.issue(folder.path(), "node", &["127.0.0.1"]);
    let [certificate, key] =
        [certificate, key].map(|path| fs::read_to_string(path).expect("read").replace('\n', "\n    "));
    let variables = [("REPL_TLS_CERT", &*certificate), ("REPL_TLS_KEY", &key), ("REPL_TOKEN_KEY", &certificate)];
    let (code, _, error) = run(&["config", "check"], &variables).await;
    assert_eq!(code, Some(0), "{error}");
}

#[tokio::test]
async fn a_token_may_have_a_byte_order_mark_or_quotes() {
    let (mut cluster, folder) = (Cluster::without_nodes(&[]), Folder::new());
    // The byte-order mark is not part of the secret: tokens are signed without it.
    let node = cluster.add(&["--token-secret-file", &folder.write("marked", with_bom(SECRET))]).await;
    let server = cluster.url(node).to_owned();
    let secret = folder.write("secret", SECRET);
    let (_, token, _) = run(&["token", "create", "--secret-file", &secret, "--manage", "**"], &[]).await;
    let token = token.trim();
    let list = ["topic", "list", "--server", &server];
    for content in [with_bom(&format!("{token}\r\n")), format!("\"{token}\"\n").into_bytes()] {
        let (code, _, error) =
            run(&[&list[..], &["--token-file", &folder.write("token", content)]].concat(), &[]).await;
        assert_eq!((code, error.as_str()), (Some(0), ""));
    }
    assert_eq!(run(&list, &[("REPL_TOKEN", &format!("'{token}'"))]).await.0, Some(0));
    for (content, cause) in [("", "the file is empty"), ("two words", "does not contain a token")] {
        let file = folder.write("token", content);
        let (code, _, error) = run(&[&list[..], &["--token-file", &file]].concat(), &[]).await;
        assert!(code != Some(0) && error.contains(cause), "{error}");
    }
    let (code, _, error) = run(&[&list[..], &["--ca-file", &secret]].concat(), &[]).await;
    assert!(code == Some(2) && error.contains("has no certificate in PEM"), "{error}");
}
