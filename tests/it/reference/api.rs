//! The pages of the HTTP API, generated from a node's `/openapi.json` and the list of problem (error) codes.

use std::fmt::Write;

use serde_json::Value;

use self::code::ErrorCode;
use super::markdown::{page, wrapped};

#[allow(dead_code, reason = "the library doesn't export its catalogue of errors")]
#[path = "../../../src/http/code.rs"]
mod code;

/// A section for each problem code, with an example. Only the unit tests in `src/http` can provoke every problem, so they check and
/// write the examples. Here those of the `old` page are copied.
pub(super) fn problems(old: &str) -> String {
    let mut text = page(
        "Problems",
        "Errors are returned as `application/problem+json` (RFC 9457). Use the `code` field to tell errors apart: the\n\
         meaning of a code never changes. `detail` explains the specific error. On any node, `GET /problems/{code}`\n\
         redirects to that code's section below.\n\n\
         If the response has a `Retry-After` header, the same request may succeed later. Without that header, the request\n\
         will fail again, unless the section for its error code says otherwise.\n\
         A 503 means that the request had no effect. A 504 (`outcome-unknown`) means that the write may have been\n\
         applied: retry it with the same `Idempotency-Key`.\n\n\
         If a node is temporarily unable to serve a stream, it returns a 200 that ends immediately, so that the\n\
         client reconnects (see [the protocol](protocol.md)). With `format=raw`, it returns a 503 instead.\n\n\
         Each section gives the status and the cause, what to do, and an example of the body after any specific headers.\n\
         [The HTTP API](http.md) lists the errors of each route.",
    );
    for code in ErrorCode::ALL {
        let name = code.as_str();
        let (status, condition) = (code.status().as_u16(), code.condition().trim());
        let _ = write!(text, "\n## {name}\n\n{}\n", wrapped(&format!("**{status}.** {condition}"), ""));
        let is_rate_limit = matches!(code, ErrorCode::PublishRate | ErrorCode::CreationRate);
        let retry = if is_rate_limit { "`Retry-After` says when the limit allows this request." } else { "" };
        text += &wrapped(&format!("{} {retry}", code.advice()), "");

        let section = old.split_once(&format!("\n## {name}\n"));
        let example = section.and_then(|(_, section)| section.split_once("```text\n")?.1.split_once("```\n"));
        let (example, _) = example.expect("an example, which src/http/tests/problems.rs writes");
        let _ = write!(text, "\n```text\n{example}```\n");
    }
    text
}

struct Operation<'a> {
    method: String,
    path: &'a str,
    spec: &'a Value,
    /// The problems that it may return.
    codes: Vec<&'static str>,
}

impl Operation<'_> {
    fn summary(&self) -> &str {
        self.spec["summary"].as_str().expect("a summary")
    }

    /// A link to its section.
    fn link(&self) -> String {
        let anchor = self.summary().to_lowercase().replace(' ', "-").replace('\'', "");
        format!("[`{} {}`](#{anchor})", self.method, self.path)
    }

    /// The parameters in the query and the headers. The introduction describes those in the path.
    fn parameters(&self) -> impl Iterator<Item = &Value> {
        self.spec["parameters"].as_array().into_iter().flatten().filter(|parameter| parameter["in"] != "path")
    }
}

fn parse_operations(api: &Value) -> Vec<Operation<'_>> {
    let mut found = Vec::new();
    for (path, methods) in api["paths"].as_object().expect("paths") {
        for (method, spec) in methods.as_object().expect("methods") {
            let responses = spec["responses"].to_string();
            let codes = ErrorCode::ALL.iter().map(|code| code.as_str());
            let codes = codes.filter(|code| responses.contains(&format!("`{code}`"))).collect();
            found.push(Operation { method: method.to_uppercase(), path, spec, codes });
        }
    }
    found
}

/// Problems that any operation may return.
const COMMON_PROBLEMS: [&str; 7] = [
    "host-not-allowed",
    "local-only",
    "internal",
    "unauthenticated",
    "invalid-token",
    "forbidden",
    "origin-not-allowed",
];

/// Problems that any operation with a body may return.
const BODY_PROBLEMS: [&str; 6] =
    ["malformed-json", "invalid-body", "incomplete-body", "body-timeout", "too-large", "unsupported-media-type"];

/// An operation refers to the one before it if they have at least this many parameters in common.
const SHARED_PARAMETERS_MIN: usize = 4;

/// Tags and headings, in the order of the page.
const SECTIONS: [(&str, &str); 7] = [
    ("topics", "Topics"),
    ("policies", "Policies"),
    ("messages", "Messages"),
    ("streams", "Streams"),
    ("presence", "Presence"),
    ("access", "Access"),
    ("operations", "Operations"),
];

/// A section for each operation and each schema.
pub(super) fn operations(api: &Value) -> String {
    let common = COMMON_PROBLEMS.map(problem_link).join(", ");
    let of_bodies = BODY_PROBLEMS.map(problem_link).join(", ");
    let about = [
        "Bodies are JSON. This page is also available as OpenAPI 3.1: [openapi.json](openapi.json), or `/openapi.json` of a \
         node. Fields with a `?` are optional. A request body with an unknown field is rejected. See \
         [concepts](../concepts.md) for terms such as cursor and voter, [the protocol](protocol.md) for the events of \
         streams, and [access control](../access.md) for tokens and permissions."
            .to_owned(),
        "In a path, `{topic}` is a [topic's name](#topicname), `{pattern}` a pattern of such names, and `{user}` the \
         `sub` of a user's tokens. Each is percent-encoded once."
            .to_owned(),
        "Requests may carry a `traceparent` header (W3C Trace Context), and each error response (a *problem*) has the \
         id of its trace in `traceId`. See \
         [traces](../monitoring.md#request-tracing-with-opentelemetry)."
            .to_owned(),
        format!("Any operation may also return {common}. One with a body may also return {of_bodies}."),
    ];
    let mut text = page("The HTTP API", about.map(|paragraph| wrapped(&paragraph, "")).join("\n").trim_end());
    let operations = parse_operations(api);
    for (tag, title) in SECTIONS {
        let _ = write!(text, "\n## {title}\n");
        let mut previous = None;
        for operation in operations.iter().filter(|operation| operation.spec["tags"][0] == tag) {
            text += &section(operation, previous);
            previous = Some(operation);
        }
    }
    assert!(operations.iter().all(|operation| SECTIONS.iter().any(|(tag, _)| operation.spec["tags"][0] == *tag)));
    text += "\n## Objects\n";
    for (name, schema) in api["components"]["schemas"].as_object().expect("schemas") {
        let _ = write!(text, "\n### {name}\n");
        let description = describe_schema(schema);
        if !description.is_empty() {
            let _ = write!(text, "\n{}", wrapped(&description, ""));
        }
        text += &table("member", members(schema));
    }
    text
}

fn section(operation: &Operation<'_>, previous: Option<&Operation<'_>>) -> String {
    let Operation { method, path, spec, codes } = operation;
    let mut text = format!("\n### {}\n\n`{method} {path}`\n", operation.summary());
    if let Some(description) = spec["description"].as_str() {
        let _ = write!(text, "\n{}", wrapped(description, ""));
    }

    let is_shared =
        |parameter: &&Value| previous.is_some_and(|previous| previous.parameters().any(|known| known == *parameter));
    let mut shared: Vec<_> = operation.parameters().filter(is_shared).collect();
    if let Some(previous) = previous.filter(|_| shared.len() >= SHARED_PARAMETERS_MIN) {
        let names: Vec<_> = shared.iter().map(|parameter| format!("`{}`", text_of(parameter, "name"))).collect();
        let line = format!("These parameters work as in {}: {}.", previous.link(), names.join(", "));
        let _ = write!(text, "\n{}", wrapped(&line, ""));
    } else {
        shared.clear();
    }

    let parameters = operation.parameters().filter(|parameter| !shared.contains(parameter));
    text += &table(
        "parameter",
        parameters.map(|parameter| {
            let name =
                format!("`{}`{}", text_of(parameter, "name"), if parameter["required"] == true { "" } else { "?" });
            let location = match text_of(parameter, "in") {
                "query" => String::new(),
                location => format!(", in the {location}"),
            };
            let meaning = text_of(parameter, "description");
            (name, kind(&parameter["schema"]) + &location, sentence(meaning, &parameter["schema"]))
        }),
    );
    text.push('\n');
    if let Some(content) = spec["requestBody"]["content"].as_object() {
        for (media, body) in content {
            let _ = writeln!(text, "- Body: `{media}`, {}", kind(&body["schema"]));
        }
    }
    for (status, response) in spec["responses"].as_object().expect("responses") {
        if status.as_str() < "400" {
            let body = response["content"].as_object().and_then(|content| content.iter().next());
            let body = body.map(|(media, body)| match kind(&body["schema"]) {
                named if named.starts_with('[') => format!(" · {named}"),
                _ => format!(" · `{media}`"),
            });
            let line = format!("- {status}{}: {}.", body.unwrap_or_default(), text_of(response, "description"));
            text += &wrapped(&line, "  ");
        }
    }
    let has_body = spec["requestBody"].is_object();
    let is_common = |code: &str| COMMON_PROBLEMS.contains(&code) || (has_body && BODY_PROBLEMS.contains(&code));
    let own: Vec<_> = codes.iter().filter(|code| !is_common(code)).map(|code| problem_link(code)).collect();
    if !own.is_empty() {
        text += &wrapped(&format!("- Problems: {}", own.join(", ")), "  ");
    }
    text
}

fn problem_link(code: &str) -> String {
    format!("[`{code}`](problems.md#{code})")
}

/// Name, type and description of each member of an object.
fn members(schema: &Value) -> impl Iterator<Item = (String, String, String)> {
    let properties = schema["properties"].as_object().into_iter().flatten();
    properties.map(|(name, member)| {
        let is_required = schema["required"].as_array().is_some_and(|names| names.iter().any(|known| known == name));
        let name = format!("`{name}`{}", if is_required { "" } else { "?" });
        // A nullable schema has its description inside.
        let inner = member["oneOf"].get(0).unwrap_or(member);
        (name, kind(member), sentence(text_of(inner, "description"), member))
    })
}

fn table(what: &str, rows: impl Iterator<Item = (String, String, String)>) -> String {
    let rows: String = rows.map(|(name, kind, meaning)| format!("| {name} | {kind} | {meaning} |\n")).collect();
    if rows.is_empty() { rows } else { format!("\n| {what} | type | meaning |\n|---|---|---|\n{rows}") }
}

/// The description of a schema, with its type if it has no members.
fn describe_schema(schema: &Value) -> String {
    let description = sentence(text_of(schema, "description"), schema);
    match schema["properties"].is_object() {
        true => description,
        false => format!("{}. {description}", kind(schema)),
    }
}

/// The type of a schema, in words.
fn kind(schema: &Value) -> String {
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        let choices = choices.iter().filter(|choice| choice["type"] != "null");
        return choices.map(kind).collect::<Vec<_>>().join(" or ");
    }
    let name = match &schema["type"] {
        // Null means the same as leaving it out.
        Value::Array(names) => names.iter().filter_map(Value::as_str).find(|name| *name != "null"),
        name => name.as_str(),
    };
    match name {
        Some("array") => format!("array of {}", kind(&schema["items"])),
        Some("object") if schema["additionalProperties"]["type"] == "string" => "object of strings".to_owned(),
        Some(name) => name.to_owned(),
        None => "any JSON".to_owned(),
    }
}

/// A description, with the range and default of the schema.
fn sentence(text: &str, schema: &Value) -> String {
    let mut parts = vec![text.trim_end_matches('.').replace('\n', " ")];
    if let Some(values) = schema["enum"].as_array().filter(|values| values.len() < 10) {
        let values: Vec<_> = values.iter().filter_map(Value::as_str).map(|value| format!("`{value}`")).collect();
        parts.push(format!("Values: {}", values.join(", ")));
    }
    if schema["maximum"].is_number() {
        parts.push(format!("Range: {} to {}", schema["minimum"], schema["maximum"]));
    }
    match &schema["default"] {
        Value::Null => {}
        Value::String(value) => parts.push(format!("Default: `{value}`")),
        value => parts.push(format!("Default: {value}")),
    }
    parts.retain(|part| !part.is_empty());
    if parts.is_empty() { String::new() } else { parts.join(". ") + "." }
}

fn text_of<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}
