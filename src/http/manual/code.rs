//! The code blocks of the manual as HTML, with syntax highlighting and the names of files.

use hl_lite::{Kind, Lang, Span, highlight};

use super::markdown::escape_html;
use super::script::{ScriptSection, script_sections};

/// Renders a fenced block. A script that writes files becomes a titled block for each file, followed by the collapsed
/// script.
pub(super) fn html(language: &str, code: &str) -> String {
    let script_sections = if language == "sh" { script_sections(code) } else { Vec::new() };
    if !script_sections.iter().any(|section| matches!(section, ScriptSection::File { .. })) {
        return code_block_html(language, code);
    }
    let script_sections: String = script_sections.iter().map(section_html).collect();
    format!(
        "{script_sections}<details><summary>Show as a script to paste</summary>{}</details>\n",
        code_block_html("text", code)
    )
}

fn section_html(section: &ScriptSection<'_>) -> String {
    match *section {
        ScriptSection::Commands(commands) => code_block_html("sh", commands),
        ScriptSection::File { path, is_appended, text } => {
            let action = if is_appended { "Append to " } else { "" };
            let block = code_block_html(path.rsplit('.').next().unwrap_or_default(), text);
            format!("<figure><figcaption>{action}<code>{}</code></figcaption>{block}</figure>\n", escape_html(path))
        }
    }
}

/// Renders one highlighted block. `tabindex` makes a wide block scrollable by keyboard.
fn code_block_html(language: &str, code: &str) -> String {
    let code = match grammar(language) {
        Some(grammar) => highlight(grammar, code).into_iter().map(span_html).collect(),
        None if language == "diff" => code.split_inclusive('\n').map(diff_line_html).collect(),
        None => escape_html(code),
    };
    format!("<pre tabindex=\"0\"><code>{code}</code></pre>\n")
}

/// The grammar for a language or a file extension. A language that the highlighter lacks gets a similar grammar.
fn grammar(language: &str) -> Option<Lang> {
    Some(match language {
        "sh" | "env" | "nginx" | "haproxy" | "caddyfile" => Lang::Bash,
        "js" | "mjs" | "jsx" | "php" | "go" | "java" | "cs" => Lang::JavaScript,
        "ts" | "tsx" => Lang::TypeScript,
        "python" | "py" | "rb" => Lang::Python,
        "html" | "vue" | "svelte" | "twig" => Lang::Html,
        "json" => Lang::Json,
        "toml" => Lang::Toml,
        "yaml" | "yml" => Lang::Yaml,
        _ => return None,
    })
}

fn span_html(span: Span<'_>) -> String {
    match span.kind {
        Kind::Plain | Kind::Punctuation | Kind::Operator => escape_html(span.text),
        kind => format!("<span class=\"{}\">{}</span>", kind.class(), escape_html(span.text)),
    }
}

/// Renders a line of a diff. The style sheet draws the `+` or `-`, so that it isn't copied with the line.
fn diff_line_html(line: &str) -> String {
    match line.split_at_checked(1) {
        Some(("+", text)) => format!("<ins>{}</ins>", escape_html(text)),
        Some(("-", text)) => format!("<del>{}</del>", escape_html(text)),
        _ => escape_html(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heredoc_file_is_rendered_with_a_caption_and_syntax_highlighting() {
        let script = "cat >>a.py <<'END'\nimport é\nEND\n";
        let html = html("sh", script);
        let (shown, collapsed) = html.split_once("<details>").expect("two parts");
        assert!(shown.contains("<figcaption>Append to <code>a.py</code></figcaption>"), "{shown}");
        assert!(shown.contains("<span class=\"keyword\">import</span>") && !shown.contains("END"), "{shown}");
        assert!(collapsed.contains(&escape_html(script)), "{collapsed}");
    }

    #[test]
    fn a_diff_marks_its_changed_lines() {
        assert!(html("diff", " a\n-b\n+<\n").contains(" a\n<del>b\n</del><ins>&lt;\n</ins>"));
    }
}
