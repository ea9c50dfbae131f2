//! The commands that wait for a log entry. Sidecars take turns, renewals and releases come first, and the sidecars with the
//! longest queues are refused first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::command_bytes::{ENTRY_BYTES_MAX, estimate_bytes};
use super::fair_queue::{FairQueue, Urgency};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::collections::work_budget::VALUE_RENEWALS_MAX;
use sidelock_table::command::{Change, Command, LeaseRenewal, Operation, Renewal};
use sidelock_table::id::{ClaimId, ClaimRef, SessionKey};

/// Renewals of sessions in one entry. To apply so many takes some milliseconds.
const ENTRY_RENEWALS_MAX: usize = 8_192;
/// Renewals of durable claims in one command. Each costs a few microseconds.
const COMMAND_LEASE_RENEWALS_MAX: usize = 1_024;
/// If this many commands wait (about a second under full load), the sidecars with the longest queues get no new claims.
pub const QUEUED_CLAIMS_MAX: usize = 65_536;
/// The same for all other commands. Releases never get here in practice, because each of them ends a live claim; the limit
/// only bounds the memory.
const QUEUED_MAX: usize = 1_048_576;
/// For these limits, a command counts once more for each so many bytes.
const WEIGHT_BYTES: usize = 1_024;
/// Each part of an entry leaves this fraction of its room to the later parts, if they need it.
const RESERVE_DIVISOR: usize = 4;

/// Names a sidecar by the key of its session, so that all its streams have one queue, and a request to open the session follows
/// the operations of older streams. Streams without a session share a queue.
pub type SidecarKey = Option<SessionKey>;

/// Gets the reply to a command or a renewal.
pub trait ReplyReceiver {
    /// Whether the receiver still exists. Otherwise its command is not proposed.
    fn is_waiting(&self) -> bool;
}

/// Names an entry in the report of its sync.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct EntryNumber(pub(super) u64);

/// The commands of a log entry.
#[derive(Debug)]
pub struct EntryContents<R> {
    pub commands: Vec<Command>,
    /// In the order of the commands. [`Command::Renew`] and [`Command::RenewLeases`] have one for each renewal.
    pub receivers: Vec<R>,
    /// The claims whose sidecars should ask for the delegation of their lock next time (rule S22).
    pub earned: BTreeSet<ClaimRef>,
    /// Set if the next entry waits for `Proposals::record_sync` with this number.
    pub awaited_sync: Option<EntryNumber>,
    bytes: usize,
}

/// Each sidecar has two queues for its commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    /// Renewals of keys and releases of durable claims, which may pass the sidecar's claims.
    Passing,
    /// Claims, and all operations of the session, which apply only in the order of their numbers.
    Ordered,
}

type LaneKey = (SidecarKey, Lane);

#[derive(Debug)]
struct Queued<T, R> {
    /// Counts all arrivals.
    arrival: u64,
    request: T,
    receiver: R,
}

#[derive(Debug)]
pub struct ProposalQueue<R> {
    renewals: VecDeque<Queued<Renewal, R>>,
    lease_renewals: FairQueue<SidecarKey, Queued<LeaseRenewal, R>>,
    commands: FairQueue<LaneKey, Queued<Command, R>>,
    /// Expiries, and the other commands of the timers.
    timer_commands: VecDeque<Queued<Command, R>>,
    last_arrival: u64,
    /// The arrivals of the waiting renewals of all kinds.
    renewal_arrivals: BTreeSet<u64>,
    /// How many commands in each sidecar's [`Lane::Ordered`] take or release a durable claim.
    ordered_ids: BTreeMap<(ClaimId, SidecarKey), usize>,
}

impl<R> Default for ProposalQueue<R> {
    fn default() -> Self {
        Self {
            renewals: VecDeque::new(),
            lease_renewals: FairQueue::default(),
            commands: FairQueue::default(),
            timer_commands: VecDeque::new(),
            last_arrival: 0,
            renewal_arrivals: BTreeSet::new(),
            ordered_ids: BTreeMap::new(),
        }
    }
}

impl<R: ReplyReceiver> ProposalQueue<R> {
    /// Queues the renewal of a session, which is never refused.
    pub fn push_renewal(&mut self, renewal: Renewal, receiver: R) {
        let queued = self.arrive(renewal, receiver);
        self.renewal_arrivals.insert(queued.arrival);
        self.renewals.push_back(queued);
    }

    /// Queues the renewal of a durable claim.
    ///
    /// # Errors
    /// Returns the receiver if the sidecar has more than its share of a full queue.
    pub fn push_lease_renewal(
        &mut self,
        sidecar: SidecarKey,
        renewal: LeaseRenewal,
        receiver: R,
    ) -> Result<(), R> {
        let (sidecar, waiting) = (own_queue(sidecar), &self.lease_renewals);
        if waiting.exceeds_share(sidecar, QUEUED_CLAIMS_MAX) {
            return Err(receiver);
        }
        let weight = 1 + renewal.value.as_deref().map_or(0, str::len) / WEIGHT_BYTES;
        let queued = self.arrive(renewal, receiver);
        self.renewal_arrivals.insert(queued.arrival);
        self.lease_renewals
            .push(sidecar, Urgency::Urgent, weight, queued);
        Ok(())
    }

    /// Queues a command of a sidecar.
    ///
    /// # Errors
    /// Returns the receiver if the sidecar has more than its share of a full queue.
    pub fn push_command(
        &mut self,
        sidecar: SidecarKey,
        command: Command,
        receiver: R,
    ) -> Result<(), R> {
        if is_expiry(&command) {
            return self.push_timer_command(command, receiver);
        }
        let urgency = urgency(&command);
        let key = self.queue_for(own_queue(sidecar), &command, urgency);
        let queued_max = match urgency {
            Urgency::Urgent => QUEUED_MAX,
            Urgency::Normal => QUEUED_CLAIMS_MAX,
        };
        if self.commands.exceeds_share(key, queued_max) {
            return Err(receiver);
        }
        let queued = self.arrive(command, receiver);
        if renews_key(&queued.request) {
            self.renewal_arrivals.insert(queued.arrival);
        }
        if let (sidecar, Lane::Ordered) = key {
            for id in durable_ids(&queued.request) {
                *self.ordered_ids.entry((id.clone(), sidecar)).or_default() += 1;
            }
        }
        let weight = 1 + estimate_bytes(&queued.request) / WEIGHT_BYTES;
        self.commands.push(key, urgency, weight, queued);
        Ok(())
    }

    /// Queues a command of the leader's timers.
    ///
    /// # Errors
    /// Returns the receiver if too many of them wait. The timers repeat their commands.
    pub fn push_timer_command(&mut self, command: Command, receiver: R) -> Result<(), R> {
        if self.timer_commands.len() >= QUEUED_MAX {
            return Err(receiver);
        }
        let queued = self.arrive(command, receiver);
        self.timer_commands.push_back(queued);
        Ok(())
    }

    /// Whether renewals of sessions wait.
    pub fn has_renewals(&self) -> bool {
        !self.renewals.is_empty()
    }

    /// Whether anything waits besides renewals of sessions.
    pub fn has_commands(&self) -> bool {
        self.lease_renewals.len() + self.commands.len() + self.timer_commands.len() > 0
    }

    pub fn has_timer_commands(&self) -> bool {
        !self.timer_commands.is_empty()
    }

    /// Puts a command of the timers before the requests of a filled entry. An expiry follows all renewals of the entry, and is dropped
    /// if others still wait.
    pub fn insert_early(&self, entry: &mut EntryContents<R>, command: Command, receiver: R) {
        let mut at = 0;
        if waits_for_renewals(&command) {
            if !self.renewal_arrivals.is_empty() {
                return;
            }
            let is_renewal = |it: &Command| matches!(it, Command::RenewLeases(_)) || renews_key(it);
            at = entry
                .commands
                .iter()
                .rposition(is_renewal)
                .map_or(0, |it| it + 1);
        }
        entry
            .receivers
            .insert(entry.first_receiver_of(at), receiver);
        entry.commands.insert(at, command);
    }

    /// Adds to an entry the renewals of sessions, then at most `room` renewals of durable claims, commands of sidecars
    /// and commands of the timers. Adds nothing only if nothing waits.
    pub fn fill_entry(&mut self, entry: &mut EntryContents<R>, room: usize) {
        self.take_renewals(entry);
        let end = entry.receivers.len() + room;
        let reserve = |waiting: usize| waiting.min(room / RESERVE_DIVISOR);
        let timers_start = end - reserve(self.timer_commands.len());
        let commands_start = timers_start - reserve(self.commands.len());
        self.take_lease_renewals(entry, commands_start);
        self.take_commands(entry, timers_start);
        self.take_timer_commands(entry, end);
    }

    /// Empties the queue.
    pub fn take_receivers(&mut self) -> impl Iterator<Item = R> + use<R> {
        let all = std::mem::take(self);
        let renewals = all.renewals.into_iter().map(|it| it.receiver);
        let leases = all.lease_renewals.into_items().map(|it| it.receiver);
        let commands = all.commands.into_items().chain(all.timer_commands);
        renewals.chain(leases).chain(commands.map(|it| it.receiver))
    }

    fn arrive<T>(&mut self, request: T, receiver: R) -> Queued<T, R> {
        self.last_arrival += 1;
        Queued {
            arrival: self.last_arrival,
            request,
            receiver,
        }
    }

    fn queue_for(&self, sidecar: SidecarKey, command: &Command, urgency: Urgency) -> LaneKey {
        match (command, urgency) {
            (Command::ReleaseDurable(release), _) => match self.queue_with(&release.id, sidecar) {
                Some(sidecar) => (sidecar, Lane::Ordered),
                None => (sidecar, Lane::Passing),
            },
            (Command::Transact(_), Urgency::Urgent) => (sidecar, Lane::Passing),
            _ => (sidecar, Lane::Ordered),
        }
    }

    /// The sidecar in whose queue a request for this durable claim waits. A release that passed the request would have no effect,
    /// and the claim would hold for its whole lease. The sidecar may have another session by now.
    fn queue_with(&self, id: &ClaimId, preferred: SidecarKey) -> Option<SidecarKey> {
        if mutants::is_active(Mutant::ReleasePassesClaim) {
            return None;
        }
        if self.ordered_ids.contains_key(&(id.clone(), preferred)) {
            return Some(preferred);
        }
        let ((found, sidecar), _) = self.ordered_ids.range((id.clone(), None)..).next()?;
        (found == id).then_some(*sidecar)
    }

    fn take_renewals(&mut self, entry: &mut EntryContents<R>) {
        let mut renewals = Vec::new();
        while renewals.len() < ENTRY_RENEWALS_MAX
            && let Some(queued) = self.renewals.pop_front()
        {
            self.renewal_arrivals.remove(&queued.arrival);
            if queued.receiver.is_waiting() {
                renewals.push(queued.request);
                entry.receivers.push(queued.receiver);
            }
        }
        if !renewals.is_empty() {
            entry.commands.push(Command::Renew(renewals));
        }
    }

    fn take_lease_renewals(&mut self, entry: &mut EntryContents<R>, end: usize) {
        // Values are limited for the whole entry, because they are large.
        let mut value_count = 0;
        let mut renewals = Vec::new();
        while entry.receivers.len() < end
            && value_count < VALUE_RENEWALS_MAX
            && let Some((_, queued)) = self.lease_renewals.pop()
        {
            self.renewal_arrivals.remove(&queued.arrival);
            if queued.receiver.is_waiting() {
                value_count += usize::from(queued.request.value.is_some());
                renewals.push(queued.request);
                entry.receivers.push(queued.receiver);
            }
            if renewals.len() == COMMAND_LEASE_RENEWALS_MAX {
                let full = std::mem::take(&mut renewals);
                entry.commands.push(Command::RenewLeases(full));
            }
        }
        if !renewals.is_empty() {
            entry.commands.push(Command::RenewLeases(renewals));
        }
    }

    /// Turns and urgency decide which commands get into the entry.
    fn take_commands(&mut self, entry: &mut EntryContents<R>, end: usize) {
        let mut taken = Vec::new();
        while entry.has_room(end - taken.len(), ENTRY_BYTES_MAX)
            && let Some(((sidecar, lane), queued)) = self.commands.pop()
        {
            self.renewal_arrivals.remove(&queued.arrival);
            if lane == Lane::Ordered {
                self.forget_ordered_ids(sidecar, &queued.request);
            }
            if queued.receiver.is_waiting() {
                entry.bytes += estimate_bytes(&queued.request);
                taken.push(((sidecar, lane), queued));
            }
        }
        order_by_arrival(&mut taken);
        entry.commands.reserve(taken.len());
        entry.receivers.reserve(taken.len());
        for (_, queued) in taken {
            entry.commands.push(queued.request);
            entry.receivers.push(queued.receiver);
        }
    }

    /// These commands have bytes of their own, so that large claims cannot crowd them out.
    fn take_timer_commands(&mut self, entry: &mut EntryContents<R>, end: usize) {
        let bytes_max = entry.bytes + ENTRY_BYTES_MAX / RESERVE_DIVISOR;
        let oldest_renewal = self.renewal_arrivals.first().copied();
        let is_due = |queued: &mut Queued<Command, R>| {
            let follows_renewal = oldest_renewal.is_some_and(|it| it < queued.arrival);
            !(follows_renewal && waits_for_renewals(&queued.request))
        };
        while entry.has_room(end, bytes_max)
            && let Some(queued) = self.timer_commands.pop_front_if(is_due)
        {
            entry.push(queued);
        }
    }

    fn forget_ordered_ids(&mut self, sidecar: SidecarKey, command: &Command) {
        for id in durable_ids(command) {
            let key = (id.clone(), sidecar);
            if let Some(count) = self.ordered_ids.remove(&key).filter(|count| *count > 1) {
                self.ordered_ids.insert(key, count - 1);
            }
        }
    }
}

impl<R> Default for EntryContents<R> {
    fn default() -> Self {
        Self {
            commands: Vec::new(),
            receivers: Vec::new(),
            earned: BTreeSet::new(),
            awaited_sync: None,
            bytes: 0,
        }
    }
}

impl<R> EntryContents<R> {
    /// Moves a command with one receiver to an earlier place.
    pub(super) fn move_forward(&mut self, from: usize, to: usize) {
        let receivers = self.first_receiver_of(to)..=self.first_receiver_of(from);
        self.receivers[receivers].rotate_right(1);
        self.commands[to..=from].rotate_right(1);
    }

    /// For a command with one receiver.
    pub(super) fn drop_receiver_of(&mut self, command: usize)
    where
        R: Default,
    {
        let at = self.first_receiver_of(command);
        self.receivers[at] = R::default();
    }

    fn first_receiver_of(&self, command: usize) -> usize {
        let counts = self.commands[..command].iter().map(|it| match it {
            Command::Renew(renewals) => renewals.len(),
            Command::RenewLeases(renewals) => renewals.len(),
            _ => 1,
        });
        counts.sum()
    }
}

impl<R: ReplyReceiver> EntryContents<R> {
    /// Whether the entry is small enough to wait for further commands.
    pub fn is_under_half(&self, room: usize) -> bool {
        self.has_room(room / 2, ENTRY_BYTES_MAX / 2)
    }

    fn has_room(&self, receivers_max: usize, bytes_max: usize) -> bool {
        self.receivers.len() < receivers_max && self.bytes < bytes_max
    }

    fn push(&mut self, queued: Queued<Command, R>) {
        if queued.receiver.is_waiting() {
            self.bytes += estimate_bytes(&queued.request);
            self.commands.push(queued.request);
            self.receivers.push(queued.receiver);
        }
    }
}

/// Puts the commands of an entry into the order of their arrival, which waiters then keep. Urgent commands go first, unless they
/// follow a claim in their lane, or their sidecar takes keys in this entry: a Redis client may have sent a take and then a
/// release on one connection (rule R10).
fn order_by_arrival<R>(taken: &mut [(LaneKey, Queued<Command, R>)]) {
    let mut ordered_lanes = BTreeSet::new();
    for ((sidecar, _), queued) in &*taken {
        if matches!(&queued.request, Command::Transact(it) if it.takes().next().is_some()) {
            ordered_lanes.extend([(*sidecar, Lane::Passing), (*sidecar, Lane::Ordered)]);
        }
    }
    for (lane, queued) in &mut *taken {
        if urgency(&queued.request) == Urgency::Normal {
            ordered_lanes.insert(*lane);
        } else if !ordered_lanes.contains(lane) {
            queued.arrival = 0;
        }
    }
    // Commands are large, and this stable sort moves each of them only once.
    taken.sort_by_cached_key(|(_, queued)| queued.arrival);
}

/// Commands that keep or end a claim are urgent. So is the request for a session, because renewals wait for it.
fn urgency(command: &Command) -> Urgency {
    if mutants::is_active(Mutant::ReleasesWaitForClaims) {
        return Urgency::Normal;
    }
    let is_urgent = match command {
        Command::Operate(operate) => match operate.operation {
            Operation::Acquire(_)
            | Operation::AcquireReserved { .. }
            | Operation::Delegate { .. } => false,
            Operation::Release(_)
            | Operation::Withdraw { .. }
            | Operation::KeepMinHold(_)
            | Operation::ReturnDelegation(_)
            | Operation::ReportTurn(_)
            | Operation::ReportInUse { .. }
            | Operation::RefillTokens { .. }
            | Operation::ReassignWaiter { .. }
            | Operation::SetValue { .. }
            | Operation::CloseSession
            | Operation::Denied(_) => true,
        },
        Command::Transact(transaction) => transaction.takes().next().is_none(),
        Command::OpenSession(_) | Command::ReleaseDurable(_) | Command::DenyWaiter { .. } => true,
        _ => false,
    };
    match is_urgent {
        true => Urgency::Urgent,
        false => Urgency::Normal,
    }
}

fn is_expiry(command: &Command) -> bool {
    matches!(command, Command::Expire { .. } | Command::ExpireLeases(_))
}

fn renews_key(command: &Command) -> bool {
    let is_renewal = |it: &Change| matches!(it, Change::Renew { .. } | Change::Replace { .. });
    matches!(command, Command::Transact(transaction) if transaction.changes.iter().any(is_renewal))
}

/// The durable claims that a command takes, or that it releases outside of a transaction.
fn durable_ids(command: &Command) -> impl Iterator<Item = &ClaimId> {
    let released = match command {
        Command::ReleaseDurable(release) => Some(&release.id),
        _ => None,
    };
    taken_ids(command).chain(released)
}

pub(super) fn taken_ids(command: &Command) -> impl Iterator<Item = &ClaimId> {
    let (single, transaction) = match command {
        Command::Take(take) => (Some(take.id()), None),
        Command::Transact(transaction) => (None, Some(transaction)),
        _ => (None, None),
    };
    let takes = transaction.into_iter().flat_map(|it| it.takes());
    single.into_iter().chain(takes.map(|take| take.id()))
}

/// Each sidecar has its own queues.
fn own_queue(sidecar: SidecarKey) -> SidecarKey {
    if mutants::is_active(Mutant::SidecarsShareQueue) {
        return None;
    }
    sidecar
}

/// An expiry follows all renewals that have arrived before it.
fn waits_for_renewals(command: &Command) -> bool {
    if mutants::is_active(Mutant::ExpiryPassesRenewal) {
        return false;
    }
    is_expiry(command)
}
