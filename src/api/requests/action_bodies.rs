//! The bodies of renewals, votes and drains.

use std::sync::Arc;
use std::time::Duration;

use utoipa::ToSchema;

use sidelock_config::limits;
use sidelock_http::json_object;
use sidelock_http::json_object::{WholeNumber, parse_object};
use sidelock_table::id::ClaimId;
use sidelock_views::problem::Problem;

/// Renews the lease of a claim. The body and all its fields may be absent.
#[derive(Debug, Default, ToSchema)]
#[schema(as = RenewRequest, example = json!({"ttl_ms": 10000}))]
pub struct RenewRequestBody {
    /// The new lease. If absent, the lease keeps its length. At most a day, or 31 days for a durable claim.
    #[schema(nullable = false, value_type = Option<u64>, minimum = 500, maximum = 2678400000_i64)]
    pub ttl_ms: Option<WholeNumber>,
    /// The new `value` that others can read; at most 4096 bytes.
    #[schema(nullable = false, max_length = 4096)]
    pub value: Option<String>,
}

json_object!(RenewRequestBody { ttl_ms, value });

/// Returns the new lease and the new value, if the body has them.
pub(crate) fn parse_renew(bytes: &[u8]) -> Result<(Option<Duration>, Option<Arc<str>>), Problem> {
    if bytes.is_empty() {
        return Ok((None, None));
    }
    let request: RenewRequestBody = parse_object(bytes)?;
    let bounds = (limits::TTL_MS_MIN, limits::DURABLE_TTL_MS_MAX);
    let ttl_ms = number_in("ttl_ms", request.ttl_ms, bounds)?;
    Ok((
        ttl_ms.map(Duration::from_millis),
        check_value(request.value)?,
    ))
}

/// The claims of a client: at most 1000 in both lists together.
#[derive(Debug, Default, ToSchema)]
#[schema(as = ClientRenewRequest, example = json!({"claims": ["c-7f3a"]}))]
pub(crate) struct ClientRenewRequestBody {
    /// The ids of claims that the client holds. Those that are not bound to its stream yet are bound now.
    #[schema(nullable = false, max_items = 1000)]
    claims: Option<Vec<String>>,
    /// The ids of claims that the client has given up. They are unbound, and end after their lease. If the outcome of a
    /// claim is still to come on the stream, its request is cancelled, and gets no outcome.
    #[schema(nullable = false, max_items = 1000)]
    abandon: Option<Vec<String>>,
}

json_object!(ClientRenewRequestBody { claims, abandon });

/// Returns the claims to keep, and those to abandon.
pub(crate) fn parse_client_renew(bytes: &[u8]) -> Result<(Vec<ClaimId>, Vec<ClaimId>), Problem> {
    let request: ClientRenewRequestBody = parse_object(bytes)?;
    let parse = |field: &str, ids: Option<Vec<String>>| {
        let ids: Result<Vec<_>, _> = ids.iter().flatten().map(|id| ClaimId::parse(id)).collect();
        ids.map_err(|error| Problem::invalid(format!("an id in `{field}` {error}")))
    };
    let (kept, abandoned) = (
        parse("claims", request.claims)?,
        parse("abandon", request.abandon)?,
    );
    if kept.len() + abandoned.len() > limits::CLIENT_RENEWAL_IDS_MAX {
        return Err(Problem::invalid(format!(
            "`claims` and `abandon` must have at most {} ids together; send several requests",
            limits::CLIENT_RENEWAL_IDS_MAX
        )));
    }
    Ok((kept, abandoned))
}

/// Checks a body that has no fields.
pub(crate) fn parse_empty(bytes: &[u8]) -> Result<(), Problem> {
    match bytes.is_empty() {
        true => Ok(()),
        false => parse_object(bytes),
    }
}

/// A validator's decision about a claim.
#[derive(Debug, Default, ToSchema)]
#[schema(as = ConsentRequest, example = json!({"approve": true, "reason": "backup is done"}))]
pub struct ConsentRequestBody {
    /// Whether you agree. One denial refuses the claim.
    #[schema(value_type = bool)]
    pub approve: Option<bool>,
    /// The reason, for the claimant.
    #[schema(nullable = false, max_length = 512)]
    pub reason: Option<String>,
}

json_object!(ConsentRequestBody { approve, reason });

/// Returns whether the validator agrees, and the reason.
pub(crate) fn parse_consent(bytes: &[u8]) -> Result<(bool, Arc<str>), Problem> {
    let request: ConsentRequestBody = parse_object(bytes)?;
    let reason = request.reason.unwrap_or_default();
    if reason.len() > limits::REASON_BYTES_MAX {
        return Err(Problem::invalid(format!(
            "`reason` must have at most {} bytes",
            limits::REASON_BYTES_MAX
        )));
    }
    match request.approve {
        Some(approves) => Ok((approves, reason.into())),
        None => Err(Problem::invalid("`approve` is missing")),
    }
}

/// Checks that a number, if there is one, is within its bounds.
pub(crate) fn number_in(
    field: &str,
    number: Option<WholeNumber>,
    (min, max): (u64, u64),
) -> Result<Option<u64>, Problem> {
    match number {
        Some(WholeNumber(number)) if !(min..=max).contains(&number) => Err(Problem::invalid(
            format!("`{field}` must be between {min} and {max}, not {number}"),
        )),
        number => Ok(number.map(|WholeNumber(number)| number)),
    }
}

/// Checks the length of a `value`.
pub(crate) fn check_value(value: Option<String>) -> Result<Option<Arc<str>>, Problem> {
    match value {
        Some(value) if value.len() > limits::VALUE_BYTES_MAX => Err(Problem::invalid(format!(
            "`value` must have at most {} bytes",
            limits::VALUE_BYTES_MAX
        ))),
        value => Ok(value.map(Arc::from)),
    }
}
