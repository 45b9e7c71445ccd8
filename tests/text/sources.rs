//! The files of this repository, and how tests check them against a rule.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Finds the violations in a file, given its name and its text.
pub(crate) type Rule = fn(&str, &str) -> Violations;

/// Offset and description of each violation.
pub(crate) type Violations = Vec<(usize, String)>;

/// Asserts that all text files follow a rule.
#[track_caller]
pub(crate) fn check_all(rule: Rule) {
    let files = tracked_files();
    assert!(files.iter().any(|file| file == "tests/text/sources.rs"), "{files:?}");
    // A deleted file is listed until the deletion is committed.
    let texts = files.iter().filter_map(|file| Some((file, fs::read_to_string(root().join(file)).ok()?)));
    let violations: Vec<String> = texts.flat_map(|(file, text)| report(rule, file, &text)).collect();
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

/// Asserts which violations a rule finds in a text.
#[track_caller]
pub(crate) fn check_sample(rule: Rule, file: &str, text: &str, expected: &[&str]) {
    assert_eq!(report(rule, file, text), expected, "{text}");
}

/// One line for each violation.
fn report(rule: Rule, file: &str, text: &str) -> Vec<String> {
    let mut violations = rule(file, text);
    violations.sort_by_key(|(at, _)| *at);
    let line = |at: usize| text[..at].matches('\n').count() + 1;
    violations.into_iter().map(|(at, what)| format!("{file}:{}: {what}", line(at))).collect()
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is tests/text")
}

/// Cargo in this repository, without the variable that `tests/verify/timed` sets for the test harness.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root()).env_remove("RUSTC_BOOTSTRAP");
    cargo
}

/// Reads a file, given its path from the root of the repository.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Committed files, and new ones that aren't ignored.
pub(crate) fn tracked_files() -> Vec<String> {
    let mut git = Command::new("git");
    // In a container, the clone may belong to another user.
    git.args(["-c", "safe.directory=*", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let output = git.current_dir(root()).output().expect("git is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let names = String::from_utf8(output.stdout).expect("names are UTF-8");
    names.split_terminator('\0').map(str::to_owned).collect()
}

/// The offset of the unit tests in a file, or its end.
pub(crate) fn tests_at(file: &str, code: &str) -> usize {
    if is_test(file) {
        return 0;
    }

    // Tests in a file of their own are declared at the top, before the product's code.
    let mut attributes = code.match_indices("#[cfg(test)]").map(|(at, _)| at);
    attributes.find(|at| !code[*at..].starts_with("#[cfg(test)]\nmod tests;")).unwrap_or(code.len())
}

/// Whether a file contains only tests.
fn is_test(file: &str) -> bool {
    file.starts_with("tests/")
        || file.ends_with("/tests.rs")
        || file.ends_with("/testing.rs")
        || file.contains("/tests/")
}

/// Replaces comments by spaces, so that offsets stay the same.
pub(crate) fn without_comments(text: &str) -> String {
    let blank = |line: &str| {
        let code = line.split("//").next().unwrap_or_default();
        format!("{code}{}", " ".repeat(line.len() - code.len()))
    };
    text.split('\n').map(blank).collect::<Vec<_>>().join("\n")
}

/// The offsets of a whole word.
pub(crate) fn words<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = usize> {
    let in_word = |character: char| character.is_alphanumeric() || character == '_';
    text.match_indices(word)
        .map(|(at, _)| at)
        .filter(move |at| !text[..*at].ends_with(in_word) && !text[at + word.len()..].starts_with(in_word))
}
