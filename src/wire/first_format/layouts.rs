//! Maps the fields of the first format to today's. Messages and fields have today's names here.
//!
//! The first format has no `ClaimInfo`: each message has id, owner, priority and trace id as fields of its own.

use super::renumber::FieldChange::{Both, Inside, To};
use super::renumber::Layout;

// The fields of `ClaimInfo`.
const CLAIM_ID: u32 = 1;
const OWNER: u32 = 2;
const PRIORITY: u32 = 3;
const TRACE_ID: u32 = 4;

/// The message that describes a local claim. It has no priority.
const CLAIM_INFO: Layout = &[(3, To(&[TRACE_ID]))];

pub(super) const BATCH: Layout = &[(1, Inside(COMMAND))];
const COMMAND: Layout = &[(4, Inside(OPERATION))];
const OPERATION: Layout = &[
    (5, Inside(ACQUIRE)),
    (9, Inside(DELEGATE)),
    (10, Inside(DELEGATION_RETURN)),
    (11, Inside(REPORT_IN_USE)),
    (13, Inside(REASSIGN_WAITER)),
];
const ACQUIRE: Layout = &[
    (1, To(&[1, CLAIM_ID])),
    (2, To(&[1, OWNER])),
    (3, To(&[2])), // locks
    (4, To(&[3])), // wait
    (5, To(&[1, PRIORITY])),
    (6, To(&[4])), // metadata
    (7, To(&[5])), // value
    (8, To(&[1, TRACE_ID])),
];
const DELEGATE: Layout = &[(1, Inside(ACQUIRE))];
const DELEGATION_RETURN: Layout = &[(5, Inside(RETAINED_CLAIM)), (6, Inside(ENDED_CLAIM))];
const RETAINED_CLAIM: Layout = &[
    (1, Inside(CLAIM_INFO)),
    (4, To(&[1, PRIORITY])),
    (5, To(&[4])), // metadata
    (6, To(&[5])), // permits
    (7, To(&[6])), // limit
];
const ENDED_CLAIM: Layout = &[(1, Inside(CLAIM_INFO))];
const REPORT_IN_USE: Layout = &[(2, Inside(CLAIM_INFO))];
const REASSIGN_WAITER: Layout = &[(2, Inside(CLAIM_INFO)), (3, To(&[2, PRIORITY]))];

pub(super) const CLAIM: Layout = &[
    (1, To(&[1, CLAIM_ID])),
    (2, To(&[1, OWNER])),
    (3, To(&[2])), // locks
    (4, To(&[1, PRIORITY])),
    (5, To(&[3])), // metadata
    (6, To(&[4])), // value
    (7, To(&[1, TRACE_ID])),
    (8, To(&[5])), // waiting
    (9, To(&[6])), // holding
];

pub(super) const DELEGATION_STATE: Layout = &[(2, Inside(GRANTED_DELEGATION))];
const GRANTED_DELEGATION: Layout = &[(3, Inside(CLAIM_INFO))];

pub(super) const OPERATION_REPLY: Layout = &[(3, Inside(QUEUED)), (4, Inside(REFUSAL))];
const QUEUED: Layout = &[(3, Inside(CLAIM_SUMMARY))];
const REFUSAL: Layout = &[(1, Inside(HELD)), (3, Inside(DEADLOCK))];
const HELD: Layout = &[(2, Inside(CLAIM_SUMMARY))];
const DEADLOCK: Layout = &[(1, Inside(WAIT_EDGE))];
const WAIT_EDGE: Layout = &[(2, Inside(CLAIM_SUMMARY)), (3, Inside(CLAIM_SUMMARY))];
const CLAIM_SUMMARY: Layout = &[
    (3, To(&[3, CLAIM_ID])),
    (4, To(&[3, OWNER])),
    (5, To(&[4])), // identity
    (6, To(&[3, TRACE_ID])),
];

pub(super) const HISTORY_RECORD: Layout = &[
    (4, Inside(CLAIM_SUMMARY)),
    (5, To(&[4, 3, TRACE_ID])),
    (6, To(&[5])), // queued
    (7, To(&[6])), // granted
    (8, To(&[7])), // ended
    (9, Both(8, HISTORY_LEFT_QUEUE)),
    (10, Both(9, DEADLOCK)),
    (11, To(&[10])), // break_requested
];
const HISTORY_LEFT_QUEUE: Layout = &[(2, Inside(WAIT_EDGE))];

pub(super) const STATE_RECORD: Layout = &[(3, Inside(STATE_CLAIM))];
const STATE_CLAIM: Layout = &[(1, Inside(ACQUIRE))];
