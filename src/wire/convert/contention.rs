//! Lock contention as a node reports it to a sidecar. All times are in microseconds.

use std::time::Duration;

use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_lock_name,
    require,
};
use crate::v1;
use sidelock_table::views::contention::{
    ContendedLock, ContentionTotals, ContentionView, FailedAttempts, TimeWindow, WaitSample,
};

pub(super) fn parse_window(word: &str) -> ConvertResult<TimeWindow> {
    match TimeWindow::parse(word) {
        Some(window) => Ok(window),
        None => invalid("Contention.window", FieldProblem::Missing),
    }
}

impl From<&ContentionView> for v1::Contention {
    fn from(view: &ContentionView) -> Self {
        Self {
            window: view.window.as_str().to_owned(),
            total: Some(v1::ContentionTotals {
                waited_us: to_micros(view.totals.wait_time),
                waits: view.totals.waits,
                holds: view.totals.holds,
                recalls: view.totals.recalls,
                refused_tries: view.totals.refused_tries,
            }),
            locks: encode_all(&view.locks),
        }
    }
}

impl TryFrom<v1::Contention> for ContentionView {
    type Error = ConvertError;

    fn try_from(message: v1::Contention) -> ConvertResult<Self> {
        let total = require("Contention.total", message.total)?;
        Ok(Self {
            window: parse_window(&message.window)?,
            totals: ContentionTotals {
                wait_time: Duration::from_micros(total.waited_us),
                waits: total.waits,
                holds: total.holds,
                recalls: total.recalls,
                refused_tries: total.refused_tries,
            },
            locks: decode_all(message.locks)?,
        })
    }
}

impl From<&ContendedLock> for v1::ContendedLock {
    fn from(lock: &ContendedLock) -> Self {
        Self {
            name: lock.name.to_string(),
            waited_us: to_micros(lock.wait_time),
            overcount_us: to_micros(lock.overcount),
            waits: lock.waits,
            longest_us: to_micros(lock.longest_wait),
            waiters: lock.waiters,
            waiters_max: lock.peak_waiters,
            holds: lock.holds,
            held_us: to_micros(lock.hold_time),
            recalls: lock.recalls,
            refused_tries: lock.refused_tries,
            samples: encode_all(&lock.samples),
        }
    }
}

impl TryFrom<v1::ContendedLock> for ContendedLock {
    type Error = ConvertError;

    fn try_from(lock: v1::ContendedLock) -> ConvertResult<Self> {
        Ok(Self {
            name: parse_lock_name("ContendedLock.name", &lock.name)?,
            wait_time: Duration::from_micros(lock.waited_us),
            overcount: Duration::from_micros(lock.overcount_us),
            waits: lock.waits,
            longest_wait: Duration::from_micros(lock.longest_us),
            waiters: lock.waiters,
            peak_waiters: lock.waiters_max,
            holds: lock.holds,
            hold_time: Duration::from_micros(lock.held_us),
            recalls: lock.recalls,
            refused_tries: lock.refused_tries,
            samples: lock.samples.into_iter().map(WaitSample::from).collect(),
        })
    }
}

impl From<&WaitSample> for v1::WaitSample {
    fn from(sample: &WaitSample) -> Self {
        Self {
            claim_id: sample.claim_id.to_string(),
            owner: sample.owner.to_string(),
            identity: sample.identity.to_string(),
            waited_us: to_micros(sample.wait_time),
            blocked_by: sample.blocked_by.as_deref().map(str::to_owned),
            trace_id: sample.trace_id.to_string(),
            ago_us: to_micros(sample.ended_ago),
        }
    }
}

impl From<v1::WaitSample> for WaitSample {
    fn from(sample: v1::WaitSample) -> Self {
        Self {
            claim_id: sample.claim_id.into(),
            owner: sample.owner.into(),
            identity: sample.identity.into(),
            wait_time: Duration::from_micros(sample.waited_us),
            blocked_by: sample.blocked_by.map(Into::into),
            trace_id: sample.trace_id.into(),
            ended_ago: Duration::from_micros(sample.ago_us),
        }
    }
}

impl From<&FailedAttempts> for v1::FailedAttempts {
    fn from(attempts: &FailedAttempts) -> Self {
        Self {
            lock: Some((&attempts.lock).into()),
            info: Some((&attempts.info).into()),
            series: attempts.series,
            refused_tries: attempts.refused_tries,
            duration_us: to_micros(attempts.duration),
            ago_us: to_micros(attempts.ended_ago),
        }
    }
}

impl TryFrom<v1::FailedAttempts> for FailedAttempts {
    type Error = ConvertError;

    fn try_from(attempts: v1::FailedAttempts) -> ConvertResult<Self> {
        Ok(Self {
            lock: require("FailedAttempts.lock", attempts.lock)?.try_into()?,
            info: require("FailedAttempts.info", attempts.info)?.try_into()?,
            series: attempts.series,
            refused_tries: attempts.refused_tries,
            duration: Duration::from_micros(attempts.duration_us),
            ended_ago: Duration::from_micros(attempts.ago_us),
        })
    }
}

fn to_micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
