//! Invalid input of `repl pub`: advice for common mistakes in JSON, and the lines that `--skip-invalid` skips.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::de::IgnoredAny;

use super::input::{Line, MESSAGE_BYTES_MAX, TOO_LARGE};
use crate::cli::exit::UsageError;
use crate::cli::report::notice;
use crate::client::ClientError;
use crate::domain::json_error;

/// The fields that a line of `--jsonl` may have.
const MESSAGE_FIELDS: [&str; 6] = ["value", "type", "headers", "key", "end", "topic"];

/// The advice for ordinary JSON Lines, in which each line is a value and not a message.
const PLAIN_JSON_ADVICE: &str =
    "With --jsonl, a line has the form {\"value\": …}. To publish each line as it is, use --lines instead.";

/// The error for a value that is not JSON.
pub(super) fn value_error(text: &str, error: &serde_json::Error) -> UsageError {
    let advice = syntax_advice(text, error).unwrap_or_default();
    UsageError::new(format!("the input is not valid JSON: {}{advice}; use --text for plain text", json_error(error)))
}

/// The error for a line of `--jsonl` that is not a JSON object.
pub(super) fn object_error(line: &str, error: &serde_json::Error) -> UsageError {
    if line.trim_start().starts_with('[') {
        return UsageError::new(
            "the input is an array, not a JSON object: --jsonl needs one object per line, so convert it with `jq -c '.[]'`",
        );
    }

    if error.is_data() {
        return UsageError::new(format!("the input is not a JSON object: {}. {PLAIN_JSON_ADVICE}", json_error(error)));
    }

    let incomplete = error.is_eof().then_some("; --jsonl needs each object on one line, as `jq -c` prints it");
    let advice = incomplete.or_else(|| syntax_advice(line, error)).unwrap_or_default();
    UsageError::new(format!("the input is not valid JSON: {}{advice}", json_error(error)))
}

/// Suggests `--lines` if a node has rejected `line` because it is an object of the user's own, and not a message.
pub(super) fn advise_on_plain_json(error: &mut ClientError, line: &str) {
    let Ok(fields) = serde_json::from_str::<BTreeMap<String, IgnoredAny>>(line) else { return };
    let is_message = fields.contains_key("value") && fields.keys().all(|name| MESSAGE_FIELDS.contains(&name.as_str()));

    if let ClientError::Problem { code, detail, .. } = error
        && code == "invalid-body"
        && !is_message
    {
        detail.extend([" ", PLAIN_JSON_ADVICE]);
    }
}

/// Advice for a syntax error at `NaN`, `Infinity` or a comment, which some programs write although JSON forbids them.
fn syntax_advice(text: &str, error: &serde_json::Error) -> Option<&'static str> {
    let line = text.lines().nth(error.line().checked_sub(1)?)?;
    let rest = line.get(error.column().checked_sub(1)?..)?;
    let starts_with_any = |prefixes: &[&str]| prefixes.iter().any(|prefix| rest.starts_with(prefix));
    if starts_with_any(&["NaN", "Infinity"]) {
        Some("; JSON has no NaN or Infinity, so write null or a string")
    } else {
        starts_with_any(&["//", "/*", "#"]).then_some("; JSON doesn't allow comments")
    }
}

/// Removes and reports the encoded lines that no node would accept. A failure to read the input stays in the list.
pub(super) fn skip_unpublishable(lines: &mut Vec<Line>) {
    lines.retain(|line| {
        match &line.text {
            Ok(text) if text.len() > MESSAGE_BYTES_MAX => {
                report_skipped(line.number, ClientError::too_large(TOO_LARGE));
            }
            Err(error) if error.is::<UsageError>() => report_skipped(line.number, error),
            Ok(_) | Err(_) => return true,
        }
        false
    });
}

/// Removes and reports the line whose content or size made the node reject a batch.
///
/// # Errors
/// Returns `error` if it has any other cause, such as a missing permission.
pub(super) fn skip_rejected(batch: &mut Vec<(u64, String)>, error: anyhow::Error) -> anyhow::Result<()> {
    if let Some((index, rejection @ ClientError::Problem { status, .. })) = rejected_line(batch, &error)
        && matches!(status.as_u16(), 400 | 413)
    {
        let (number, _) = batch.remove(index);
        report_skipped(number, rejection);
        return Ok(());
    }
    Err(error)
}

/// The index of the line for which a node has rejected a batch, and the rejection.
pub(super) fn rejected_line<'a>(batch: &[(u64, String)], error: &'a anyhow::Error) -> Option<(usize, &'a ClientError)> {
    let rejection: &ClientError = error.downcast_ref()?;
    let index = rejection.line()?.checked_sub(1)?;
    (index < batch.len()).then_some((index, rejection))
}

pub(super) fn report_skipped(line: u64, reason: impl Display) {
    notice("pub", &format!("skipped line {line}: {reason}"));
}
