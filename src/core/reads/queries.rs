//! Answers the queries of a sidecar's stream. They only read, so any node can answer them.

use super::replies::{error_reply, read_error, reply_message};
use super::resolved_read::{ResolvedReadError, read_resolved};
use super::scanner::ScannerBusy;
use super::table_reader::TableReader;
use crate::auth::access::Rights;
use sidelock_queries::{AnyOutput, AnyQuery, Scope, decode_query};
use sidelock_table::views::locks::Consistency;
use sidelock_wire::v1;
use sidelock_wire::v1::query_reply::Reply;

enum QueryFailure {
    Refused(v1::QueryError),
    Moved(v1::Moved),
}

impl From<v1::QueryError> for QueryFailure {
    fn from(error: v1::QueryError) -> Self {
        Self::Refused(error)
    }
}

impl From<ResolvedReadError> for QueryFailure {
    fn from(error: ResolvedReadError) -> Self {
        match error {
            ResolvedReadError::Unresolved(_) => Self::Refused(v1::QueryError::DelegateUnreachable),
            ResolvedReadError::Busy(busy) => busy.into(),
        }
    }
}

impl From<ScannerBusy> for QueryFailure {
    fn from(_busy: ScannerBusy) -> Self {
        Self::Refused(v1::QueryError::Overloaded)
    }
}

/// Answers a query as far as `rights` allow.
pub(crate) async fn answer(
    reader: TableReader,
    message: v1::Query,
    rights: Rights,
) -> v1::QueryReply {
    let Some(Ok(Some(query))) = message.query.map(decode_query) else {
        return error_reply(message.id, v1::QueryError::Invalid);
    };
    let linearizable =
        message.linearizable || query.consistency(Consistency::Cached) == Consistency::Linearizable;
    let output = read(&reader, &query, linearizable, &rights).await;
    let age_ms = (!linearizable).then(|| {
        let locks = output.as_ref().map(|output| query.shown_locks(output));
        reader.lock_age_ms(&locks.unwrap_or_default())
    });
    let result = match output {
        Ok(output) => Ok(query.encode_output(&output)),
        Err(QueryFailure::Moved(moved)) => Ok(Reply::Moved(moved)),
        Err(QueryFailure::Refused(error)) => Err(error),
    };
    reply_message(message.id, result, age_ms)
}

async fn read(
    reader: &TableReader,
    query: &AnyQuery,
    linearizable: bool,
    rights: &Rights,
) -> Result<AnyOutput, QueryFailure> {
    if !rights.allows_access(query.access()) {
        return Err(v1::QueryError::Forbidden.into());
    }
    if linearizable {
        reader.ensure_linearizable().await.map_err(read_error)?;
    }
    check_served(reader, query)?;
    let output = if linearizable {
        if let Scope::Lock(name) = query.scope() {
            reader.wait_until_swept(name).await;
        }
        read_resolved(reader, query, rights).await?
    } else {
        reader.poll_query(query, rights).await?
    };
    // The lock may have left during the wait.
    check_served(reader, query)?;
    Ok(output)
}

fn check_served(reader: &TableReader, query: &AnyQuery) -> Result<(), QueryFailure> {
    if let Scope::Lock(name) = query.scope()
        && let Some(moved) = reader.moved_lock(name)
    {
        return Err(QueryFailure::Moved(moved));
    }
    Ok(())
}
