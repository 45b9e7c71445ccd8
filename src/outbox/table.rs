//! The statements that use the tables of the outbox.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_postgres::SimpleQueryRow;
use uuid::Uuid;

use super::connection::{Connection, column, is_true, text};
use super::floor::Writer;
use super::row::{Content, Reason};
use super::schema::OWNER_SUFFIX;
use super::{Options, OutboxError, RefusedRows, owner};
use crate::state::OutboxRow;

pub(super) const BATCH_ROWS_MAX: usize = 1_000;

/// The size limit of a batch. The row that reaches the limit is still included. A message has at most 1 MiB, so the
/// batch's log entry has at most 4 MiB.
const BATCH_BYTES: u64 = 3 * 1024 * 1024;

const REFUSED_COUNT_MAX: u64 = 10_000;

/// An SQL expression for the microseconds that the database has spent on this transaction so far.
const COST: &str = "(abs(extract(epoch from clock_timestamp() - statement_timestamp())) * 1e6)::bigint";

/// The outbox in the database, once it is known to belong to this cluster.
pub(super) struct Table {
    connection: Connection,
    /// The table's name, quoted for SQL.
    name: String,
    owner_table: String,
    cluster: Uuid,
    message_bytes_max: u64,
}

/// The result of a read: the first unpublished rows, in the order of their ids.
pub(super) struct Waiting {
    rows: Vec<SimpleQueryRow>,
    /// Whether the read reached its row limit or its size limit, so that more rows may be waiting.
    pub(super) is_full: bool,
    /// How long the server has worked on the query.
    pub(super) cost: Duration,
}

/// The settings of the broker's database role that affect how it reads the table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Access {
    /// Whether row-level security applies, and no policy is known to show all rows.
    pub(super) hides_rows: bool,
    /// Whether the default isolation level is serializable.
    is_serializable: bool,
}

/// The result of scanning the table from its lowest id, including the ids that ordinary reads may skip.
pub(super) struct Scan {
    /// The id of the first waiting row.
    pub(super) lowest: Option<i64>,
    pub(super) refused_count: u64,
    pub(super) cost: Duration,
}

impl Table {
    pub(super) async fn open(options: &Options, cluster: Uuid) -> Result<Self, OutboxError> {
        let mut table = Self {
            connection: Connection::open(options).await?,
            name: options.table.quoted(""),
            owner_table: options.table.quoted(OWNER_SUFFIX),
            cluster,
            message_bytes_max: options.message_bytes_max,
        };
        table.claim().await?;
        Ok(table)
    }

    /// Whether any waiting row has an id above `after`.
    pub(super) async fn has_rows(&mut self, after: i64, access: Access) -> Result<bool, OutboxError> {
        let query =
            format!("select from {} where refused is null and id > {} order by id limit 1", self.name, id(after));
        self.connection.returns_rows(&query, access.is_serializable).await
    }

    /// Reads the first waiting rows with ids above `after`, and checks that this cluster still owns the table.
    pub(super) async fn read(&mut self, after: i64, rows_max: usize) -> Result<Waiting, OutboxError> {
        let Self { name, owner_table, message_bytes_max, .. } = &*self;
        let after = id(after);

        // `batch` is computed only as far as it is read, so the server doesn't unpack large values that are left for later.
        let statements = format!(
            r#"with batch as materialized (
                select *, row_number() over upto as number, sum(bytes) over upto as total
                from (
                    select id, key, topic, value, type, headers, "end",
                        coalesce(octet_length(topic), 0)::bigint + coalesce(octet_length(value::text), 0)
                            + coalesce(octet_length(type), 0) + coalesce(octet_length(headers::text), 0) as bytes
                    from {name} where refused is null and id > {after} order by id limit {rows_max}
                ) as waiting
                window upto as (order by id rows unbounded preceding)
            )
            select id, key, bytes, "end",
                case when bytes <= {message_bytes_max} then topic else left(topic, 256) end,
                case when bytes <= {message_bytes_max} then value end,
                case when bytes <= {message_bytes_max} then type end, case when bytes <= {message_bytes_max} then headers end,
                total >= {BATCH_BYTES} or number = {rows_max},
                case when "end" then topic in (select topic from {name} where refused is not null) end
            from batch limit (select number from batch where total >= {BATCH_BYTES} limit 1);
            select (select cluster from {owner_table}), {COST}"#
        );

        loop {
            let mut rows = self.connection.transact(&statements).await?;
            let last = rows.pop().ok_or(OutboxError::Column)?;
            let is_owner = column(&last, 0).ok() == Some(self.cluster);
            if is_owner {
                let is_full = rows.last().is_some_and(|row| is_true(row, 8));
                return Ok(Waiting { rows, is_full, cost: Duration::from_micros(column(&last, 1)?) });
            }
            self.claim().await?;
        }
    }

    pub(super) async fn scan(&mut self) -> Result<Scan, OutboxError> {
        // One-letter column names keep the response small, here and in `access`. Even an idle outbox repeats these
        // queries.
        let statements = format!(
            "select (select id from {} where refused is null order by id limit 1) a, ({}) b; select {COST} c",
            self.name,
            self.refused_count_query()
        );

        let [found, cost] = &*self.connection.transact(&statements).await? else { return Err(OutboxError::Column) };
        let cost = Duration::from_micros(column(cost, 0)?);
        Ok(Scan { lowest: column(found, 0).ok(), refused_count: column(found, 1)?, cost })
    }

    /// Whether ids are allocated in increasing order. They aren't if the sequence has a cache, since each session then
    /// has its own range.
    pub(super) async fn has_rising_ids(&mut self) -> Result<bool, OutboxError> {
        let statement = format!(
            "select from pg_sequence
            where seqrelid = pg_get_serial_sequence('{}', 'id')::regclass and seqcache = 1 and seqincrement > 0",
            self.name
        );
        Ok(!self.connection.transact(&statement).await?.is_empty())
    }

    /// The open transactions that may have inserted rows.
    pub(super) async fn writers(&mut self) -> Result<BTreeSet<Writer>, OutboxError> {
        let statement = format!(
            "select virtualtransaction, pid is null from pg_locks
            where relation = '{}'::regclass and mode = 'RowExclusiveLock'",
            self.name
        );
        let writer = |row: &SimpleQueryRow| Ok(Writer { name: column(row, 0)?, is_prepared: is_true(row, 1) });
        self.connection.transact(&statement).await?.iter().map(writer).collect()
    }

    /// Checks that the broker can still use the table, and whether it sees all rows.
    ///
    /// # Errors
    /// A statement fails, the database has become read-only, or another cluster now owns the table.
    pub(super) async fn access(&mut self) -> Result<Access, OutboxError> {
        let Self { name, owner_table, cluster, .. } = &*self;
        let statement = format!(
            "select current_setting('transaction_read_only')::boolean a, row_security_active('{name}') b,
                current_setting('default_transaction_isolation') = 'serializable' c,
                (select cluster from {owner_table}) = '{cluster}' d"
        );
        let row = self.connection.row(&statement).await?;
        let is_read_only = is_true(&row, 0);
        let has_row_security = is_true(&row, 1);
        let is_serializable = is_true(&row, 2);
        let is_owner = is_true(&row, 3);

        if is_read_only {
            return Err(OutboxError::ReadOnly);
        }
        if !is_owner {
            self.claim().await?;
        }

        let hides_rows = has_row_security && !self.policies_show_all().await?;
        Ok(Access { hides_rows, is_serializable })
    }

    pub(super) fn hidden_rows_error(&self) -> OutboxError {
        OutboxError::Hidden { table: self.name.clone() }
    }

    /// Whether the row-level security policies let the role read every row. All restrictive policies must hold, and at
    /// least one permissive policy.
    async fn policies_show_all(&mut self) -> Result<bool, OutboxError> {
        let statement = format!(
            "select polpermissive a, case when polqual::text not like '%{{VAR %' then pg_get_expr(polqual, polrelid) end b
            from pg_policy
            where polrelid = '{}'::regclass and polcmd in ('r', '*') and polqual is not null and exists (
                select from unnest(polroles) role where case when role = 0 then true else pg_has_role(role, 'usage') end
            )
            order by pg_get_expr(polqual, polrelid) <> 'true'",
            self.name
        );

        let mut is_permitted = false;
        for policy in self.connection.transact(&statement).await? {
            let is_permissive = is_true(&policy, 0);
            let condition = text(&policy, 1);
            if is_permissive {
                is_permitted = is_permitted || self.holds(condition).await?;
            } else if !self.holds(condition).await? {
                return Ok(false);
            }
        }
        Ok(is_permitted)
    }

    /// Whether a policy's condition is known to hold for all rows. `condition` is `None` if it depends on a column.
    async fn holds(&mut self, condition: Option<&str>) -> Result<bool, OutboxError> {
        let Some(condition) = condition else { return Ok(false) };
        if condition == "true" {
            return Ok(true);
        }

        match self.connection.transact(&format!("select where {condition}")).await {
            // The condition may refer to objects that the role can't access outside the policy.
            Err(OutboxError::Schema(_) | OutboxError::Refused(_)) => Ok(false),
            rows => Ok(!rows?.is_empty()),
        }
    }

    /// Marks the rows that have a refusal reason, and deletes the others. Returns the numbers of deleted and of marked
    /// rows, without those that an earlier call had already deleted or marked.
    pub(super) async fn settle(&mut self, rows: &[(OutboxRow, Option<Reason>)]) -> Result<(u64, u64), OutboxError> {
        if rows.is_empty() {
            return Ok((0, 0));
        }

        let stored = rows.iter().filter(|(_, reason)| reason.is_none()).map(|(row, _)| row);
        let refused = rows.iter().filter(|(_, reason)| reason.is_some()).map(|(row, _)| row);
        let refused_ids = ids(refused.clone());
        let is_stored = is_among(stored);
        let is_refused = is_among(refused);
        let reasons = array(rows.iter().filter_map(|(_, reason)| reason.as_ref().map(array_element)));
        let name = &self.name;

        // The commit is synchronous, because rows would be published again if a database crash undid their deletion.
        // Joins are avoided, since a badly planned one could take seconds.
        let statements = format!(
            "select set_config('synchronous_commit', 'on', true) where current_setting('synchronous_commit') = 'off';
            with deleted as (delete from {name} where {is_stored} returning 1),
            marked as (
                update {name} set refused = ({reasons}::text[])[array_position({refused_ids}, id::bigint)]
                where {is_refused} and refused is null returning id
            )
            select (select count(*) from deleted), (select count(*) from marked),
                (select min(id) from {name} where {is_refused} and refused is null and id not in (select id from marked))"
        );

        let counts = self.connection.row(&statements).await?;
        if let Ok(id) = column(&counts, 2) {
            return Err(OutboxError::NotMarked { id });
        }
        Ok((column(&counts, 0)?, column(&counts, 1)?))
    }

    pub(super) async fn refused_rows(&mut self) -> Result<Option<RefusedRows>, OutboxError> {
        let statement = format!(
            "select count(*) over () a, 'row ' || id || ': ' || left(refused, 200) b
            from (select id, refused from {} where refused is not null order by id desc limit {REFUSED_COUNT_MAX}) as newest
            order by id desc limit 1",
            self.name
        );
        let Some(row) = self.connection.transact(&statement).await?.pop() else { return Ok(None) };
        Ok(Some(RefusedRows { count: column(&row, 0)?, newest: column(&row, 1)? }))
    }

    pub(super) async fn refused_count(&mut self) -> Result<u64, OutboxError> {
        column(&self.connection.row(&self.refused_count_query()).await?, 0)
    }

    fn refused_count_query(&self) -> String {
        format!("select count(*) from {} where refused is not null", self.name)
    }

    async fn claim(&mut self) -> Result<(), OutboxError> {
        owner::claim(&mut self.connection, &self.owner_table, self.cluster).await
    }
}

impl Waiting {
    pub(super) fn none(cost: Duration) -> Self {
        Self { rows: Vec::new(), is_full: false, cost }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn has_end(&self) -> bool {
        self.rows.iter().any(|row| is_true(row, 3))
    }

    /// The ids of the first and the last row, or `None` if there are no rows.
    pub(super) fn id_range(&self) -> Result<Option<(i64, i64)>, OutboxError> {
        let Some((first, last)) = self.rows.first().zip(self.rows.last()) else { return Ok(None) };
        Ok(Some((column(first, 0)?, column(last, 0)?)))
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Result<(OutboxRow, Content<'_>), OutboxError>> {
        self.rows.iter().map(|row| {
            let identity = OutboxRow { id: column(row, 0)?, key: column::<Uuid>(row, 1)?.as_u128() };
            let content = Content {
                bytes: column(row, 2)?,
                end: is_true(row, 3),
                topic: text(row, 4).unwrap_or_default(),
                value: text(row, 5).unwrap_or("null"),
                kind: text(row, 6),
                headers: text(row, 7),
                has_refused_rows: is_true(row, 9),
            };
            Ok((identity, content))
        })
    }
}

/// Formats an id as an SQL literal. Without the quotes, `i64::MIN` would be out of range for `bigint`.
fn id(id: i64) -> String {
    format!("'{id}'::bigint")
}

/// An SQL condition that matches these rows. It also compares keys, because ids are reused after a table is restored or
/// recreated.
fn is_among<'a>(rows: impl Iterator<Item = &'a OutboxRow> + Clone) -> String {
    let keys = array(rows.clone().map(|row| format!("{:032x}", row.key)));
    format!("id = any({}) and key = any({keys}::uuid[])", ids(rows))
}

fn ids<'a>(rows: impl Iterator<Item = &'a OutboxRow>) -> String {
    array(rows.map(|row| row.id.to_string())) + "::bigint[]"
}

/// Formats elements as an SQL array literal.
fn array(elements: impl Iterator<Item = String>) -> String {
    format!("'{{{}}}'", elements.collect::<Vec<_>>().join(",").replace('\'', "''"))
}

/// Quotes a reason as an array element. This avoids backslashes, whose meaning depends on a database setting.
fn array_element(reason: &Reason) -> String {
    format!("\"{}\"", reason.to_string().replace(['"', '\\'], "`"))
}
