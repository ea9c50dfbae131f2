//! Consent: rules, votes and claims that await it.

use crate::{convert_enum, convert_struct, v1};
use sidelock_table::command::{ConsentRule, ConsentVote};
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::reply::VoteReply;

convert_struct!(ConsentRule <=> v1::ConsentRule { validators, needed, within_ms });

convert_struct!(ConsentVote <=> v1::ConsentVote { claim_id, identity, approves, reason });

convert_enum!(VoteReply <=> v1::VoteOutcome, else Range {
    Counted,
    UnknownClaim,
    NotValidator,
    OwnClaim,
    AlreadyVoted,
});

convert_struct!(PendingConsent <=> v1::PendingConsent {
    claim: session + seq,
    take,
    team,
    claimant,
    rule,
    quota_prefixes,
    given,
    since,
    changed_at,
});
