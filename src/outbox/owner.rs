//! Which cluster reads the outbox. Two would each get a part of the rows.
//!
//! The first cluster enters itself, and stays. Only among temporary clusters does the table change hands: it belongs to the newest
//! one that is connected. So a test borrows it from `repl dev`, and two that run never take turns.

use tracing::info;
use uuid::Uuid;

use super::OutboxError;
use super::connection::{Connection, column, is_true};
use crate::domain::TemporaryCluster;

/// Makes sure that `table`, which is SQL, names this cluster.
///
/// # Errors
/// Also if it names another one, which keeps it.
pub(super) async fn claim(connection: &mut Connection, table: &str, own: Uuid) -> Result<(), OutboxError> {
    let temporary = TemporaryCluster::of(own);
    if let Some(own) = temporary {
        // Tells others that it is connected. If a pooler keeps the lock for longer, only older clusters wait.
        connection.transact(&format!("select pg_advisory_lock_shared({})", lock_key(own))).await?;
    }
    let owner = enter(connection, table, own).await?;
    match (temporary, TemporaryCluster::of(owner)) {
        _ if owner == own => Ok(()),
        (Some(own), Some(owner)) => take_over(connection, table, own, owner).await,
        (Some(_), None) => Err(OutboxError::LastingCluster { table: table.to_owned(), owner }),
        (None, _) => Err(OutboxError::OtherCluster { table: table.to_owned(), owner, own }),
    }
}

/// Enters this cluster unless there is an owner. Returns the owner.
async fn enter(connection: &mut Connection, table: &str, own: Uuid) -> Result<Uuid, OutboxError> {
    let hidden = || OutboxError::Hidden { table: table.to_owned() };
    let statements =
        format!("insert into {table} (cluster) values ('{own}') on conflict do nothing; select cluster from {table}");
    match connection.transact(&statements).await {
        Ok(rows) => column(rows.last().ok_or_else(hidden)?, 0),
        // A missing grant and a missing policy have the same code.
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

async fn take_over(
    connection: &mut Connection,
    table: &str,
    own: TemporaryCluster,
    owner: TemporaryCluster,
) -> Result<(), OutboxError> {
    let (is_newer, owner_lock) = (own.created_at() > owner.created_at(), lock_key(owner));
    let (own, owner) = (own.id(), owner.id());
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

/// Random, so that it is no key of the application.
fn lock_key(cluster: TemporaryCluster) -> i64 {
    cluster.id().as_u64_pair().0.cast_signed()
}
