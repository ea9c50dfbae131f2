//! Limits the connections of a listener, and decides which one to close when all slots are taken.
//!
//! A full listener closes an idle connection, preferably one that has not been used for long. If all connections are busy,
//! new ones get reserved slots, in which only urgent requests such as health probes are answered. When the reserve is full
//! too, its oldest connection is closed. So probes get an answer however busy the listener is, and no request in a normal slot
//! is interrupted to make room. A listener also counts as full if the memory budget has no room for another connection.
//!
//! Connections that carry renewals are spared. One of them can keep thousands of locks alive, and in a crowd of new connections its
//! replacement would often be closed before it has a response.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::memory_budget::{MemoryBudget, MemoryUse, Priority, Reservation};

/// Connections that are checked in the search for an idle one. The next search continues with the others.
const EVICTION_SCAN_MAX: usize = 1_024;
/// Reserved slots of a listener that answers probes.
pub const PROBE_RESERVE: usize = 32;
/// Slots that lack memory join the reserve up to this size, so that a burst of connections gets its refusals.
const RESERVE_MAX: usize = 128;
/// Sockets for connections that are asked to close and have not closed yet.
const CLOSING_MAX: usize = 32;
/// Connections for renewals are spared while they are at most this part of the normal slots, or of the reserve.
const SPARED_DIVISOR: usize = 4;

/// The slots of one listener. Clones share them.
#[derive(Debug, Clone)]
pub struct ConnectionLimit(Arc<SharedLimit>);

#[derive(Debug)]
struct SharedLimit {
    normal_max: usize,
    reserve_max: usize,
    /// A connection cannot be closed to make room until this many others have arrived: its first request may be on its way.
    protected_arrivals: u64,
    /// One permit for each open socket, including those that are about to close.
    sockets: Arc<Semaphore>,
    open: Mutex<OpenConnections>,
    memory: MemoryBudget,
    connection_bytes: usize,
}

/// The connections that have not been asked to close, by number.
#[derive(Debug, Default)]
struct OpenConnections {
    last_number: u64,
    /// How many connections have arrived since the start.
    arrivals: u64,
    normal: BTreeMap<u64, Arc<SlotState>>,
    reserve: BTreeMap<u64, Arc<SlotState>>,
}

#[derive(Debug, Default)]
struct SlotState {
    /// The key in [`OpenConnections`]. A connection that was checked and stays gets a new one. Guarded by the same mutex.
    number: AtomicU64,
    /// The value of `arrivals` when this connection arrived.
    arrival: u64,
    busy: AtomicBool,
    /// Whether a request has finished since the last search for an idle connection.
    recently_used: AtomicBool,
    /// Whether the latest request is a renewal.
    renews: AtomicBool,
    close_requested: AtomicBool,
    waker: AtomicWaker,
}

/// The slot of one connection. Dropping it frees the slot.
#[derive(Debug)]
pub struct ConnectionSlot {
    limit: ConnectionLimit,
    state: Arc<SlotState>,
    in_reserve: bool,
    _socket: OwnedSemaphorePermit,
    _memory: Reservation,
}

/// Marks a connection as busy until it is dropped.
#[derive(Debug)]
pub struct BusySlot(Arc<SlotState>);

impl ConnectionLimit {
    /// `sockets` is the limit for all connections, of which `reserve` are for probes.
    pub fn new(sockets: usize, reserve: usize) -> Self {
        Self::with_budget(sockets, reserve, MemoryBudget::default(), 0)
    }

    /// As [`Self::new`]. Each connection takes `connection_bytes` of the budget.
    pub fn with_budget(
        sockets: usize,
        reserve: usize,
        memory: MemoryBudget,
        connection_bytes: usize,
    ) -> Self {
        let reserve = reserve.min(sockets / 4);
        let closing = CLOSING_MAX.min(sockets / 4);
        Self(Arc::new(SharedLimit {
            normal_max: (sockets - reserve - closing).max(1),
            reserve_max: reserve,
            protected_arrivals: closing as u64,
            sockets: Arc::new(Semaphore::new(sockets.max(1))),
            open: Mutex::default(),
            memory,
            connection_bytes,
        }))
    }

    /// Waits until another socket may be opened. This takes time only while connections that were asked to close are open.
    pub async fn acquire_socket(&self) -> OwnedSemaphorePermit {
        let permit = Arc::clone(&self.0.sockets).acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }

    /// Gives a slot to an accepted connection. Returns `None` if all connections are busy and there is no reserve.
    pub fn admit(&self, socket: OwnedSemaphorePermit) -> Option<ConnectionSlot> {
        let mut open = self.lock();
        let limit = &*self.0;
        let (memory, bytes) = (&limit.memory, limit.connection_bytes);
        let has_memory = memory.has_room(MemoryUse::Connections, bytes, Priority::Normal);
        let unused = limit.normal_max.saturating_sub(open.normal.len());
        let lent_to_reserve = open.reserve.len().saturating_sub(limit.reserve_max);
        let is_full = unused <= lent_to_reserve || !has_memory;
        let in_reserve = is_full && !open.evict_idle(limit.protected_arrivals);
        if in_reserve {
            if !has_memory {
                memory.record_refusal(MemoryUse::Connections);
            }
            let reserve_max = RESERVE_MAX.min(limit.reserve_max + unused);
            if reserve_max == 0 {
                return None;
            }
            if open.reserve.len() >= reserve_max {
                open.evict_from_reserve();
            }
        }
        open.arrivals += 1;
        let state = Arc::new(SlotState {
            arrival: open.arrivals,
            ..SlotState::default()
        });
        open.insert(Arc::clone(&state), in_reserve);
        drop(open);
        Some(ConnectionSlot {
            limit: self.clone(),
            state,
            in_reserve,
            _socket: socket,
            _memory: memory.charge(MemoryUse::Connections, bytes),
        })
    }

    /// Only for short sections without `.await`.
    fn lock(&self) -> MutexGuard<'_, OpenConnections> {
        self.0.open.lock()
    }
}

impl OpenConnections {
    /// Asks an idle connection to close, by the second-chance algorithm. Returns whether there was one. The last
    /// `protected_arrivals` connections count as busy.
    fn evict_idle(&mut self, protected_arrivals: u64) -> bool {
        let (mut idle, mut renewing) = (None, Vec::new());
        let scanned = self.normal.len().min(EVICTION_SCAN_MAX);
        for _ in 0..scanned {
            let Some((_, state)) = self.normal.pop_first() else {
                break;
            };
            let is_new = self.arrivals - state.arrival < protected_arrivals;
            let busy = is_new || state.busy.load(Ordering::Relaxed);
            if !busy && state.renews() {
                renewing.push(Arc::clone(&state));
            } else if !busy && !state.recently_used.swap(false, Ordering::Relaxed) {
                state.request_close();
                return true;
            } else if !busy && idle.is_none() {
                idle = Some(Arc::clone(&state));
            }
            self.insert(state, false);
        }
        // All idle connections were used recently, so take the first of them.
        let surplus = renewing.into_iter().nth(scanned / SPARED_DIVISOR);
        let Some(idle) = idle.or(surplus) else {
            return false;
        };
        self.normal.remove(&idle.number.load(Ordering::Relaxed));
        idle.request_close();
        true
    }

    /// Asks the oldest connection that has its answer to close, or else the oldest of all.
    fn evict_from_reserve(&mut self) {
        let is_answered = |state: &SlotState| {
            state.recently_used.load(Ordering::Relaxed) && !state.busy.load(Ordering::Relaxed)
        };
        let renewing = self.reserve.values().filter(|it| it.renews()).count();
        let spares = renewing <= self.reserve.len() / SPARED_DIVISOR;
        let candidates = || self.reserve.iter().filter(|it| !(spares && it.1.renews()));
        let answered = candidates().find(|(_, state)| is_answered(state));
        let evicted = answered.or_else(|| candidates().next());
        let number = evicted.map(|(number, _)| *number);
        if let Some(state) = number.and_then(|number| self.reserve.remove(&number)) {
            state.request_close();
        }
    }

    fn insert(&mut self, state: Arc<SlotState>, in_reserve: bool) {
        self.last_number += 1;
        state.number.store(self.last_number, Ordering::Relaxed);
        let connections = match in_reserve {
            true => &mut self.reserve,
            false => &mut self.normal,
        };
        connections.insert(self.last_number, state);
    }
}

impl SlotState {
    fn renews(&self) -> bool {
        self.renews.load(Ordering::Relaxed)
    }

    fn request_close(&self) {
        self.close_requested.store(true, Ordering::Release);
        self.waker.wake();
    }
}

impl ConnectionSlot {
    /// Whether this slot is in the reserve, where only probes are answered.
    pub fn is_in_reserve(&self) -> bool {
        self.in_reserve
    }

    /// Marks the connection as busy, for a request or for anything else that must not be interrupted.
    pub fn mark_busy(&self) -> BusySlot {
        self.state.busy.store(true, Ordering::Relaxed);
        BusySlot(Arc::clone(&self.state))
    }

    /// Records whether the request that begins is a renewal.
    pub fn set_renewing(&self, renews: bool) {
        self.state.renews.store(renews, Ordering::Relaxed);
    }

    /// Ready when the connection has to close to make room. Only one task may wait for it at a time.
    pub fn poll_close_requested(&self, context: &mut Context<'_>) -> Poll<()> {
        // Register before the check. Otherwise a request to close between the two would wake nobody.
        self.state.waker.register(context.waker());
        match self.state.close_requested.load(Ordering::Acquire) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Waits until the connection has to close. See [`Self::poll_close_requested`].
    pub async fn close_requested(&self) {
        poll_fn(|context| self.poll_close_requested(context)).await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.limit.lock();
        let number = self.state.number.load(Ordering::Relaxed);
        let connections = match self.in_reserve {
            true => &mut open.reserve,
            false => &mut open.normal,
        };
        connections.remove(&number);
    }
}

impl Drop for BusySlot {
    fn drop(&mut self) {
        self.0.recently_used.store(true, Ordering::Relaxed);
        self.0.busy.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Eight sockets: two are for connections that close, and two for probes if there is a reserve. Four or six remain.
    const SOCKETS: usize = 8;

    async fn admit_one(slots: &ConnectionLimit) -> Option<ConnectionSlot> {
        let socket = tokio::task::unconstrained(slots.acquire_socket())
            .now_or_never()
            .expect("a socket is free");
        slots.admit(socket)
    }

    async fn admit_many(slots: &ConnectionLimit, count: usize) -> Vec<ConnectionSlot> {
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(admit_one(slots).await.expect("a slot is free"));
        }
        all
    }

    fn is_closing(slot: &ConnectionSlot) -> bool {
        slot.close_requested().now_or_never().is_some()
    }

    #[tokio::test]
    async fn an_unused_connection_is_closed_first() {
        let slots = ConnectionLimit::new(SOCKETS, 0);
        let all = admit_many(&slots, 6).await;
        drop(all[0].mark_busy());
        let _waits = all[1].mark_busy();
        let new = admit_one(&slots).await.expect("an idle one makes room");
        let closing: Vec<bool> = all.iter().map(is_closing).collect();
        assert_eq!(closing, [false, false, true, false, false, false]);
        assert!(!new.is_in_reserve());
    }

    #[tokio::test]
    async fn a_used_connection_is_closed_if_all_others_are_busy() {
        let slots = ConnectionLimit::new(SOCKETS, 0);
        let all = admit_many(&slots, 6).await;
        drop(all[0].mark_busy());
        let _busy: Vec<BusySlot> = all[1..].iter().map(ConnectionSlot::mark_busy).collect();
        admit_one(&slots).await.expect("an idle one makes room");
        assert!(is_closing(&all[0]));
    }

    #[tokio::test]
    async fn without_a_reserve_a_busy_listener_refuses_connections() {
        let slots = ConnectionLimit::new(SOCKETS, 0);
        let all = admit_many(&slots, 6).await;
        let busy: Vec<BusySlot> = all.iter().map(ConnectionSlot::mark_busy).collect();
        assert!(admit_one(&slots).await.is_none());
        drop(busy);
        assert!(admit_one(&slots).await.is_some());
    }

    #[tokio::test]
    async fn the_newest_probe_always_gets_a_slot() {
        let slots = ConnectionLimit::new(SOCKETS, 2);
        let all = admit_many(&slots, 4).await;
        let _busy: Vec<BusySlot> = all.iter().map(ConnectionSlot::mark_busy).collect();
        let probes = admit_many(&slots, 3).await;
        // Probes are closed even if they are busy: a client that does not read its response would block a slot.
        let _unread = probes[1].mark_busy();
        assert!(probes.iter().all(ConnectionSlot::is_in_reserve));
        assert!(is_closing(&probes[0]) && !is_closing(&probes[1]) && !is_closing(&probes[2]));
        drop(probes);
        let next = admit_one(&slots).await.expect("a slot is free");
        assert!(next.is_in_reserve());
        drop(all);
        assert!(
            !admit_one(&slots)
                .await
                .expect("a slot is free")
                .is_in_reserve()
        );
    }

    #[tokio::test]
    async fn a_listener_without_memory_is_full() {
        let memory = MemoryBudget::new(Some(40));
        let slots = ConnectionLimit::with_budget(1_000, 0, memory.clone(), 10);
        let all = admit_many(&slots, 3).await;
        let _busy: Vec<BusySlot> = all.iter().map(ConnectionSlot::mark_busy).collect();
        let mut late = admit_many(&slots, RESERVE_MAX).await;
        drop(late[5].mark_busy());
        late.extend(admit_one(&slots).await);
        assert!(late.iter().all(ConnectionSlot::is_in_reserve));
        let closing = (0..late.len()).filter(|index| is_closing(&late[*index]));
        assert_eq!(closing.collect::<Vec<_>>(), [5]);
        assert!(!all.iter().any(|it| it.is_in_reserve() || is_closing(it)));
        drop((all, late));
        assert_eq!(memory.total_used(), 0);
    }

    #[tokio::test]
    async fn a_quarter_of_the_normal_slots_keep_their_renewals() {
        for (renewing, makes_room) in [(1, false), (2, true)] {
            let slots = ConnectionLimit::new(SOCKETS, 2);
            let all = admit_many(&slots, 4).await;
            let (idle, busy) = all.split_at(renewing);
            idle.iter().for_each(|it| it.set_renewing(true));
            let _busy: Vec<BusySlot> = busy.iter().map(ConnectionSlot::mark_busy).collect();
            let new = admit_one(&slots).await.expect("a slot is free");
            assert_eq!(new.is_in_reserve(), !makes_room);
            assert_eq!(all.iter().any(is_closing), makes_room);
        }
    }

    #[tokio::test]
    async fn a_quarter_of_the_reserve_keeps_its_renewals() {
        for (renewing, closed) in [(RESERVE_MAX / 4, RESERVE_MAX / 4), (RESERVE_MAX / 4 + 1, 0)] {
            let slots = ConnectionLimit::with_budget(1_000, 0, MemoryBudget::new(Some(1)), 10);
            let all = admit_many(&slots, RESERVE_MAX).await;
            all[..renewing].iter().for_each(|it| it.set_renewing(true));
            admit_one(&slots).await.expect("a slot is free");
            assert_eq!(all.iter().position(is_closing), Some(closed));
        }
    }

    #[tokio::test]
    async fn sockets_count_until_they_are_closed() {
        let slots = ConnectionLimit::new(SOCKETS, 0);
        let mut all = admit_many(&slots, 8).await;
        assert!(
            slots.acquire_socket().now_or_never().is_none(),
            "two connections have not closed yet"
        );
        all.remove(0);
        assert!(slots.acquire_socket().now_or_never().is_some());
    }
}
