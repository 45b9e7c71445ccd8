//! JSON that every receiver can decode.
//!
//! A publisher's JSON is stored as it was sent, and the JSON grammar allows values that some decoders reject. One such
//! value would make the whole request fail on every attempt.

const REPLACEMENT: char = char::REPLACEMENT_CHARACTER;

/// Changes compact JSON where a decoder would fail:
/// - Half a surrogate pair, and NUL at the start of a key, become U+FFFD (PHP).
/// - A number beyond the range of a double becomes a string (Go; Python for more than 4,300 digits).
pub(super) fn portable(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(start) = rest.find(|letter: char| matches!(letter, '"' | '-' | '0'..='9')) {
        let (before, token) = rest.split_at(start);
        out.push_str(before);
        rest = match token.strip_prefix('"') {
            Some(string) => copy_string(string, &mut out),
            None => copy_number(token, &mut out),
        };
    }
    out + rest
}

/// Copies the number at the start of `json` to `out`, in quotes if it overflows a double. Returns the remaining input.
fn copy_number<'a>(json: &'a str, out: &mut String) -> &'a str {
    let end = json.find(|letter: char| !matches!(letter, '0'..='9' | '-' | '+' | '.' | 'e' | 'E'));
    let (number, rest) = json.split_at(end.unwrap_or(json.len()));
    let quote = if number.parse().is_ok_and(f64::is_infinite) { "\"" } else { "" };
    out.extend([quote, number, quote]);
    rest
}

/// Copies a string to `out`. `json` begins after the opening quote. Returns the input after the closing quote.
fn copy_string<'a>(json: &'a str, out: &mut String) -> &'a str {
    const NUL: &str = r"\u0000";

    out.push('"');
    let start = out.len();
    let mut rest = json;
    while let Some(end) = rest.find(['"', '\\']) {
        let (plain, special) = rest.split_at(end);
        out.push_str(plain);
        if let Some(after) = special.strip_prefix('"') {
            let is_key = after.starts_with(':');
            if is_key && json.starts_with(NUL) {
                out.replace_range(start..start + NUL.len(), REPLACEMENT.encode_utf8(&mut [0; 4]));
            }
            out.push('"');
            return after;
        }
        rest = copy_escape(special, out);
    }
    rest
}

/// Copies the escape sequence at the start of `json` to `out`, or writes its replacement. Returns the remaining input.
fn copy_escape<'a>(json: &'a str, out: &mut String) -> &'a str {
    let unit = |at: usize| u32::from_str_radix(json.get(at..at + 6)?.strip_prefix(r"\u")?, 16).ok();
    let (length, replacement) = match unit(0) {
        None => (2, None),
        // A complete surrogate pair is kept, and a lone surrogate is replaced.
        Some(0xD800..0xDC00) if matches!(unit(6), Some(0xDC00..0xE000)) => (12, None),
        Some(0xD800..0xE000) => (6, Some(REPLACEMENT)),
        Some(_) => (6, None),
    };

    let (escape, rest) = json.split_at_checked(length).unwrap_or((json, ""));
    match replacement {
        Some(letter) => out.push(letter),
        None => out.push_str(escape),
    }
    rest
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::domain::JsonText;

    #[test]
    fn only_json_values_that_some_decoders_reject_are_rewritten() {
        for (json, expected) in [
            (r#"["a\ud83d","\ude00\ud83d\ud83d\uDE00"]"#, "[\"a\u{fffd}\",\"\u{fffd}\u{fffd}\\ud83d\\uDE00\"]"),
            (r#"{"\u0000a":"\u0000","b\u0000":1}"#, "{\"\u{fffd}a\":\"\\u0000\",\"b\\u0000\":1}"),
            (r#"[1e999,-1E+309,1e308,1e-999,"1e999",false]"#, r#"["1e999","-1E+309",1e308,1e-999,"1e999",false]"#),
            (r#""\u2028\u0085\\ud83d\"\n\u00e4""#, r#""\u2028\u0085\\ud83d\"\n\u00e4""#),
        ] {
            assert_eq!(portable(json), expected);
        }
    }

    /// `serde_json` stands in for the receivers' decoders: it rejects lone surrogates like PHP, and huge numbers like
    /// Go.
    #[test]
    fn fuzz_portable_json() {
        let corpus = [r#"{"\u0000":["\ud83d\ude00\ud83d","\u2028\\"],"a":-1.5e999}"#, r#"[1e30,"\udc00ä\"",null]"#];
        crate::fuzz::Target::new("portable JSON", corpus.map(|json| json.as_bytes().to_vec()).into()).run(|input| {
            let text = String::from_utf8_lossy(input);
            drop(portable(&text));
            let Ok(json) = JsonText::parse(&text) else { return };
            let decoded: Value = serde_json::from_str(&portable(json.as_str())).expect("it can be decoded");
            if let Ok(sent) = serde_json::from_str::<Value>(&text) {
                assert!(decoded == sent || text.contains(r#""\u0000"#), "{text}");
            }
        });
    }
}
