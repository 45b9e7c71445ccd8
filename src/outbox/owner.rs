//! Ensures that only one cluster reads the outbox. If two did, each would get only some of the rows.
//!
//! The first cluster registers itself as the owner, and remains the owner. Ownership changes automatically only among
//! temporary clusters, where the newest connected one owns the table. A test thus borrows the table from `repl dev`,
//! and two running clusters never alternate.

use tracing::info;
use uuid::Uuid;

use super::OutboxError;
use super::connection::{Connection, column, is_true};
use crate::domain::TemporaryCluster;

/// Makes sure that the owner table names this cluster. `table` is its quoted SQL name.
///
/// # Errors
/// A statement fails, or another cluster keeps the ownership.
pub(super) async fn claim(connection: &mut Connection, table: &str, own: Uuid) -> Result<(), OutboxError> {
    let temporary = TemporaryCluster::of(own);
    if let Some(own) = temporary {
        // The lock shows other clusters that this one is connected. A connection pooler may keep the lock after this
        // cluster has gone. That only delays older clusters, since a newer one takes the table over regardless.
        connection.transact(&format!("select pg_advisory_lock_shared({})", lock_key(own))).await?;
    }

    let owner = register(connection, table, own).await?;
    match (temporary, TemporaryCluster::of(owner)) {
        _ if owner == own => Ok(()),
        (Some(own), Some(owner)) => take_over(connection, table, own, owner).await,
        (Some(_), None) => Err(OutboxError::LastingCluster { table: table.to_owned(), owner }),
        (None, _) => Err(OutboxError::OtherCluster { table: table.to_owned(), owner, own }),
    }
}

/// Registers this cluster as the owner, unless there already is one. Returns the owner.
async fn register(connection: &mut Connection, table: &str, own: Uuid) -> Result<Uuid, OutboxError> {
    let hidden = || OutboxError::Hidden { table: table.to_owned() };
    let statements =
        format!("insert into {table} (cluster) values ('{own}') on conflict do nothing; select cluster from {table}");

    match connection.transact(&statements).await {
        Ok(rows) => column(rows.last().ok_or_else(hidden)?, 0),
        // PostgreSQL reports a missing grant and a missing row-level security policy with the same error code.
        Err(error @ OutboxError::Schema(_)) => {
            let lacks_policy = format!(
                "select row_security_active('{table}')
                    and has_table_privilege('{table}', 'select') and has_table_privilege('{table}', 'insert')"
            );
            let lacks_policy = connection.row(&lacks_policy).await.is_ok_and(|row| is_true(&row, 0));
            Err(if lacks_policy { hidden() } else { error })
        }
        Err(error) => Err(error),
    }
}

/// Takes the table over if this cluster is newer than the owner, or if the owner is no longer connected.
async fn take_over(
    connection: &mut Connection,
    table: &str,
    own: TemporaryCluster,
    owner: TemporaryCluster,
) -> Result<(), OutboxError> {
    let is_newer = own.created_at() > owner.created_at();
    let owner_lock = lock_key(owner);
    let own = own.id();
    let owner = owner.id();

    let statement = format!(
        "update {table} set cluster = '{own}'
        where cluster = '{owner}' and ({is_newer} or pg_try_advisory_xact_lock({owner_lock})) returning 1"
    );
    if connection.transact(&statement).await?.is_empty() {
        return Err(OutboxError::Borrowed { owner });
    }

    info!(cluster = %owner, "took the outbox over from another temporary cluster");
    Ok(())
}

/// The key of a cluster's advisory lock. It is random, so it won't collide with the application's advisory locks.
fn lock_key(cluster: TemporaryCluster) -> i64 {
    cluster.id().as_u64_pair().0.cast_signed()
}
