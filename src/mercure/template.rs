//! URI templates (RFC 6570) as Mercure topic selectors: a template matches the topics that it could expand to.

/// Characters that a value may always have, besides `%XX`. Lists are expanded with commas.
const UNRESERVED: &str = r"A-Za-z0-9\-._~,";

const RESERVED: &str = r":/?#\[\]@!$&'()*+;=";

/// The regular expression for a template. `None` if it is not a valid one.
pub(super) fn to_regexp(template: &str) -> Option<String> {
    let mut parts = template.split('{');
    let mut source = format!("^{}", literal(parts.next()?)?);
    for part in parts {
        let (inside, after) = part.split_once('}')?;
        source += &expression(inside)?;
        source += &literal(after)?;
    }
    Some(source + "$")
}

fn literal(text: &str) -> Option<String> {
    (!text.contains('}')).then(|| regex::escape(text))
}

/// Translates the text between braces: an operator, and variables (RFC 6570, appendix A).
fn expression(text: &str) -> Option<String> {
    let variables = text.strip_prefix(['+', '#', '.', '/', ';', '?', '&']).unwrap_or(text);
    let (first, separator, allowed) = match text.chars().next()? {
        '+' => ("", ",", RESERVED),
        '#' => ("#", ",", RESERVED),
        '.' => (r"\.", r"\.", ""),
        '/' => ("/", "/", ""),
        ';' => (";", ";", "="),
        '?' => (r"\?", "&", "="),
        '&' => ("&", "&", "="),
        _ => ("", ",", ""),
    };
    if !variables.split(',').all(is_variable) {
        return None;
    }
    let is_exploded = variables.contains('*');
    let value = format!("(?:[{UNRESERVED}{allowed}{}]|%[[:xdigit:]]{{2}})*", if is_exploded { "=" } else { "" });
    let further = if is_exploded { "*".to_owned() } else { format!("{{0,{}}}", variables.matches(',').count()) };
    Some(format!("(?:{first}{value}(?:{separator}{value}){further})?"))
}

/// A variable is a name, optionally followed by `*` or a maximum length.
fn is_variable(text: &str) -> bool {
    let name = match text.split_once(':') {
        Some((name, length)) if length.parse().is_ok_and(|length: u16| (1..10_000).contains(&length)) => name,
        Some(_) => return false,
        None => text.strip_suffix('*').unwrap_or(text),
    };
    let is_part = |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'%'));
    name.split('.').all(|part| !part.is_empty() && is_part(part))
}
