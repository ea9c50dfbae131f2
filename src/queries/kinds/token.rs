//! Whether a fencing token is current.

use crate::name_prefix::NamePrefix;
use crate::query::{Access, Profile, Query, QuerySource};
use sidelock_table::id::{LockName, Token};
use sidelock_table::views::locks::{Consistency, TokenStatus};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::{convert_struct, v1};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifyToken {
    pub name: LockName,
    pub token: Token,
}

convert_struct!(VerifyToken <=> v1::Verify { name, token });

impl Query for VerifyToken {
    type Output = TokenStatus;
    type Reply = v1::Verified;

    fn profile(&self) -> Profile<'_> {
        Profile {
            // A resource that checks tokens needs no more rights than the apps that send them.
            access: Access::ReadOrClaim(self.name.as_str()),
            // A stale answer would be useless.
            consistency: Some(Consistency::Linearizable),
            ..Profile::of_lock(&self.name)
        }
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        self.name = prefix.add(&self.name).ok()?;
        Some(self)
    }

    fn run(&self, source: &dyn QuerySource, _visible: &NameFilter) -> Self::Output {
        source.read(|table| table.verify_token(&self.name, self.token))
    }

    fn shorten(_reply: &mut Self::Reply) {}

    fn strip_prefix(_output: &mut Self::Output, _prefix: &NamePrefix) {}

    fn merge(&self, one: Self::Output, _other: Self::Output) -> Self::Output {
        one
    }
}
