//! Splits the code of the manual into spans, which the style sheet colours.

use hl_lite::{Kind, Lang, Span, highlight};

/// The spans of a block of code. Together they are its text.
pub(super) fn spans<'a>(language: &str, mut code: &'a str) -> Vec<Span<'a>> {
    let mut spans = Vec::new();
    // The guides write their files with shell commands. Each file has the colours of its own language.
    while let Some((commands, extension, file, rest)) = here_document(code).filter(|_| language == "sh") {
        spans.extend(spans_of(language, commands));
        spans.extend(spans_of(extension, file));
        code = rest;
    }
    spans.extend(spans_of(language, code));
    spans
}

/// `language` may be the extension of a file. One that the library lacks gets the rules of a similar one.
fn spans_of<'a>(language: &str, code: &'a str) -> Vec<Span<'a>> {
    let language = match language {
        "sh" | "env" | "nginx" | "haproxy" | "caddyfile" => Lang::Bash,
        "js" | "mjs" | "jsx" | "php" | "go" | "java" | "cs" => Lang::JavaScript,
        "ts" | "tsx" => Lang::TypeScript,
        "python" | "py" | "rb" => Lang::Python,
        "html" | "vue" | "svelte" | "twig" => Lang::Html,
        "json" => Lang::Json,
        "toml" => Lang::Toml,
        "yaml" | "yml" => Lang::Yaml,
        _ => return vec![Span { kind: Kind::Plain, text: code }],
    };
    highlight(language, code)
}

/// Splits at the first line such as `cat >app.py <<'END'`: the commands up to its end, the extension, the text of the
/// file with its `END`, and what follows.
fn here_document(code: &str) -> Option<(&str, &str, &str, &str)> {
    let (before, after) = code.split_once(" <<")?;
    let (marker, text) = after.split_once('\n')?;
    let end = format!("\n{}\n", marker.split(' ').next()?.trim_matches('\''));
    let (file, rest) = text.split_at(text.find(&end)? + end.len());
    let extension = before.rsplit('.').next()?.trim_matches('\'');
    Some((code.strip_suffix(text)?, extension, file, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_a_command_writes_has_the_colours_of_its_language() {
        let code = "cat >a.py <<'END'\nimport é\nEND\necho import # it's done\n";
        let spans = spans("sh", code);
        let count = |kind, text| spans.iter().filter(|span| span.kind == kind && span.text.trim() == text).count();
        assert_eq!((count(Kind::Keyword, "import"), count(Kind::Comment, "# it's done")), (1, 1));
        assert_eq!(spans.iter().map(|span| span.text).collect::<String>(), code);
    }
}
