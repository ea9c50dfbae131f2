//! Whether a fencing token is current.

use crate::name_prefix::NamePrefix;
use crate::query::{Access, Query, QuerySource, Scope};
use sidelock_table::id::{LockName, Token};
use sidelock_table::views::locks::{Consistency, TokenStatus};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::{ConvertResult, parse_lock_name, parse_token};
use sidelock_wire::v1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifyToken {
    pub name: LockName,
    pub token: Token,
}

impl Query for VerifyToken {
    type Output = TokenStatus;
    type Request = v1::Verify;
    type Reply = v1::Verified;

    fn scope(&self) -> Scope<'_> {
        Scope::Lock(&self.name)
    }

    /// A stale answer would be useless.
    fn consistency(&self, _requested: Consistency) -> Consistency {
        Consistency::Linearizable
    }

    fn items_max(&self) -> Option<usize> {
        None
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        self.name = prefix.add(&self.name).ok()?;
        Some(self)
    }

    fn encode(&self) -> Self::Request {
        v1::Verify {
            name: self.name.to_string(),
            token: self.token.get(),
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        Ok(Self {
            name: parse_lock_name("Verify.name", &request.name)?,
            token: parse_token("Verify.token", request.token)?,
        })
    }

    /// A resource that checks tokens needs no more rights than the apps that send them.
    fn access(&self) -> Access<'_> {
        Access::ReadOrClaim(self.name.as_str())
    }

    fn run(&self, source: &dyn QuerySource, _visible: &NameFilter) -> Self::Output {
        source.read(|table| table.verify_token(&self.name, self.token))
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        output.into()
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        reply.try_into()
    }

    fn shows_local_grants(&self) -> bool {
        true
    }

    fn strip_prefix(_output: &mut Self::Output, _prefix: &NamePrefix) {}

    fn merge(&self, one: Self::Output, _other: Self::Output) -> Self::Output {
        one
    }
}
