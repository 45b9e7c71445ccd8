//! Which module may import which, and which may use an external crate.

use std::fs;

use crate::sources::{Violations, check_all, check_sample, root, tests_at, tracked_files, without_comments, words};

/// All top-level modules, the lowest first, and which others each may import. A new dependency changes the architecture.
const LAYERS: &[(&str, &[&str])] = &[
    (FOR_TESTS, &[]),
    ("domain", &[]),
    ("platform", &[]),
    ("text", &[]),
    ("backoff", &[]),
    ("token_buckets", &[]),
    ("log_throttle", &[]),
    ("task", &["backoff"]),
    ("histogram", &[]),
    ("trace", &["domain"]),
    ("health", &["domain"]),
    ("diagnosis", &["domain"]),
    ("api", &["domain", "health"]),
    ("mercure", &["domain"]),
    ("auth", &["domain", "text", "mercure"]),
    ("config", &["domain", "platform", "text"]),
    ("logging", &["trace", "config"]),
    ("state", &["domain"]),
    ("storage", &["domain", "platform", "histogram", "state"]),
    ("broker", &["domain", "histogram", "mercure", "state"]),
    ("tls", &["text"]),
    ("dns", &[]),
    ("proxy", &["dns"]),
    ("forward_auth", &["domain", "text", "auth", "proxy"]),
    ("rpc", &["domain", "text", "tls", "dns"]),
    ("consensus", &["domain", "task", "platform", "histogram", "state", "storage", "broker", "rpc"]),
    ("control", &["domain", "health", "state", "storage", "consensus"]),
    (
        "node",
        &[
            "control",
            "token_buckets",
            "log_throttle",
            "domain",
            "task",
            "platform",
            "text",
            "diagnosis",
            "health",
            "histogram",
            "trace",
            "mercure",
            "state",
            "storage",
            "broker",
            "tls",
            "dns",
            "rpc",
            "consensus",
        ],
    ),
    (
        "http",
        &[
            "token_buckets",
            "log_throttle",
            "domain",
            "task",
            "platform",
            "text",
            "diagnosis",
            "health",
            "api",
            "forward_auth",
            "histogram",
            "trace",
            "mercure",
            "auth",
            "state",
            "broker",
            "tls",
            "node",
        ],
    ),
    ("webhook", &["backoff", "domain", "task", "text", "state", "proxy", "node"]),
    ("outbox", &["backoff", "domain", "task", "text", "config", "state", "tls", "dns", "node"]),
    ("peer", &["log_throttle", "text", "domain", "state", "rpc", "consensus", "node"]),
    (
        "server",
        &[
            "domain",
            "task",
            "platform",
            "text",
            "histogram",
            "trace",
            "health",
            "forward_auth",
            "mercure",
            "auth",
            "config",
            "logging",
            "state",
            "storage",
            "broker",
            "tls",
            "proxy",
            "rpc",
            "consensus",
            "node",
            "http",
            "outbox",
            "webhook",
            "peer",
        ],
    ),
    ("client", &["backoff", "text", "tls", "dns", "proxy"]),
    (
        "cli",
        &[
            "domain", "platform", "text", "health", "api", "mercure", "auth", "config", "logging", "outbox", "server",
            "client",
        ],
    ),
    ("main", &["cli"]),
    ("testing", &["domain", "text", "config", "state", "storage", "tls", "rpc", "consensus", "node", "cli"]),
];

/// Any module may import it in its tests.
const FOR_TESTS: &str = "fuzz";

/// Which modules may use an external crate. This keeps each crate replaceable.
const OWNERS: &[(&str, &[&str])] = &[
    ("anyhow", &["cli", "main"]),
    ("axum", &["http"]),
    ("clap", &["cli"]),
    ("clap_complete", &["cli"]),
    ("flate2", &["http"]),
    ("h2", &["http"]),
    ("hickory_resolver", &["node"]),
    ("hl_lite", &["http"]),
    ("hyper", &["http", "cli"]),
    ("hyper_util", &["http", "cli"]),
    ("jsonwebtoken", &["auth"]),
    ("openraft", &["consensus"]),
    ("pulldown_cmark", &["http"]),
    ("regex", &["mercure"]),
    ("reqwest", &["dns", "proxy", "forward_auth", "webhook", "server", "client"]),
    ("rustls", &["tls"]),
    ("rustls_native_certs", &["tls"]),
    ("sled", &["storage"]),
    ("socket2", &["platform"]),
    ("strsim", &["diagnosis", "config", "http"]),
    ("tokio_postgres", &["outbox"]),
    ("tokio_postgres_rustls", &["outbox"]),
    ("tokio_rustls", &["tls"]),
    ("toml", &["config", "cli"]),
    ("tower", &["http"]),
    ("tower_http", &["http"]),
    ("tracing_subscriber", &["logging"]),
    ("url", &["text", "mercure", "config", "forward_auth", "http"]),
    ("urlpattern", &["mercure"]),
    ("x509_cert", &["auth", "tls"]),
];

#[test]
fn modules_import_only_allowed_modules_and_external_crates() {
    check_all(check);
}

fn check(file: &str, text: &str) -> Violations {
    let module = module_of(file).filter(|_| file.ends_with(".rs"));
    module.map(|module| check_imports(file, module, &without_comments(text))).unwrap_or_default()
}

fn check_imports(file: &str, module: &str, code: &str) -> Violations {
    let Some((_, allowed)) = LAYERS.iter().find(|(layer, _)| *layer == module) else {
        return vec![(0, format!("`{module}` is not among the layers"))];
    };
    let mut violations = Vec::new();
    for (at, import) in imports(code).into_iter().chain(imports_by_parent(code, depth(file))) {
        let is_allowed = import == module || import == FOR_TESTS || allowed.contains(&import);
        if !is_allowed {
            violations.push((at, format!("`{module}` must not import `{import}`")));
        }
    }
    // Tests may use any crate.
    let code = &code[..tests_at(file, code)];
    for (name, owners) in OWNERS.iter().filter(|(_, owners)| !owners.contains(&module)) {
        for at in words(code, name).filter(|at| code[at + name.len()..].starts_with("::")) {
            // In `crate::http::axum::…` it would be a module.
            if !code[..at].ends_with("::") {
                violations.push((at, format!("`{module}` must not use `{name}`, only {owners:?} may")));
            }
        }
    }
    violations
}

/// The top-level module that a file belongs to. `None` for the root of the crate.
fn module_of(file: &str) -> Option<&str> {
    let module = file.strip_prefix("src/")?.split(['/', '.']).next()?;
    (module != "lib").then_some(module)
}

/// The modules that are imported by `crate::…`, or `repl::…` in `main`, with their offsets.
fn imports(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for root in ["crate", "repl"] {
        for at in words(code, root) {
            let Some(path) = code[at + root.len()..].strip_prefix("::") else { continue };
            match path.strip_prefix('{') {
                Some(group) => found.extend(group_heads(group).into_iter().map(|head| (at, head))),
                None => found.extend(identifier(path).map(|head| (at, head))),
            }
        }
    }
    found
}

/// The modules that are imported by a path through the root, such as `super::super::broker` in `src/state/topic.rs`, with their
/// offsets.
fn imports_by_parent(code: &str, depth: usize) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for at in words(code, "super").filter(|at| !code[..*at].ends_with("super::")) {
        let rest = code[at..].trim_start_matches("super::");
        let steps = (code.len() - at - rest.len()) / "super::".len();
        let layer = LAYERS.iter().find(|(layer, _)| identifier(rest) == Some(layer));
        found.extend(layer.filter(|_| steps >= depth).map(|(layer, _)| (at, *layer)));
    }
    found
}

/// The depth of a file's module: 1 for `src/state/mod.rs`.
fn depth(file: &str) -> usize {
    let path = file.trim_start_matches("src/").trim_end_matches("/mod.rs");
    path.split('/').count()
}

/// The first segment of each path in `a::b, c::{d, e}}`.
fn group_heads(group: &str) -> Vec<&str> {
    let mut heads = Vec::new();
    let (mut depth, mut at_head) = (0, true);
    for (at, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => at_head = true,
            _ if at_head && !character.is_whitespace() => {
                heads.extend(identifier(&group[at..]));
                at_head = false;
            }
            _ => {}
        }
    }
    heads
}

/// The first segment of a path.
fn identifier(path: &str) -> Option<&str> {
    let end = path.find(|character: char| !character.is_alphanumeric() && character != '_').unwrap_or(path.len());
    Some(&path[..end]).filter(|word| !word.is_empty())
}

#[test]
fn layers_import_only_lower_layers() {
    for (row, (layer, allowed)) in LAYERS.iter().enumerate() {
        for import in *allowed {
            let below = LAYERS[..row].iter().any(|(lower, _)| lower == import);
            assert!(below, "{layer} imports {import}, which isn't above it in the list");
        }
    }
}

#[test]
fn an_upward_import_is_found() {
    let violation = "src/state/topic.rs:1: `state` must not import `broker`";
    check_sample(check, "src/state/topic.rs", "use crate::broker::Broker;", &[violation]);
    check_sample(check, "src/state/topic.rs", "use crate::{broker::{Broker, frame}, domain::Seq};", &[violation]);
    check_sample(check, "src/state/topic.rs", "fn f(b: &crate::broker::Broker) {}", &[violation]);
    check_sample(
        check,
        "src/storage/log.rs",
        "\nuse crate::{\n    broker,\n};",
        &["src/storage/log.rs:2: `storage` must not import `broker`"],
    );
    check_sample(check, "src/main.rs", "repl::node::run();", &["src/main.rs:1: `main` must not import `node`"]);
    check_sample(check, "src/state/topic.rs", "use super::super::broker::Broker;", &[violation]);
    check_sample(check, "src/new.rs", "", &["src/new.rs:1: `new` is not among the layers"]);
}

#[test]
fn a_downward_import_passes() {
    check_sample(
        check,
        "src/broker/log.rs",
        "use crate::{domain::{Seq, Cursor}, state::Event};\nuse crate::broker::frame;",
        &[],
    );
    check_sample(
        check,
        "src/state/topic.rs",
        "//! See [`crate::broker`].\nuse super::Machine; // not crate::http",
        &[],
    );
    check_sample(check, "src/rpc/tests/encryption.rs", "use super::super::hello::Hello;", &[]);
    check_sample(check, "src/lib.rs", "pub mod http;", &[]);
    check_sample(check, "tests/it/commands/usage.rs", "use repl::server::Started;", &[]);
}

#[test]
fn using_a_restricted_external_crate_outside_its_allowed_modules_is_reported() {
    let violation = "src/node/mod.rs:1: `node` must not use `openraft`, only [\"consensus\"] may";
    check_sample(check, "src/node/mod.rs", "use openraft::Raft;", &[violation]);
    check_sample(check, "src/node/mod.rs", "fn f(raft: &openraft::Raft) {}", &[violation]);
    check_sample(check, "src/consensus/mod.rs", "use openraft::Raft;", &[]);
    check_sample(check, "src/rpc/tests/calls.rs", "use tracing_subscriber::fmt;", &[]);
    check_sample(check, "src/logging/mod.rs", "// openraft::Raft\nconst NAME: &str = \"openraft=info\";", &[]);
}

/// Folders of `http`, and which sibling modules they may import.
const HTTP_FOLDERS: [(&str, &[&str]); 2] = [("limits", &[]), ("server", &["limits"])];

#[test]
fn http_submodules_import_only_their_allowed_siblings() {
    for (folder, allowed) in HTTP_FOLDERS {
        let prefix = format!("src/http/{folder}/");
        for file in tracked_files().iter().filter(|file| file.starts_with(&prefix)) {
            let code = without_comments(&fs::read_to_string(root().join(file)).unwrap_or_default());
            let from = if file.ends_with("/mod.rs") { "super::" } else { "super::super::" };
            let paths = [from, "crate::http::"].map(|from| code.split(from).skip(1).filter_map(identifier));
            for module in paths.into_iter().flatten().filter(|name| name.starts_with(char::is_lowercase)) {
                assert!(module == folder || allowed.contains(&module), "{file} must not import `{module}`");
            }
        }
    }
}
