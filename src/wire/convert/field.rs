//! How numbers, texts, names and lists are stored in the fields of messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::error::{
    ConvertError, ConvertResult, FieldProblem, invalid, parse_claim_id, parse_lock_name,
    parse_owner_id, parse_token, require,
};
use sidelock_table::id::{
    ClaimId, ClaimRef, DelayNumber, Generation, LockName, OwnerId, RenewalNumber, Revision, Seq,
    SessionId, SessionKey, Token,
};
use sidelock_table::team::{Team, TeamClaimId};

/// A value that a message stores as `Wire`: the type of one field, or a tuple for several.
pub trait Field<Wire>: Sized {
    fn encode(&self) -> Wire;

    /// `field` is `Message.field`, for the error.
    fn decode(field: &'static str, wire: Wire) -> Result<Self, ConvertError>;
}

/// Implements [`Field`] from its two functions, written as closures.
#[macro_export]
macro_rules! fields {
    ($($type:ty as $wire:ty: |$value:pat_param| $encode:expr, |$field:pat_param, $raw:pat_param| $decode:expr;)+) => {$(
        impl $crate::convert::field::Field<$wire> for $type {
            #[inline]
            fn encode(&self) -> $wire {
                let $value = self;
                $encode
            }

            #[inline]
            fn decode($field: &'static str, $raw: $wire) -> $crate::convert::error::ConvertResult<Self> {
                $decode
            }
        }
    )+};
}
pub(super) use fields;

fields! {
    bool as bool: |flag| *flag, |_, flag| Ok(flag);
    u32 as u32: |number| *number, |_, number| Ok(number);
    u64 as u64: |number| *number, |_, number| Ok(number);
    u64 as Option<u64>: |number| Some(*number), |field, number| require(field, number);
    String as String: |text| text.clone(), |_, text| Ok(text);
    Arc<str> as String: |text| String::from(&**text), |_, text| Ok(text.into());
    Team as String: |team| String::from(&*team.0), |_, text| Ok(decode_team(text));
    TeamClaimId as (String, String):
        |key| (key.id.encode(), key.team.encode()),
        |field, (id, team)| Ok(Self { id: Field::decode(field, id)?, team: decode_team(team) });
    BTreeMap<String, String> as Self: |pairs| pairs.clone(), |_, pairs| Ok(pairs);

    DelayNumber as u64: |number| number.0, |_, raw| Ok(Self(raw));
    Generation as u32: |number| number.0, |_, raw| Ok(Self(raw));
    RenewalNumber as u64: |number| number.0, |_, raw| Ok(Self(raw));
    Revision as u64: |number| number.0, |_, raw| Ok(Self(raw));
    Seq as u64: |number| number.0, |_, raw| Ok(Self(raw));
    SessionId as u64: |number| number.0, |_, raw| Ok(Self(raw));
    Token as u64: |token| token.get(), |field, raw| parse_token(field, raw);

    ClaimId as String: |id| id.as_str().to_owned(), |field, text| parse_claim_id(field, &text);
    LockName as String: |name| name.as_str().to_owned(), |field, text| parse_lock_name(field, &text);
    OwnerId as String: |owner| owner.stored().to_owned(), |field, text| parse_owner_id(field, &text);

    ClaimRef as (u64, u64):
        |claim| (claim.session.0, claim.seq.0),
        |_, (session, seq)| Ok(Self { session: SessionId(session), seq: Seq(seq) });
    SessionKey as Vec<u8>:
        |key| key.0.to_be_bytes().to_vec(),
        |field, bytes| match bytes.try_into() {
            Ok(bytes) => Ok(Self(u128::from_be_bytes(bytes))),
            Err(_) => invalid(field, FieldProblem::Length),
        };
}

impl<T: Field<W>, W> Field<Option<W>> for Option<T> {
    fn encode(&self) -> Option<W> {
        self.as_ref().map(T::encode)
    }

    fn decode(field: &'static str, wire: Option<W>) -> ConvertResult<Self> {
        match wire {
            Some(wire) => Ok(Some(T::decode(field, wire)?)),
            None => Ok(None),
        }
    }
}

impl<T: Field<W>, W> Field<W> for Box<T> {
    fn encode(&self) -> W {
        T::encode(self)
    }

    fn decode(field: &'static str, wire: W) -> ConvertResult<Self> {
        T::decode(field, wire).map(Box::new)
    }
}

impl<T: Field<W>, W> Field<Vec<W>> for Vec<T> {
    fn encode(&self) -> Vec<W> {
        self.iter().map(T::encode).collect()
    }

    fn decode(field: &'static str, list: Vec<W>) -> ConvertResult<Self> {
        list.into_iter().map(|it| T::decode(field, it)).collect()
    }
}

impl<T: Field<W>, W> Field<Vec<W>> for Arc<[T]> {
    fn encode(&self) -> Vec<W> {
        self.iter().map(T::encode).collect()
    }

    fn decode(field: &'static str, list: Vec<W>) -> ConvertResult<Self> {
        Vec::<T>::decode(field, list).map(Arc::from)
    }
}

/// An `Option` in a field that is not optional: `None` is 0 or the empty text.
pub mod zero_if_none {
    use crate::convert::error::ConvertResult;
    use crate::convert::field::Field;

    pub fn encode<T: Field<W>, W: Default>(value: &Option<T>) -> W {
        value.as_ref().map(T::encode).unwrap_or_default()
    }

    pub fn decode<T: Field<W>, W: Default + PartialEq>(
        field: &'static str,
        wire: W,
    ) -> ConvertResult<Option<T>> {
        match wire == W::default() {
            true => Ok(None),
            false => T::decode(field, wire).map(Some),
        }
    }
}

/// The number of items in a page. A node corrects one that is out of range.
pub mod page_limit {
    use crate::convert::error::ConvertResult;
    use sidelock_table::views::locks::PAGE_MAX;

    pub fn encode(limit: &usize) -> u32 {
        u32::try_from(*limit).unwrap_or(u32::MAX)
    }

    pub fn decode(_: &'static str, limit: u32) -> ConvertResult<usize> {
        Ok((limit as usize).clamp(1, PAGE_MAX))
    }
}

/// A duration in milliseconds.
pub mod millis {
    use std::time::Duration;

    use crate::convert::error::ConvertResult;

    pub fn encode(span: &Duration) -> u64 {
        sidelock_table::duration::millis(*span)
    }

    pub fn decode(_: &'static str, millis: u64) -> ConvertResult<Duration> {
        Ok(Duration::from_millis(millis))
    }
}

/// A duration in microseconds.
pub mod micros {
    use std::time::Duration;

    use crate::convert::error::ConvertResult;

    pub fn encode(span: &Duration) -> u64 {
        u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
    }

    pub fn decode(_: &'static str, micros: u64) -> ConvertResult<Duration> {
        Ok(Duration::from_micros(micros))
    }
}

/// The empty team needs no allocation.
pub(super) fn decode_team(text: String) -> Team {
    match text.is_empty() {
        true => Team::default(),
        false => Team(text.into()),
    }
}
