//! How far the grant of a durable claim has come on its way to the app.

use crate::id::RenewalNumber;

/// The stage of a grant. It is stored and sent as the number of the lease's last renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantStage {
    /// The claim waits, or its sidecar has not confirmed the grant. No app knows of a grant, and the claim ends with its
    /// session.
    Unconfirmed = 0,
    /// The sidecar knows of the grant, and the claim outlives its session. The app may not have read the grant.
    Confirmed = 1,
    /// The lease has changed since the confirmation, so an app may rely on it. Only the table knows whether the changes
    /// were mere repetitions: see [`super::lease::Lease::can_be_given_back`].
    InUse = 2,
}

impl GrantStage {
    pub const fn of(last_renewal: RenewalNumber) -> Self {
        match last_renewal.0 {
            0 => Self::Unconfirmed,
            1 => Self::Confirmed,
            _ => Self::InUse,
        }
    }

    /// The number with which a lease enters this stage.
    pub const fn first_renewal(self) -> RenewalNumber {
        RenewalNumber(self as u64)
    }

    /// Whether an app may have learned of the grant.
    pub fn is_confirmed(self) -> bool {
        self != Self::Unconfirmed
    }

    /// Whether the sidecar that took the claim may still undo it.
    pub fn can_be_given_back(self) -> bool {
        self != Self::InUse
    }
}
