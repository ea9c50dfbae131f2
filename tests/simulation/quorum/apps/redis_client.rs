//! A Redis client that sets one or two keys with `NX`, renews them, changes their value and deletes them. It sends the
//! transactions that the Redis port makes of these commands.

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use rand::RngExt;
use sidelock::sidecar::lock_manager::state::CallerResponse;
use sidelock::table::claim::ClaimInfo;
use sidelock::table::command::{Acquire, Change, Compare, Take, Transaction};
use sidelock::table::durable::key_view::KeysReply;
use sidelock::table::duration::millis_u32;
use sidelock::table::id::{ClaimId, Revision, SessionId, Token};

use super::call::Call;
use super::context::{App, Context};
use super::plan::{Plan, random_ttl};
use crate::invariants::answers::Answer;
use crate::invariants::isolation;
use crate::model::{ClaimNumber, Remainder, at_least_us};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    Set,
    Renew,
    Replace,
    Delete,
}

pub struct RedisClient {
    number: ClaimNumber,
    plan: Plan,
    /// One for each key.
    ids: Vec<ClaimId>,
    /// The keys as the last reply has shown them.
    compares: Vec<Compare>,
    ttl: Duration,
    call: Option<(Command, Call)>,
    due_at: u64,
    /// `None` until the keys are set.
    work_until: Option<u64>,
}

impl App for RedisClient {
    fn step(&mut self, context: &mut Context<'_>) -> bool {
        let (now, claim) = (context.now_us, &context.model[self.number]);
        let is_done = self.work_until.is_some_and(|it| it <= now);
        if claim.has_lost_pod || is_done && !self.plan.releases {
            return self.end(context, Remainder::Lease);
        }
        if self.call.is_none() && self.due_at <= now && !context.is_paused(claim.pod) {
            let command = match self.work_until {
                None => Command::Set,
                Some(_) if is_done => Command::Delete,
                Some(_) if context.rng.random_bool(0.5) => Command::Renew,
                Some(_) => Command::Replace,
            };
            self.call = Some((command, self.send(context, command)));
        }
        let Some((command, call)) = self.call.take() else {
            return true;
        };
        match call.poll(now, context.pods) {
            Poll::Pending => {
                self.call = Some((command, call));
                true
            }
            Poll::Ready(Some(CallerResponse::Keys(Ok(reply)))) => {
                self.handle_reply(context, command, &call, &reply)
            }
            Poll::Ready(Some(CallerResponse::Keys(Err(error)))) => {
                context.check(
                    self.number,
                    isolation::check_error(context.model, self.number, &error),
                );
                // As in Redis, a key can be set although its client got an error.
                self.end(context, Remainder::Lease)
            }
            Poll::Ready(None) => self.end(context, Remainder::Lease),
            Poll::Ready(Some(other)) => {
                panic!("at {now}: the response to another request: {other:?}")
            }
        }
    }
}

impl RedisClient {
    pub fn new(number: ClaimNumber, plan: Plan) -> Self {
        let locks = plan.request.locks.iter();
        Self {
            number,
            ids: (0..locks.len()).map(|index| number.key_id(index)).collect(),
            compares: locks
                .map(|it| Compare::new(it.name.clone(), Revision(0)))
                .collect(),
            ttl: plan.request.ttl,
            call: None,
            due_at: 0,
            work_until: None,
            plan,
        }
    }

    fn send(&mut self, context: &mut Context<'_>, command: Command) -> Call {
        let (now, attempt) = (context.now_us, context.rng.random());
        let pod = context.pod_of_team(context.model[self.number].pod);
        let claim = &mut context.model[self.number];
        match command {
            Command::Set => {}
            Command::Delete => claim.give_up(now, Duration::ZERO),
            Command::Renew | Command::Replace => {
                self.ttl = random_ttl(context.rng);
                claim.request_lease(now, self.ttl);
            }
        }
        let value = (command == Command::Replace).then(|| claim.next_value(now));
        let ttl_ms = millis_u32(self.ttl);
        let ids = self.ids.iter().cloned().enumerate();
        let changes = ids.map(|(index, id)| match (command, value.clone()) {
            (Command::Set, _) => Change::Take(Box::new(self.take(index, attempt))),
            (Command::Delete, _) => Change::Release { id },
            (_, None) => Change::Renew { id, ttl_ms },
            (_, Some(value)) => Change::Replace {
                id,
                value,
                ttl_ms,
                keeps_token: true,
            },
        });
        let transaction = Transaction {
            session: SessionId(0),
            attempt,
            compares: self.compares.clone(),
            changes: changes.collect(),
        };
        Call::send(
            now,
            &mut context.pods[pod],
            CallerResponse::Keys,
            |it, now| it.transact(now, transaction, self.number.trace_id().into()),
        )
    }

    fn take(&self, index: usize, attempt: u64) -> Take {
        Take {
            session: SessionId(0),
            attempt,
            fingerprint: 0,
            acquire: Acquire {
                info: ClaimInfo {
                    trace_id: self.number.trace_id(),
                    ..ClaimInfo::new(self.ids[index].clone())
                },
                locks: vec![self.plan.request.locks[index].clone()],
                wait: false,
                metadata: BTreeMap::new(),
                value: self.plan.request.value.clone(),
                accepts_turn: false,
            },
            ttl_ms: millis_u32(self.ttl),
            min_hold_ms: 0,
            hold_max_ms: None,
        }
    }

    fn handle_reply(
        &mut self,
        context: &mut Context<'_>,
        command: Command,
        call: &Call,
        reply: &KeysReply,
    ) -> bool {
        let now = context.now_us;
        let claim = &mut context.model[self.number];
        if claim.is_known(now) {
            let names = claim.locks.iter().map(|it| &it.name);
            context
                .answers
                .push(Answer::of_keys(call.sent_at..=now, names.zip(&reply.keys)));
        }
        match (command, reply.is_applied) {
            (Command::Set, false) => return self.end(context, Remainder::Nothing),
            (Command::Delete, true) => {
                claim.gone_at = now;
                return self.end(context, Remainder::Nothing);
            }
            (Command::Replace, true) => context.acknowledge_value(self.number),
            _ => {}
        }
        let Some(tokens) = self.own_tokens(reply) else {
            context.check(
                self.number,
                context.model[self.number].check_end(now, reply),
            );
            return self.end(context, Remainder::Lease);
        };
        for (compare, key) in self.compares.iter_mut().zip(&reply.keys) {
            compare.version = key.version;
        }
        // After a break, the table ignores renewals, and the Redis port reports them as failed.
        let is_renewable = reply
            .keys
            .iter()
            .flat_map(|it| &it.holder)
            .all(|it| it.is_renewable);
        if reply.is_applied && (is_renewable || command == Command::Set) {
            context.count("keys_renewed", command == Command::Renew);
            context.count("key_values_replaced", command == Command::Replace);
            context.count("transactions_over_two_keys", tokens.len() > 1);
            context.rely_on(self.number, &tokens, call.sent_at + at_least_us(self.ttl));
        }
        let work_until = *self.work_until.get_or_insert(now + self.plan.work_us);
        self.due_at = work_until.min(now + context.rng.random_range(self.plan.renewal_us.clone()));
        true
    }

    /// `None` unless the client holds all its keys.
    fn own_tokens(&self, reply: &KeysReply) -> Option<Vec<Token>> {
        let tokens = reply.keys.iter().zip(&self.ids).map(|(key, id)| {
            let holder = key.holder.as_ref()?;
            (holder.id.as_ref() == Some(id)).then_some(holder.token)
        });
        tokens.collect()
    }

    fn end(&self, context: &mut Context<'_>, remainder: Remainder) -> bool {
        context.model[self.number].abandon(context.now_us, remainder);
        false
    }
}
