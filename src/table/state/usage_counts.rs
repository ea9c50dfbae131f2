//! The sums that `usage.rs` keeps in the table.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::collections::shares::Shares;

/// The live claims of one identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IdentityUsage {
    pub claims: u32,
    pub bytes: u64,
}

/// Derived from the claims.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Usage {
    /// Only identities that have claims.
    pub(crate) by_identity: BTreeMap<Arc<str>, IdentityUsage>,
    pub(crate) bytes_by_team: Shares,
}
