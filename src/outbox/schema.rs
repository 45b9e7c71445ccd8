//! The SQL that creates the tables of the outbox.

use uuid::Uuid;

use crate::config::TableName;

/// The name suffix of the owner table, which records the cluster that reads the outbox.
pub(super) const OWNER_SUFFIX: &str = "_cluster";

/// The database roles to grant privileges to. If a role is `None`, its grants are printed as SQL comments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Roles<'a> {
    pub(crate) broker: Option<&'a str>,
    pub(crate) application: Option<&'a str>,
}

pub(crate) fn schema(name: &TableName, message_bytes_max: u64, roles: Roles<'_>) -> String {
    let table = name.quoted("");
    let owner = name.quoted(OWNER_SUFFIX);

    // `if not exists` would need the privilege to create schemas, even if this schema exists.
    let create_schema = name.schema().map_or_else(String::new, |schema| {
        format!("do $$ begin if to_regnamespace('\"{schema}\"') is null then create schema \"{schema}\"; end if; end $$;\n\n")
    });

    let grants = |role: Option<&str>, example: &str, rights: &[String]| -> String {
        let usage = name.schema().map(|schema| format!("usage on schema \"{schema}\""));
        let grant = |what: &String| match role {
            Some(role) => format!("grant {what} to \"{}\";\n", role.replace('"', "\"\"")),
            None => format!("--   grant {what} to {example};\n"),
        };
        usage.iter().chain(rights).map(grant).collect()
    };
    let application = grants(roles.application, "app", &[format!("insert, select on {table}")]);
    let rights = [format!("select, delete, update (refused) on {table}"), format!("select, insert, update on {owner}")];
    let broker = grants(roles.broker, "repl", &rights);

    format!(
        r#"{create_schema}-- The application inserts a row for each message. The broker deletes it once it is published.
create table {table} (
  id bigint generated always as identity primary key,
  key uuid not null default gen_random_uuid(),
  topic text not null check (octet_length(topic) between 1 and 255 and topic !~ '^(repl\.|\$)|[[:cntrl:]]'),
  value json not null check (octet_length(value::text) <= {message_bytes_max}),
  type text,
  headers json,
  "end" boolean not null default false,
  refused text -- why the broker can't publish the row. Set it to null to try again.
) with (
  -- Deleted rows slow down polling until they are vacuumed. Truncating would lock the application out.
  autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false
);
create index on {table} (id) where refused is null;
create index on {table} (id) where refused is not null;

-- The cluster that reads the outbox. The first one enters itself, and others are refused.
create table {owner} (
  one boolean primary key default true check (one),
  cluster uuid not null
);

-- The role of the application, unless it owns the tables. ORMs need `select`, for `insert ... returning`:
{application}
-- The role of the broker, unless it owns the tables:
{broker}"#
    )
}

/// The statement that gives the outbox to another cluster.
pub(crate) fn change_of_owner(name: &TableName, cluster: Uuid) -> String {
    format!("update {} set cluster = '{cluster}';", name.quoted(OWNER_SUFFIX))
}
