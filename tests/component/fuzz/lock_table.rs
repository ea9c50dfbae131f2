//! Random operations of hostile sidecars go to the lock table.
//!
//! Every operation belongs to the session that its stream has opened: the node refuses others before they reach
//! the table.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use sidelock::platform::clock::Instant;
use sidelock::table::Table;
use sidelock::table::claim::Mode;
use sidelock::table::command::{
    BreakLock, Command, ConsentRule, ConsentVote, OpenSession, Operation, Policy, Renewal,
    SequencedOperation,
};
use sidelock::table::durable::view::DurableStage;
use sidelock::table::effect::Effect;
use sidelock::table::id::{
    ClaimRef, DelayNumber, LockName, RenewalNumber, Revision, SessionId, Token,
};
use sidelock::table::invariants::checker;
use sidelock::table::reply::{DurableReply, OperationReply, Reply, SequencedReply};
use sidelock::table::state::lock_table::ClaimStage;
use sidelock::table::team::TeamClaimId;
use sidelock::timers::expiry_timers::ExpiryTimers;
use sidelock::wire::{convert, disk, v1};

use crate::dice::Dice;
use crate::disk::Disk;
use crate::durable::{self, LeaseClock};
use crate::fuzz;
use crate::sidecar_frames::{self, KnownState, LOCKS};

const SIDECARS: usize = 3;
const STEPS_MAX: usize = 40;

#[test]
fn random_bytes_of_a_sidecar_are_converted_or_refused() {
    fuzz!(100_000, |dice: Dice| convert_all(&decoded(dice.rest())));
}

#[test]
fn damaged_frames_of_a_sidecar_are_converted_or_refused() {
    fuzz!(30_000, |mut dice: Dice| {
        let known = KnownState {
            session: 1,
            generation: 1,
            next_seq: 3,
            claims: vec![1, 2],
            delegations: vec![1],
            waiting: vec![2],
            tokens: vec![1, 2, 3],
            ..KnownState::default()
        };
        let mut bytes = sidecar_frames::frame(&mut dice, &known).encode_to_vec();
        dice.mangle(&mut bytes);
        convert_all(&decoded(&bytes));
    });
}

#[test]
fn no_frame_of_a_sidecar_breaks_an_invariant() {
    fuzz!(600, |mut dice: Dice| {
        let mut leader = Leader::new(&mut dice, true);
        leader.honest_returns = true;
        leader.run(&mut dice);
    });
}

#[test]
fn no_false_return_of_a_delegation_breaks_an_invariant() {
    fuzz!(600, |mut dice: Dice| Leader::new(&mut dice, true)
        .run(&mut dice));
}

/// The commands of a run with honest sidecars.
pub fn random_commands(dice: &mut Dice, checks_invariants: bool) -> Vec<Command> {
    let mut leader = Leader::new(dice, checks_invariants);
    leader.honest_returns = true;
    leader.run(dice);
    leader.log
}

fn decoded(bytes: &[u8]) -> v1::SidecarFrame {
    v1::SidecarFrame::decode(bytes).unwrap_or_default()
}

/// Messages that can be converted stay the same when they are encoded and converted again.
fn convert_all(frame: &v1::SidecarFrame) {
    if let Some(open) = frame.open.clone()
        && let Ok(open) = OpenSession::try_from(open)
    {
        let again = OpenSession::try_from(v1::OpenSession::from(&open));
        assert_eq!(again.as_ref(), Ok(&open));
    }
    for renewal in &frame.renewals {
        let renewal = Renewal::from(*renewal);
        assert_eq!(Renewal::from(v1::Renewal::from(&renewal)), renewal);
    }
    for operation in &frame.operations {
        if let Ok(operate) = SequencedOperation::try_from(operation.clone()) {
            let again = SequencedOperation::try_from(v1::Operation::from(&operate));
            assert_eq!(again.as_ref(), Ok(&operate));
        }
    }
    for query in frame
        .queries
        .iter()
        .filter_map(|query| query.query.as_ref())
    {
        drop(sidelock::queries::decode_query(query.clone()));
    }
}

/// A leader with the streams of a few sidecars.
pub struct Leader {
    pub table: Table,
    /// Whether a broken invariant fails the test.
    checks_invariants: bool,
    honest_returns: bool,
    index: u64,
    now: Instant,
    expiry: ExpiryTimers,
    leases: LeaseClock,
    disk: Disk,
    streams: [Option<SessionId>; SIDECARS],
    /// The newest token that the table has issued for each lock.
    issued_tokens: BTreeMap<LockName, Token>,
    /// All commands so far, which a failure prints.
    log: Vec<Command>,
}

impl Leader {
    pub fn new(dice: &mut Dice, checks_invariants: bool) -> Self {
        let mut leader = Self {
            table: Table::default(),
            checks_invariants,
            honest_returns: false,
            index: 0,
            now: Instant::from_boot(Duration::from_secs(1_000)),
            expiry: ExpiryTimers::default(),
            leases: LeaseClock::default(),
            disk: Disk::default(),
            streams: [None; SIDECARS],
            issued_tokens: BTreeMap::new(),
            log: Vec::new(),
        };
        for sidecar in 0..SIDECARS {
            let open = v1::OpenSession {
                key: vec![u8::try_from(sidecar).expect("few"); 16],
                ttl_ms: 3_000,
                identity: format!("pod-{sidecar}"),
                generation: 1,
                principal: String::new(),
                name_prefix: "".into(),
            };
            leader.open(sidecar, open);
        }
        if dice.once_in(4) {
            leader.run_operator_command(dice);
        }
        leader
    }

    pub fn run(&mut self, dice: &mut Dice) {
        for _ in 0..STEPS_MAX {
            if dice.is_empty() {
                break;
            }
            let sidecar = dice.below(SIDECARS);
            match dice.below(32) {
                0 => self.run_operator_command(dice),
                1..=2 => self.advance_time(dice),
                10..=11 => self.run_consent_command(dice),
                3..=9 => {
                    let session = self.streams[sidecar].unwrap_or_default();
                    let command = durable::request(dice, &self.table, session);
                    command.map(|command| self.apply(command));
                }
                _ => self.receive_from(sidecar, dice),
            }
        }
        if self.checks_invariants {
            self.check_replicas(dice);
        }
    }

    /// A node that applies the same log has the same table, even if it restarts.
    fn check_replicas(&self, dice: &mut Dice) {
        let restart = dice.below(self.log.len());
        let mut replica = Table::default();
        for (index, command) in self.log.iter().enumerate() {
            if index == restart {
                let loaded = Table::load(replica.objects());
                replica = loaded.unwrap_or_else(|error| panic!("{error}\n{}", self.command_log()));
            }
            let stored = Command::try_from(disk::Command::from(command));
            assert_eq!(stored.as_ref(), Ok(command));
            replica.apply(index as u64 + 1, command);
        }
        let is_same = replica == self.table && self.disk.load() == Ok(replica);
        assert!(is_same, "two nodes differ\n{}", self.command_log());
    }

    /// A sidecar that sends false tokens gets no second block of tokens. The table stores only the start of earlier
    /// blocks, so with two blocks a sidecar could name a token of another lock. That harms only its own lock, but
    /// breaks the invariant that no token is held twice.
    fn is_checked(&self, operate: &SequencedOperation) -> bool {
        self.honest_returns
            || !self.checks_invariants
            || !matches!(operate.operation, Operation::RefillTokens { .. })
    }

    /// Applies a random message of one sidecar. It must not end a claim of another one.
    fn receive_from(&mut self, sidecar: usize, dice: &mut Dice) {
        let held = self.held_by_others(sidecar);
        let mut known = self.streams[sidecar]
            .map_or_else(KnownState::default, |id| KnownState::of(&self.table, id));
        known.honest_returns = self.honest_returns;
        match dice.below(16) {
            0 => {
                let key = u8::try_from(sidecar).expect("few");
                let open = sidecar_frames::open(dice, key, known.generation);
                self.open(sidecar, open);
            }
            1 => {
                let renewal = Renewal::from(sidecar_frames::renewal(dice, &known));
                if self.streams[sidecar] == Some(renewal.session) {
                    self.apply(Command::Renew(vec![renewal]));
                }
            }
            how => {
                let mut bytes = sidecar_frames::operation(dice, &known).encode_to_vec();
                if how == 2 && !self.honest_returns {
                    dice.mangle(&mut bytes);
                }
                let operation = v1::Operation::decode(&*bytes).ok();
                let operate =
                    operation.and_then(|operation| SequencedOperation::try_from(operation).ok());
                if let Some(operate) = operate
                    && self.streams[sidecar] == Some(operate.session)
                    && self.is_checked(&operate)
                {
                    self.apply(Command::Operate(operate));
                }
            }
        }
        for (name, tokens) in held {
            let now = self.table.claim(name).map(|claim| claim.stage.clone());
            let holds =
                matches!(now, Some(ClaimStage::Holding { tokens: now, .. }) if *now == *tokens);
            assert!(
                holds || !self.checks_invariants,
                "{name:?} of another sidecar ended\n{}",
                self.command_log()
            );
        }
    }

    fn open(&mut self, sidecar: usize, open: v1::OpenSession) {
        let Ok(open) = OpenSession::try_from(open) else {
            return;
        };
        if let Reply::SessionOpened { session, .. } = self.apply(Command::OpenSession(open)) {
            self.streams[sidecar] = Some(session);
        }
    }

    /// Applies a random command of an operator or of the leader.
    fn run_operator_command(&mut self, dice: &mut Dice) {
        let lock = LockName::parse(dice.pick(&LOCKS)).expect("a valid name");
        let command = match dice.below(6) {
            0 | 1 => Command::SetPolicy {
                prefix: ["", "a", "pool"][dice.below(3)].into(),
                policy: (!dice.once_in(4)).then(|| Policy {
                    lock_delay_ms: dice.pick(&[0, 0, 50, u32::MAX]),
                    semaphore_limit: dice.once_in(2).then(|| dice.pick(&[0, 1, 3, 5])),
                    waiters_max: dice.once_in(2).then(|| dice.pick(&[0, 1, 2])),
                    claims_max: dice.once_in(4).then(|| dice.pick(&[1, 3])),
                    delegation_disabled: dice.once_in(4),
                    after: match dice.below(4) {
                        0 => vec![dice.pick(&["a", "pool"]).into()],
                        _ => Vec::new(),
                    },
                    order_enforced: dice.once_in(2),
                    ..Policy::default()
                }),
            },
            2 => Command::Break(BreakLock {
                lock,
                reason: "why".into(),
                force: dice.once_in(2),
                operator: "who".into(),
            }),
            3 if dice.once_in(2) => Command::LimitHistory {
                records: dice.pick(&[0, 1, 10, u32::MAX]),
                up_to: Revision(dice.usual_or_any(&[5, 20])),
            },
            3 => Command::TrimHistory {
                up_to: Revision(dice.usual_or_any(&[5, 20])),
            },
            4 if dice.once_in(2) => Command::SetQuota {
                bytes: dice.usual_or_any(&[0, 4_000, 20_000]),
            },
            4 => Command::EndLockDelay {
                lock,
                number: DelayNumber(dice.usual_or_any(&[1, 2])),
            },
            _ => Command::Expire {
                session: self.streams[dice.below(SIDECARS)].unwrap_or_default(),
                renewal: RenewalNumber(dice.usual_or_any(&[0, 1, 2])),
            },
        };
        self.apply(command);
    }

    /// Demands consent, or decides about a claim.
    fn run_consent_command(&mut self, dice: &mut Dice) {
        let pending = self.table.pending_consents().next();
        let pending = pending.map(|pending| pending.summary());
        let command = match pending {
            None => Command::SetPolicy {
                prefix: "".into(),
                policy: Some(Policy {
                    consent: (!dice.once_in(4)).then(|| ConsentRule {
                        validators: vec!["ops/*".into(), "pod-*".into()],
                        needed: dice.pick(&[1, 2]),
                        within_ms: 1_000,
                    }),
                    ..Policy::default()
                }),
            },
            Some(claim) if dice.once_in(8) => Command::EndConsent { claim: claim.claim },
            Some(claim) => Command::Vote(ConsentVote {
                claim_id: claim.info.claim_id,
                identity: dice.pick(&["ops/1", "ops/2", "pod-0", "other"]).into(),
                approves: !dice.once_in(4),
                reason: "why".into(),
            }),
        };
        self.apply(command);
    }

    fn advance_time(&mut self, dice: &mut Dice) {
        self.now = self.now + Duration::from_millis(dice.pick(&[50, 400, 2_000, 2_000, 70_000]));
        let mut commands = self.expiry.tick(self.now, Some(1));
        let delays = self.expiry.take_due_delays(self.now, &mut 64).into_iter();
        commands.extend(delays.map(|(lock, number)| Command::EndLockDelay { lock, number }));
        commands.extend(self.leases.tick(dice, self.now, &self.table));
        for command in commands {
            self.apply(command);
        }
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        self.log.push(command);
        let command = self.log.last().expect("pushed just now");
        let is_repeated = match command {
            Command::Operate(operate) => {
                let session = self.table.session(operate.session);
                session.is_some_and(|it| operate.seq <= it.last_seq)
            }
            Command::Take(take) => self
                .table
                .durable_claim(&TeamClaimId::without_team(take.id()))
                .is_some(),
            _without_grant => true,
        };
        let (reply, effects) = self.table.apply(self.index, command);
        self.expiry.apply_effects(self.now, &self.table, &effects);
        self.leases.apply_effects(self.now, &self.table, &effects);
        self.disk.write_changes(&mut self.table);
        if !self.checks_invariants {
            return reply;
        }
        if let Err(broken) = checker::check(&self.table) {
            panic!("{broken}\n{}", self.command_log());
        }
        if !is_repeated && let Some((claim, tokens)) = reported_grant(&reply) {
            self.granted(claim, tokens);
        }
        for effect in &effects {
            drop(convert::encode_event(effect));
            match effect {
                Effect::Granted(grant) => self.granted(grant.claim, &grant.tokens),
                Effect::Delegated(all) => self.granted(all.grant.claim, &all.grant.tokens),
                _ => {}
            }
        }
        reply
    }

    /// The token of an exclusive grant must be greater than all earlier ones.
    fn granted(&mut self, name: ClaimRef, tokens: &[Token]) {
        let Some(claim) = self.table.claim(name) else {
            return; // the same command has ended the claim
        };
        for (lock, token) in claim.locks.iter().zip(tokens) {
            let before = self.issued_tokens.get(&lock.name).copied();
            let newest = self
                .table
                .lock(&lock.name)
                .and_then(|lock| lock.newest_tokens.any);
            if lock.mode == Mode::Exclusive {
                assert!(
                    before < Some(*token) && newest == Some(*token),
                    "{token} for {:?} after {before:?}, newest {newest:?}\n{}",
                    lock.name,
                    self.command_log()
                );
            }
            self.issued_tokens.insert(
                lock.name.clone(),
                before.max(Some(*token)).expect("one of them"),
            );
        }
    }

    /// The claims that other sidecars hold.
    fn held_by_others(&self, sidecar: usize) -> Vec<(ClaimRef, Vec<Token>)> {
        let others = self.table.sessions().map(|(id, _)| id);
        let others = others.filter(|id| Some(*id) != self.streams[sidecar]);
        others
            .flat_map(|id| self.table.claims_of(id))
            .filter_map(|(name, claim)| match &claim.stage {
                ClaimStage::Holding { tokens, .. } => Some((name, tokens.to_vec())),
                ClaimStage::Waiting { .. } => None,
            })
            .collect()
    }

    fn command_log(&self) -> String {
        let lines = self.log.iter().map(|command| format!("  {command:?}\n"));
        lines.collect()
    }
}

/// The claim that a reply grants, and its tokens.
fn reported_grant(reply: &Reply) -> Option<(ClaimRef, &[Token])> {
    match reply {
        Reply::Operated(SequencedReply::Applied(reply)) => match reply {
            OperationReply::Granted(grant) => Some((grant.claim, &grant.tokens)),
            OperationReply::Delegated(all) => Some((all.grant.claim, &all.grant.tokens)),
            _ => None,
        },
        Reply::Durable(reply) => match &**reply {
            DurableReply::Found(view) => match &view.stage {
                DurableStage::Holding { tokens, .. } => Some((view.claim.claim, tokens)),
                _ => None,
            },
            _ => None,
        },
        _ => None,
    }
}
