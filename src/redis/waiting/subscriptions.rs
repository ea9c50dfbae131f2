//! The subscriptions of one connection. Messages are made when the connection can send them, so none pile up.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{BoxStream, SelectAll, StreamExt};
use tokio::sync::broadcast;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::watchers::Watchers;
use crate::connections::caller::Caller;
use crate::libraries::{redisson, spring};
use crate::protocol::reply::Reply;
use crate::transactions::executor::error_reply;
use sidelock_config::limits::{REDIS_SUBSCRIPTIONS_MAX, REDIS_WATCHED_LOCKS_MAX};
use sidelock_platform::memory_budget::Reservation;
use sidelock_sidecar::service::Unavailable;
use sidelock_table::id::LockName;

/// A subscription or a further watch of it, without the names.
const WATCH_BYTES: usize = 2 * 1_024;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Topic {
    is_pattern: bool,
    name: String,
}

struct Subscription {
    /// Channels have no database, so this is the prefix of the connection when it subscribed.
    prefix: Arc<str>,
    /// The lock that a channel names. Other locks are watched from a refusal until they are free once.
    named_lock: Option<LockName>,
    /// The subscription has reserved the memory for the watch of its named lock.
    watches: BTreeMap<LockName, (DropGuard, Option<Reservation>)>,
    _memory: Reservation,
}

pub struct Subscriptions {
    watchers: Arc<Watchers>,
    topics: BTreeMap<Topic, Subscription>,
    free_locks: SelectAll<BoxStream<'static, (Topic, LockName)>>,
    refusals: Option<broadcast::Receiver<LockName>>,
}

impl Topic {
    fn new(command: &str, name: &[u8]) -> Self {
        Self {
            is_pattern: command.starts_with('P'),
            name: String::from_utf8_lossy(name).into_owned(),
        }
    }

    /// The name is kept several times, and contains that of a lock.
    fn watch_bytes(&self) -> usize {
        WATCH_BYTES + 4 * self.name.len()
    }

    /// The registry of Spring Integration whose locks the topic is about.
    fn registry(&self) -> Option<&str> {
        match self.is_pattern {
            true => spring::registry_of_pattern(&self.name),
            // The name of one of Redisson's locks can end like Spring's channel.
            false if redisson::key_of_channel(&self.name).is_some() => None,
            false => spring::registry_of_channel(&self.name),
        }
    }

    /// Refuses all topics that are not about locks.
    fn named_lock(&self, caller: &Caller) -> Result<Option<LockName>, Reply> {
        let name = &self.name;
        if let Some(registry) = self.registry() {
            return caller.lock_name(registry.as_bytes()).map(|_| None);
        }
        let key = redisson::key_of_channel(name).filter(|_| !self.is_pattern);
        let key = key.ok_or_else(|| {
            Reply::unsupported(format_args!("{name:?} is not the channel of a lock"))
        })?;
        caller.lock_name(key).map(Some)
    }

    /// The message that a key is free. `None` if the topic is not about the key.
    fn message(&self, key: &str) -> Option<Reply> {
        let name = self.name.as_str();
        let push = |parts: &[&str]| Reply::Push(parts.iter().copied().map(Reply::text).collect());
        if let Some(registry) = self.registry() {
            return spring::has_key(registry, key).then(|| match self.is_pattern {
                true => push(&["pmessage", name, &spring::channel_of(registry, key), key]),
                false => push(&["message", name, key]),
            });
        }
        let is_about_key = name.contains(key) && redisson::channel_of(key) == name;
        is_about_key.then(|| push(&["message", name, redisson::UNLOCK_MESSAGE]))
    }
}

impl Subscription {
    fn message(&self, topic: &Topic, lock: &LockName) -> Option<Reply> {
        topic.message(lock.as_str().strip_prefix(&*self.prefix)?)
    }
}

impl Subscriptions {
    pub fn new(watchers: Arc<Watchers>) -> Self {
        Self {
            watchers,
            topics: BTreeMap::new(),
            free_locks: SelectAll::new(),
            refusals: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Runs `SUBSCRIBE` or `PSUBSCRIBE`, for all names or for none.
    pub fn subscribe(
        &mut self,
        caller: &Caller,
        command: &str,
        names: &[Bytes],
    ) -> Result<Reply, Reply> {
        let topics: Vec<_> = names.iter().map(|name| Topic::new(command, name)).collect();
        let locks: Result<Vec<_>, _> = topics.iter().map(|it| it.named_lock(caller)).collect();
        let new = topics
            .iter()
            .filter(|it| !self.topics.contains_key(it))
            .count();
        if self.topics.len() + new > REDIS_SUBSCRIPTIONS_MAX {
            return Err(Reply::error(format_args!(
                "a connection has at most {REDIS_SUBSCRIPTIONS_MAX} subscriptions"
            )));
        }
        let locks = locks?;
        let memory = topics
            .iter()
            .map(|it| self.watchers.reserve(it.watch_bytes()));
        let memory: Result<Vec<_>, _> = memory.collect();
        let memory = memory.map_err(|full| error_reply(Unavailable::MemoryFull(full).into()))?;
        let mut replies = Vec::new();
        for ((topic, named_lock), memory) in topics.into_iter().zip(locks).zip(memory) {
            self.refusals
                .get_or_insert_with(|| self.watchers.refusals());
            let locks = named_lock
                .clone()
                .map_or_else(|| self.watchers.wanted_locks(), |it| vec![it]);
            self.topics.entry(topic.clone()).or_insert(Subscription {
                prefix: caller.prefix.clone(),
                named_lock,
                watches: BTreeMap::new(),
                _memory: memory,
            });
            for lock in &locks {
                self.watch(&topic, lock);
            }
            replies.push(self.confirmation(command, Reply::text(topic.name)));
        }
        Ok(Reply::Several(replies))
    }

    /// Runs `UNSUBSCRIBE` or `PUNSUBSCRIBE`. No names stand for all.
    pub fn unsubscribe(&mut self, command: &str, names: &[Bytes]) -> Reply {
        let mut topics: Vec<_> = names.iter().map(|name| Topic::new(command, name)).collect();
        if names.is_empty() {
            let is_pattern = command.starts_with('P');
            topics.extend(
                self.topics
                    .keys()
                    .filter(|it| it.is_pattern == is_pattern)
                    .cloned(),
            );
        }
        let mut replies = Vec::new();
        for topic in topics {
            self.topics.remove(&topic);
            replies.push(self.confirmation(command, Reply::text(topic.name)));
        }
        if self.is_empty() {
            self.refusals = None;
            self.free_locks.clear();
        }
        match replies.is_empty() {
            true => self.confirmation(command, Reply::Null),
            false => Reply::Several(replies),
        }
    }

    fn confirmation(&self, command: &str, name: Reply) -> Reply {
        Reply::Push(vec![
            Reply::text(command.to_lowercase()),
            name,
            Reply::count(self.topics.len()),
        ])
    }

    /// Waits for the next message. Dropping the future loses none.
    pub async fn next_message(&mut self) -> Reply {
        loop {
            let Some(refusals) = &mut self.refusals else {
                return pending().await;
            };
            tokio::select! {
                Some((topic, lock)) = self.free_locks.next() => {
                    if let Some(message) = self.report_free(&topic, &lock) {
                        return message;
                    }
                }
                refused = refusals.recv() => match refused {
                    Ok(lock) => self.watch_wanted(&[lock]),
                    Err(_lagged) => self.watch_wanted(&self.watchers.wanted_locks()),
                },
            }
        }
    }

    fn report_free(&mut self, topic: &Topic, lock: &LockName) -> Option<Reply> {
        let subscription = self.topics.get_mut(topic)?;
        if subscription.named_lock.as_ref() != Some(lock) {
            subscription.watches.remove(lock);
        }
        subscription.message(topic, lock)
    }

    fn watch_wanted(&mut self, locks: &[LockName]) {
        for lock in locks {
            // A channel watches the lock that it names already. Only a name in braces can be another lock of the channel.
            let topics = self.topics.iter().filter(|(topic, subscription)| {
                (subscription.named_lock.is_none() || lock.as_str().ends_with('}'))
                    && subscription.message(topic, lock).is_some()
            });
            let topics: Vec<Topic> = topics.map(|(topic, _)| topic.clone()).collect();
            for topic in &topics {
                self.watch(topic, lock);
            }
        }
    }

    fn watch(&mut self, topic: &Topic, lock: &LockName) {
        let Some(subscription) = self.topics.get_mut(topic) else {
            return;
        };
        let is_full = subscription.watches.len() >= REDIS_WATCHED_LOCKS_MAX;
        if is_full
            || subscription.watches.contains_key(lock)
            || subscription.message(topic, lock).is_none()
        {
            return;
        }
        let is_further = subscription.named_lock.as_ref() != Some(lock);
        let memory = is_further.then(|| self.watchers.reserve(topic.watch_bytes()));
        let Ok(memory) = memory.transpose() else {
            return;
        };
        let end = CancellationToken::new();
        subscription
            .watches
            .insert(lock.clone(), (end.clone().drop_guard(), memory));
        let item = (topic.clone(), lock.clone());
        let free = self
            .watchers
            .when_free(lock.clone())
            .take_until(end.cancelled_owned());
        self.free_locks
            .push(free.map(move |()| item.clone()).boxed());
    }
}
