//! Finds the files in a guide's shell script. The guides write them with here-documents, so that they can be pasted.

/// A part of a script.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ScriptSection<'a> {
    Commands(&'a str),
    File { path: &'a str, is_appended: bool, text: &'a str },
}

/// Splits a script into commands and files. A here-document with an unquoted delimiter remains a command, because the
/// shell expands its text.
pub(super) fn script_sections(mut script: &str) -> Vec<ScriptSection<'_>> {
    let mut sections = Vec::new();
    while let Some((commands, file, rest)) = split_at_first_heredoc(script) {
        sections.extend([ScriptSection::Commands(commands.trim()), file]);
        script = rest;
    }
    sections.push(ScriptSection::Commands(script.trim()));
    sections.retain(|section| *section != ScriptSection::Commands(""));
    sections
}

/// Splits at the first command such as `cat >app.py <<'END'`, and returns the commands before it, the file, and the
/// rest.
fn split_at_first_heredoc(script: &str) -> Option<(&str, ScriptSection<'_>, &str)> {
    script.match_indices("cat >").find_map(|(at, command)| {
        let (before, after) = script.split_at(at);
        let before = if before.is_empty() || before.ends_with('\n') { before } else { before.strip_suffix(" && ")? };

        let (line, body) = after.strip_prefix(command)?.split_once('\n')?;
        let target = line.strip_suffix(" <<'END'")?;
        let (text, rest) = body.split_once("\nEND\n")?;
        let path = target.trim_start_matches('>').trim_matches('\'');
        Some((before, ScriptSection::File { path, is_appended: target.starts_with('>'), text }, rest))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_script_is_split_into_commands_and_heredoc_files() {
        let script = "mkdir a && cat >'a/[b].js' <<'END'\none\nEND\ncat >>c.py <<'END'\n  two\nEND\nrun\n";
        let expected = [
            ScriptSection::Commands("mkdir a"),
            ScriptSection::File { path: "a/[b].js", is_appended: false, text: "one" },
            ScriptSection::File { path: "c.py", is_appended: true, text: "  two" },
            ScriptSection::Commands("run"),
        ];
        assert_eq!(script_sections(script), expected);
    }

    #[test]
    fn a_here_document_that_needs_the_shell_remains_a_command() {
        for script in [
            "cat >.env <<END\nA=$(date)\nEND\n",
            "repl pub a <<'END'\nb\nEND\n",
            "for a in b; do\n  cat >$a <<'END'\nc\nEND\ndone\n",
        ] {
            assert_eq!(script_sections(script), [ScriptSection::Commands(script.trim())]);
        }
    }
}
