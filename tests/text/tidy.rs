//! Rules for all committed files: no large ones, no overlong sources, no planning notes, no tests that sleep, no
//! commands that look fields up by name.

use std::fs;

use crate::sources::{Violations, check_all, check_sample, root, tests_at, tracked_files, without_comments, words};

/// Longer files have more than one subject. Blank lines and comments don't count.
const LINES_MAX: usize = 600;

/// Larger files are probably build products. The reference's openapi.json has 200 kB.
const TRACKED_BYTES_MAX: u64 = 250_000;

/// Tags for unfinished work, which belongs in issues. (Split up, so that this file passes.)
const TAGS: [&str; 3] = [concat!("FIX", "ME"), concat!("TO", "DO"), concat!("XX", "X")];

/// A test that sleeps is slow on a fast machine, and fails on a slow one.
const SLEEP: &str = concat!("sle", "ep(");

/// These sleep because time is their input: the duration of a fault, the rate of a client, the latency of a server.
const MAY_SLEEP: [&str; 4] = [
    "tests/it/replication/busy_leader.rs",
    "tests/it/nodes/dns/name_server.rs",
    "tests/it/chaos/",
    "tests/it/support/cluster/receiver.rs",
];

/// Ways to look up a field of a JSON value by its name, which gives null once the field is renamed. Clippy finds an index that
/// isn't a literal, as long as its lint is on.
const LOOKUPS: [&str; 5] = [".get(\"", ".get_mut(\"", ".pointer(", ".pointer_mut(", "clippy::indexing_slicing"];

#[test]
fn sources_have_no_planning_notes_overlong_files_test_sleeps_or_untyped_json_lookups() {
    check_all(check);
}

#[test]
fn no_large_file_is_committed() {
    for file in tracked_files() {
        // A deleted file is listed until the deletion is committed.
        let len = fs::metadata(root().join(&file)).map_or(0, |metadata| metadata.len());
        assert!(len <= TRACKED_BYTES_MAX, "{file}: {len} bytes, the limit is {TRACKED_BYTES_MAX}");
    }
}

fn check(file: &str, text: &str) -> Violations {
    let mut violations = check_text(file, text);
    if file.ends_with(".rs") {
        violations.extend(check_sleeps(file, &without_comments(text)));
    }
    if file.starts_with("src/cli/") {
        violations.extend(check_lookups(file, &without_comments(text)));
    }
    violations
}

fn check_text(file: &str, text: &str) -> Violations {
    let tags = TAGS
        .iter()
        .flat_map(|tag| words(text, tag).map(move |at| (at, format!("{tag} is not allowed: open an issue"))));
    let lines = text.lines().filter(|line| is_code(line)).count();
    let is_long = (file.ends_with(".rs") || file.ends_with(".ts")) && lines > LINES_MAX;
    let long = is_long.then(|| (0, format!("{lines} lines of code, the limit is {LINES_MAX}")));
    tags.chain(long).collect()
}

/// Whether a line is neither blank nor a comment. The inner lines of a block comment are recognized by their asterisk.
fn is_code(line: &str) -> bool {
    let line = line.trim();
    let is_comment = line == "*" || ["//", "/*", "* ", "*/"].iter().any(|start| line.starts_with(start));
    !line.is_empty() && !is_comment
}

fn check_sleeps(file: &str, code: &str) -> Violations {
    // With tokio's paused clock, a sleep takes no time.
    if code.contains("start_paused") || MAY_SLEEP.iter().any(|path| file.starts_with(path)) {
        return Vec::new();
    }
    let sleeps = code.match_indices(SLEEP).filter(|(at, _)| *at >= tests_at(file, code));
    sleeps.map(|(at, _)| (at, "tests wait for a condition, with a deadline".to_owned())).collect()
}

fn check_lookups(file: &str, code: &str) -> Violations {
    let code = &code[..tests_at(file, code)];
    let ends_a_value = |last: char| last.is_alphanumeric() || ")]?".contains(last);
    let indexes = code.match_indices("[\"").filter(|(at, _)| code[..*at].ends_with(ends_a_value));
    let lookups = LOOKUPS.iter().flat_map(|lookup| code.match_indices(lookup)).chain(indexes);
    // `admin.get("/cluster")` is a request.
    let lookups = lookups.filter(|(at, _)| !code[*at..].starts_with(".get(\"/"));
    lookups.map(|(at, _)| (at, "commands read JSON into the types of `api`".to_owned())).collect()
}

#[test]
fn an_untyped_json_field_lookup_in_cli_code_is_reported() {
    for code in [r#"node["id"]"#, r#"nodes()?["id"]"#, r#"node.get("id")"#, r#"node.pointer("/id")"#] {
        check_sample(check, "src/cli/a.rs", code, &["src/cli/a.rs:1: commands read JSON into the types of `api`"]);
    }
    check_sample(check, "src/cli/a.rs", r#"rows(["ID"], vec![admin.get("/cluster")], vec!["1"])"#, &[]);
}

#[test]
fn a_test_that_sleeps_is_found() {
    let sleep = format!("tokio::time::{SLEEP}second).await;");
    let expected = |file: &str, line: u32| format!("{file}:{line}: tests wait for a condition, with a deadline");
    check_sample(check, "tests/it/commands/usage.rs", &sleep, &[&expected("tests/it/commands/usage.rs", 1)]);
    let in_tests = format!("\n#[cfg(test)]\nmod tests {{ {sleep} }}");
    check_sample(check, "src/rpc/peer.rs", &in_tests, &[&expected("src/rpc/peer.rs", 3)]);
    check_sample(check, "src/rpc/peer.rs", &sleep, &[]);
    check_sample(check, "src/rpc/mod.rs", &format!("#[cfg(test)]\nmod tests;\n{sleep}"), &[]);
    check_sample(
        check,
        "tests/it/commands/usage.rs",
        &format!("#[tokio::test(start_paused = true)]\nasync fn f() {{ {sleep} }}"),
        &[],
    );
}

#[test]
fn planning_notes_and_overlong_files_are_found() {
    let tag = TAGS[1];
    check_sample(
        check,
        "docs/a.md",
        &format!("# A\n{tag}: b"),
        &[&format!("docs/a.md:2: {tag} is not allowed: open an issue")],
    );
    check_sample(check, "docs/a.md", &format!("{tag}S and m{tag}"), &[]);
    check_sample(
        check,
        "clients/ts/src/a.ts",
        &"f()\n".repeat(601),
        &["clients/ts/src/a.ts:1: 601 lines of code, the limit is 600"],
    );
    check_sample(check, "docs/a.md", &"a\n".repeat(601), &[]);
}

#[test]
fn blank_lines_and_comments_do_not_make_a_file_overlong() {
    let statement = "\n    // a\n/**\n * b\n *\n */\n*c = 1; // d\n";
    check_sample(check, "src/a.rs", &statement.repeat(600), &[]);
    check_sample(check, "src/a.rs", &statement.repeat(601), &["src/a.rs:1: 601 lines of code, the limit is 600"]);
}
