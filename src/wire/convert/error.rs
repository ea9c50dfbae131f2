//! Conversion errors, and the checks that all conversions share.

use sidelock_table::id::{ClaimId, IdError, LockName, OwnerId, PRIORITY_MAX, SessionId, Token};

/// A message that is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed {field}: {problem}")]
pub struct ConvertError {
    /// `Message.field`, as in the schema.
    pub field: &'static str,
    /// The reason.
    pub problem: FieldProblem,
}

/// Why a field is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FieldProblem {
    /// The field is missing, or has a variant that this version does not know.
    #[error("missing or unknown")]
    Missing,
    /// Only a newer version of Sidelock knows what this means.
    #[error("is of a newer version of Sidelock")]
    Newer,
    /// A number out of range.
    #[error("out of range")]
    Range,
    /// A list or byte string of the wrong length.
    #[error("has the wrong length")]
    Length,
    /// Not a valid name or id.
    #[error("{0}")]
    Id(IdError),
}

/// The result of a conversion.
pub type ConvertResult<T> = Result<T, ConvertError>;

pub fn invalid<T>(field: &'static str, problem: FieldProblem) -> ConvertResult<T> {
    Err(ConvertError { field, problem })
}

pub fn require<T>(field: &'static str, value: Option<T>) -> ConvertResult<T> {
    value.ok_or(ConvertError {
        field,
        problem: FieldProblem::Missing,
    })
}

fn check_id<T>(field: &'static str, parsed: Result<T, IdError>) -> ConvertResult<T> {
    parsed.map_err(|error| ConvertError {
        field,
        problem: FieldProblem::Id(error),
    })
}

pub fn parse_lock_name(field: &'static str, text: &str) -> ConvertResult<LockName> {
    check_id(field, LockName::parse(text))
}

pub(super) fn parse_claim_id(field: &'static str, text: &str) -> ConvertResult<ClaimId> {
    check_id(field, ClaimId::parse(text))
}

pub(super) fn parse_owner_id(field: &'static str, text: &str) -> ConvertResult<OwnerId> {
    check_id(field, OwnerId::parse(text))
}

pub(super) fn parse_priority(field: &'static str, raw: u32) -> ConvertResult<u8> {
    match u8::try_from(raw) {
        Ok(priority) if priority <= PRIORITY_MAX => Ok(priority),
        Ok(_) | Err(_) => invalid(field, FieldProblem::Range),
    }
}

/// No session has the number 0.
pub(super) fn parse_session_id(field: &'static str, value: u64) -> ConvertResult<SessionId> {
    if value == 0 {
        return Err(ConvertError {
            field,
            problem: FieldProblem::Range,
        });
    }
    Ok(SessionId(value))
}

pub(crate) fn parse_token(field: &'static str, value: u64) -> ConvertResult<Token> {
    Token::new(value).ok_or(ConvertError {
        field,
        problem: FieldProblem::Range,
    })
}

pub(super) fn parse_tokens<C: FromIterator<Token>>(
    field: &'static str,
    values: Vec<u64>,
) -> ConvertResult<C> {
    values
        .into_iter()
        .map(|value| parse_token(field, value))
        .collect()
}

pub(super) fn encode_tokens(tokens: &[Token]) -> Vec<u64> {
    tokens.iter().map(|token| token.get()).collect()
}

/// Converts each element, and stops at the first error.
pub(crate) fn decode_all<A, B, C>(list: Vec<A>) -> ConvertResult<C>
where
    B: TryFrom<A, Error = ConvertError>,
    C: FromIterator<B>,
{
    list.into_iter().map(B::try_from).collect()
}

/// Encodes each element.
pub(crate) fn encode_all<'a, A, B>(list: &'a [A]) -> Vec<B>
where
    B: From<&'a A>,
{
    list.iter().map(B::from).collect()
}
