//! Checks whether the observed grants of one lock are linearizable.
//!
//! An exclusive grant needs a free lock and has a greater token than all earlier grants. Because tokens are unique,
//! only one order of the grants is possible, so the check takes linear time. A test compares it with stateright's
//! search over all orders.
//!
//! For shared claims and semaphores the check is weaker: of two incompatible claims, the one with the smaller token
//! must end before the other one is granted, and no more permits are held at once than there are.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Exclusive,
    Shared,
    /// One of `of` permits.
    Permit {
        of: usize,
    },
}

/// A granted claim. All times are in milliseconds of the same clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    pub mode: Mode,
    pub token: u64,
    /// When the app sent the request.
    pub requested_at: u64,
    /// When the response arrived.
    pub granted_at: u64,
    /// The claim certainly held until then: the app released it later, or had a promise until then.
    pub held_until: u64,
}

pub fn check(grants: &[Grant]) -> Result<(), String> {
    let (exclusive, others): (Vec<Grant>, Vec<Grant>) = grants
        .iter()
        .partition(|grant| grant.mode == Mode::Exclusive);
    check_exclusive(&exclusive)?;
    for one in &others {
        for other in &exclusive {
            let (first, second) = match one.token < other.token {
                true => (one, other),
                false => (other, one),
            };
            if first.held_until > second.granted_at || first.token == second.token {
                return Err(format!("{second:?} while this held: {first:?}"));
            }
        }
    }
    check_permits(&others)
}

/// At every grant, at most `of` permits may be held.
fn check_permits(grants: &[Grant]) -> Result<(), String> {
    for grant in grants {
        let Mode::Permit { of } = grant.mode else {
            continue;
        };
        let held = grants.iter().filter(|other| {
            other.granted_at <= grant.granted_at && grant.granted_at < other.held_until
        });
        let held = held.count();
        if held > of {
            return Err(format!("{grant:?} overlaps with too many others: {held}"));
        }
    }
    Ok(())
}

fn check_exclusive(grants: &[Grant]) -> Result<(), String> {
    let mut grants = grants.to_vec();
    grants.sort_by_key(|grant| grant.token);
    let mut free_from = 0;
    let mut before: Option<Grant> = None;
    for grant in grants {
        if before.is_some_and(|before| before.token == grant.token) {
            return Err(format!("a token given twice: {before:?}, {grant:?}"));
        }
        let at = grant.requested_at.max(free_from);
        if at > grant.granted_at {
            return Err(format!(
                "{grant:?} while this held, or out of order: {before:?}"
            ));
        }
        free_from = at.max(grant.held_until);
        before = Some(grant);
    }
    Ok(())
}
