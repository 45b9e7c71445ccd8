//! Escapes untrusted text, so that it can't control a terminal, break a table's layout, or inject shell commands.

use std::borrow::Cow;
use std::io::{self, IsTerminal};
use std::sync::LazyLock;

/// Whether standard output is a terminal. Asking is a system call, which would cost as much as printing a message.
pub(super) static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Escapes a text if standard output is a terminal. Programs get it unchanged.
pub(super) fn for_stdout(text: &str) -> Cow<'_, str> {
    if *IS_TERMINAL { escaped(text).into() } else { text.into() }
}

/// Replaces [special](is_special) characters with `\uXXXX` escapes. JSON strings in the text keep their values.
pub(super) fn escaped(text: &str) -> String {
    escape_where(text, is_special)
}

/// Escapes line breaks, tabs and the other C0 controls, so that a text stays within its row and its column.
pub(super) fn single_line(text: &str) -> String {
    escape_where(text, |letter| letter < ' ')
}

/// Quotes a text for a command line that the user may paste.
pub(super) fn shell_word(text: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(text).expect("only NUL can be refused").into_owned()
}

/// Control characters (C0, DEL and C1) other than line feed and tab, and those that change the direction of the text after them.
pub(super) fn is_special(letter: char) -> bool {
    let is_control = letter.is_control() && !matches!(letter, '\n' | '\t');
    let changes_direction =
        matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_control || changes_direction
}

fn escape_where(text: &str, applies: fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if applies(letter) {
            escaped += &format!("\\u{:04x}", u32::from(letter));
        } else {
            escaped.push(letter);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_a_quoted_word_as_its_text() {
        for text in ["", "a b", "it's", "$(id) `id` $HOME", "\"a\" 'b' \\ !c", "~/*;#", "订单"] {
            let script = format!("printf '[%s]' {}", shell_word(text));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("a shell");
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("[{text}]"));
        }
        assert_eq!(shell_word("/var/lib/repl-data_1.0"), "/var/lib/repl-data_1.0");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let json = "\"a\u{9b}2J \u{7f} \u{202e}b \u{2066} é שלום\"\n";
        assert_eq!(escaped(json), "\"a\\u009b2J \\u007f \\u202eb \\u2066 é שלום\"\n");
        assert_eq!(serde_json::from_str::<String>(&escaped(json)).ok(), serde_json::from_str(json).ok());
    }
}
