//! `BLPOP`, which waits until a lock is free.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::watchers::Watchers;
use crate::connections::caller::Caller;
use crate::libraries::python_redis_lock::{SIGNAL, key_of_list};
use crate::pipeline::ticket::Ticket;
use crate::protocol::arguments::parse_float;
use crate::protocol::reply::Reply;
use sidelock_config::limits::REDIS_BLOCKED_CLIENTS_MAX;

/// Longer waits have no end. Timers overflow near the greatest duration.
const TIMEOUT_SECONDS_MAX: f64 = 1e9;

/// Returns the later reply. The client uses one of `places` until then.
pub fn block(
    watchers: &Arc<Watchers>,
    places: &Arc<Semaphore>,
    caller: &Caller,
    ticket: Ticket,
    arguments: &[Bytes],
) -> Result<BoxFuture<'static, Reply>, Reply> {
    let list = arguments[0].clone();
    let key = key_of_list(&list).filter(|_| arguments.len() == 2);
    let key = key.ok_or_else(|| {
        Reply::unsupported("BLPOP needs one list, with the name lock-signal:NAME")
    })?;
    let seconds = parse_float(&arguments[1]).filter(|it| *it >= 0.0);
    let seconds = seconds.ok_or_else(|| Reply::error("timeout is negative or not a number"))?;
    let wait = match seconds > 0.0 && seconds < TIMEOUT_SECONDS_MAX {
        true => Duration::from_secs_f64(seconds),
        false => Duration::MAX,
    };
    let Ok(place) = places.clone().try_acquire_owned() else {
        return Err(Reply::error(format_args!(
            "at most {REDIS_BLOCKED_CLIENTS_MAX} clients can wait in BLPOP"
        )));
    };
    let (watchers, lock) = (watchers.clone(), caller.lock_name(&key)?);
    Ok(Box::pin(async move {
        let _place = place;
        ticket.await_all().await;
        let mut free = watchers.when_free(lock);
        match timeout(wait, free.next()).await {
            Ok(_) => Reply::Array(vec![Reply::Bulk(list), Reply::text(SIGNAL)]),
            Err(_elapsed) => Reply::NullArray,
        }
    }))
}
