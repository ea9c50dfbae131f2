//! JSON of operations on locks: the check of a fencing token, and the break of a lock.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::json_object;
use crate::json_object::{WholeNumber, parse_object};
use sidelock_config::limits;
use sidelock_table::id::{LockName, TOKEN_MAX, Token};
use sidelock_table::views::locks::{BreakAnswer, TokenStatus};
use sidelock_views::locks::requested_break_text;
use sidelock_views::problem::Problem;

/// Checks whether a fencing token is still valid.
#[derive(Debug, Default, ToSchema)]
#[schema(as = VerifyRequest, example = json!({"token": 42}))]
pub struct VerifyRequestBody {
    /// The fencing token.
    #[schema(value_type = u64, minimum = 1, maximum = 9007199254740991_i64)]
    pub token: Option<WholeNumber>,
}

json_object!(VerifyRequestBody { token });

/// Returns the fencing token to check.
pub(crate) fn parse_verify(bytes: &[u8]) -> Result<Token, Problem> {
    let request: VerifyRequestBody = parse_object(bytes)?;
    let Some(WholeNumber(token)) = request.token else {
        return Err(Problem::invalid("`token` is missing"));
    };
    Token::new(token)
        .ok_or_else(|| Problem::invalid(format!("`token` must be between 1 and {TOKEN_MAX}")))
}

/// Takes a lock away from its holders.
#[derive(Debug, Default, ToSchema)]
#[schema(as = BreakRequest, example = json!({"reason": "host is gone", "force": false}))]
pub struct BreakRequestBody {
    /// The reason. The lock's history records it.
    #[schema(value_type = String, min_length = 1, max_length = 512)]
    pub reason: Option<String>,
    /// Free the lock at once, although the old holder may still be working.
    #[schema(nullable = false)]
    pub force: Option<bool>,
}

json_object!(BreakRequestBody { reason, force });

/// Returns the reason, and whether to use force.
pub(crate) fn parse_break(bytes: &[u8]) -> Result<(Arc<str>, bool), Problem> {
    let request: BreakRequestBody = parse_object(bytes)?;
    match request.reason {
        Some(reason) if (1..=limits::REASON_BYTES_MAX).contains(&reason.len()) => {
            Ok((reason.into(), request.force.unwrap_or(false)))
        }
        Some(_) => Err(Problem::invalid(format!(
            "`reason` must have 1 to {} bytes",
            limits::REASON_BYTES_MAX
        ))),
        None => Err(Problem::invalid("`reason` is missing")),
    }
}

/// Whether a fencing token is still valid.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TokenStatus)]
pub struct VerifyResultBody<'a> {
    /// Whether the lock has had no incompatible grant since this token.
    pub current: bool,
    /// Whether the claim with this token holds the lock now.
    pub held: bool,
    /// The latest fencing token of this lock; absent if the cluster remembers none. For a shared lock, a semaphore or a lock in a
    /// turn, a sidecar with a delegation may have issued a later one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = 42)]
    pub newest: Option<u64>,
    /// Open enum: normal, jeopardy, read-only.
    #[schema(example = "normal")]
    pub sidelock_mode: &'a str,
}

impl VerifyResultBody<'_> {
    pub(crate) fn new(view: TokenStatus, mode: &'static str) -> Self {
        Self {
            current: view.is_current,
            held: view.is_held,
            newest: view.newest_token.map(Token::get),
            sidelock_mode: mode,
        }
    }
}

/// The result of a break.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = BreakResult)]
pub struct BreakResultBody<'a> {
    /// The name of the lock.
    pub name: &'a str,
    /// Open enum: not-held, freed, asked.
    #[schema(example = "freed")]
    pub outcome: &'a str,
    /// Whether the old holder may still be working, because it does not know yet that it has lost the lock.
    pub old_holder_may_still_act: bool,
    /// The result, as a sentence.
    pub detail: Cow<'static, str>,
    /// Open enum: normal, jeopardy, read-only.
    #[schema(example = "normal")]
    pub sidelock_mode: &'a str,
}

impl<'a> BreakResultBody<'a> {
    pub(crate) fn new(
        name: &'a LockName,
        answer: BreakAnswer,
        force: bool,
        mode: &'static str,
    ) -> Self {
        let (outcome, old_holder_may_still_act, detail) = match answer {
            BreakAnswer::NotHeld => ("not-held", false, "nobody held the lock".into()),
            BreakAnswer::Freed if force => (
                "freed",
                true,
                "the lock is free, but the old holder may still be working until its sidecar learns of \
                 the break or its session ends; until then, only the fencing token protects the resource"
                    .into(),
            ),
            BreakAnswer::Freed => ("freed", false, "the lock is free".into()),
            BreakAnswer::Requested { lease_left } => {
                ("asked", true, requested_break_text(lease_left))
            }
        };
        Self {
            name: name.as_str(),
            outcome,
            old_holder_may_still_act,
            detail,
            sidelock_mode: mode,
        }
    }
}
