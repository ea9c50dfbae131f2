//! Answers the queries of a sidecar's stream. They only read, so any node can answer them.

use super::execute::{TableSource, execute};
use super::failure::ReadFailure;
use super::replies::{ReplyResult, error_reply, read_error, reply_message};
use super::table_reader::TableReader;
use crate::auth::access::Rights;
use sidelock_queries::decode_query;
use sidelock_table::duration::millis_u32;
use sidelock_table::views::locks::Consistency;
use sidelock_wire::v1;
use sidelock_wire::v1::query_reply::Reply;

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
    let consistency = match linearizable {
        true => Consistency::Linearizable,
        false => Consistency::Cached,
    };
    let source = TableSource::Node(&reader);
    let (result, age) = match execute(source, &query, &rights, consistency).await {
        Ok((output, age)) => (Ok(query.encode_output(&output)), age),
        Err(failure) => (refusal(failure), (!linearizable).then(|| source.age(&[]))),
    };
    reply_message(message.id, result, age.map(millis_u32))
}

fn refusal(failure: ReadFailure) -> ReplyResult {
    match failure {
        ReadFailure::Forbidden => Err(v1::QueryError::Forbidden),
        ReadFailure::Unconfirmed(error) => Err(read_error(error)),
        ReadFailure::Replayed => Err(v1::QueryError::Invalid),
        ReadFailure::Moved(moved) => Ok(Reply::Moved((&moved).into())),
        ReadFailure::UnresolvedDelegation => Err(v1::QueryError::DelegateUnreachable),
        ReadFailure::Busy => Err(v1::QueryError::Overloaded),
    }
}
