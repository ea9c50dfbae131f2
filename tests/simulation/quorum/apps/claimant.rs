//! An app of the HTTP API, with one session claim or durable claim. It has one request under way at a time.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use rand::RngExt;
use sidelock::sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock::sidecar::service::{
    Binding, ClaimAnswer, ClaimError, ClaimReason, ClaimState, ClaimView, ReleaseAnswer,
    Unavailable,
};
use sidelock::table::id::ClaimId;
use sidelock::table::version::Feature;

use super::call::Call;
use super::context::{App, Context, Interest};
use super::plan::{Plan, random_ttl};
use crate::invariants::isolation;
use crate::invariants::leases::ExpectedLease;
use crate::model::{ClaimNumber, Kind, NEVER, Remainder, at_least_us};
use crate::transcript;

/// The pause after a request that has failed.
const RETRY_US: u64 = 250_000;
/// An app does not wait longer for a renewal or a release.
const RESPONSE_TIMEOUT_US: u64 = 8_000_000;
const LONG_POLL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Requesting,
    Queued { revision: u64 },
    Working { until: u64 },
    Releasing,
    Ended,
}

pub struct Claimant {
    number: ClaimNumber,
    id: ClaimId,
    pod: usize,
    plan: Plan,
    phase: Phase,
    call: Option<Call>,
    /// When to hang up on the call, or else when to send the next one.
    due_at: u64,
    renew_at: u64,
    give_up_at: u64,
    lease: ExpectedLease,
    /// Whether the renewal under way has a value.
    is_publishing: bool,
    /// Whether the last renewal was so slow that the app reads its claim next.
    must_read: bool,
    /// Whether the claim must have its last value once it is granted.
    has_value_for_grant: bool,
    /// What may be left of the claim if its request fails.
    after_failure: Remainder,
    /// The sidecar's process to which the app has an event stream.
    bound_to: Option<u64>,
}

impl App for Claimant {
    fn step(&mut self, context: &mut Context<'_>) -> bool {
        if context.model[self.number].has_lost_pod {
            return false;
        }
        if self.call.is_none() && self.due_at <= context.now_us && !context.is_paused(self.pod) {
            self.call = self.send(context);
        }
        if let Some(call) = self.call.take() {
            self.follow(context, call);
        }
        self.phase != Phase::Ended
    }
}

impl Claimant {
    pub fn new(context: &mut Context<'_>, number: ClaimNumber, plan: Plan) -> Self {
        let (now, claim) = (context.now_us, &context.model[number]);
        let keeps_grant = plan.kind == Kind::Durable && !claim.had(Feature::RepeatedConfirmations);
        Self {
            number,
            id: claim.id.clone(),
            pod: claim.pod,
            phase: Phase::Requesting,
            call: None,
            due_at: now,
            renew_at: now + context.rng.random_range(plan.renewal_us.clone()),
            give_up_at: plan.patience_us.map_or(NEVER, |it| now + it),
            lease: ExpectedLease::new(&plan.request),
            is_publishing: false,
            must_read: false,
            has_value_for_grant: false,
            // These are the two exceptions of guarantee 4.
            after_failure: match plan.request.queue || keeps_grant {
                true => Remainder::Lease,
                false => Remainder::Nothing,
            },
            bound_to: None,
            plan,
        }
    }

    fn send(&mut self, context: &mut Context<'_>) -> Option<Call> {
        let now = context.now_us;
        self.due_at = now + RESPONSE_TIMEOUT_US;
        context.model[self.number].is_awaited = false;
        match self.phase {
            Phase::Requesting => Some(self.request(context)),
            Phase::Queued { .. } if self.give_up_at <= now => Some(self.release(context)),
            Phase::Queued { .. } if self.renew_at <= now => Some(self.renew(context)),
            Phase::Queued { revision } => Some(self.await_change(context, revision)),
            Phase::Working { until } if until <= now => self.stop_work(context),
            Phase::Working { .. } if self.must_read => Some(self.read(context)),
            Phase::Working { .. } => Some(self.renew(context)),
            Phase::Releasing => Some(self.release(context)),
            Phase::Ended => None,
        }
    }

    fn request(&mut self, context: &mut Context<'_>) -> Call {
        self.due_at = self.give_up_at;
        context.model[self.number].is_awaited = true;
        let (id, mut request) = (self.id.clone(), self.plan.request.clone());
        let pod = &mut context.pods[self.pod];
        let allowed = pod.policies.apply(&mut request, &pod.config.name_prefix);
        Call::send(
            context.now_us,
            pod,
            CallerResponse::Claim,
            |it, now| match allowed {
                Ok(()) => it.claim(now, id, request, self.number.trace_id()),
                Err(refusal) => Completion::Ready(Err(refusal)),
            },
        )
    }

    fn await_change(&mut self, context: &mut Context<'_>, revision: u64) -> Call {
        let poll_end = context.now_us + at_least_us(LONG_POLL);
        self.due_at = poll_end.min(self.give_up_at).min(self.renew_at);
        context.model[self.number].is_awaited = true;
        let pod = &mut context.pods[self.pod];
        Call::send(context.now_us, pod, CallerResponse::View, |it, now| {
            it.poll_claim(now, &self.id, Some(revision), LONG_POLL)
        })
    }

    fn read(&mut self, context: &mut Context<'_>) -> Call {
        self.must_read = false;
        let pod = &mut context.pods[self.pod];
        Call::send(context.now_us, pod, CallerResponse::View, |it, now| {
            it.poll_claim(now, &self.id, None, Duration::ZERO)
        })
    }

    fn renew(&mut self, context: &mut Context<'_>) -> Call {
        let (now, varies) = (context.now_us, self.plan.varies_renewals);
        let is_queued = matches!(self.phase, Phase::Queued { .. });
        self.renew_at = match is_queued {
            true => NEVER,
            false => now + context.rng.random_range(self.plan.renewal_us.clone()),
        };
        let ttl = (varies && context.rng.random_ratio(1, 3)).then(|| random_ttl(context.rng));
        self.is_publishing = varies && context.rng.random_ratio(1 + u32::from(is_queued), 3);
        let claim = &mut context.model[self.number];
        let value: Option<Arc<str>> = self.is_publishing.then(|| claim.next_value(now));
        if let Some(ttl) = ttl {
            claim.request_lease(now, ttl);
            self.lease.request(ttl);
        }
        let pod = self.any_sidecar(context);
        Call::send(
            now,
            &mut context.pods[pod],
            CallerResponse::Renew,
            |it, now| it.renew_by_id(now, &self.id, ttl, value),
        )
    }

    fn stop_work(&mut self, context: &mut Context<'_>) -> Option<Call> {
        let (now, pod) = (context.now_us, &mut context.pods[self.pod]);
        if self.bound_to == Some(pod.process) {
            context.model[self.number].give_up(now, Duration::ZERO);
            pod.change(now, |it, now| {
                it.unbind_stream(now, &self.id, Binding::KeepsAlive, true)
            });
            context.count("streams_closed_by_apps", true);
            self.end(context, Remainder::Nothing);
        } else if self.plan.releases {
            return Some(self.release(context));
        } else {
            context.count("dead_holders", true);
            self.end(context, Remainder::Lease);
        }
        None
    }

    fn release(&mut self, context: &mut Context<'_>) -> Call {
        let pod = match self.phase {
            Phase::Working { .. } => self.any_sidecar(context),
            _ => self.pod,
        };
        self.phase = Phase::Releasing;
        let (now, is_async) = (context.now_us, context.rng.random_ratio(1, 4));
        let claim = &mut context.model[self.number];
        claim.give_up(now, self.plan.request.min_hold);
        context
            .coverage
            .add("min_holds", u64::from(claim.safe_until > now));
        Call::send(
            now,
            &mut context.pods[pod],
            CallerResponse::Release,
            |it, now| match is_async.then(|| it.release_async(now, &self.id)).flatten() {
                Some(result) => Completion::Ready(result),
                None => it.release_by_id(now, &self.id, false),
            },
        )
    }

    fn any_sidecar(&self, context: &mut Context<'_>) -> usize {
        match self.plan.kind == Kind::Durable && self.plan.varies_renewals {
            true => context.pod_of_team(self.pod),
            false => self.pod,
        }
    }

    fn follow(&mut self, context: &mut Context<'_>, call: Call) {
        let now = context.now_us;
        let misses_response = self.plan.misses_response
            && self.phase == Phase::Requesting
            && !self.plan.request.queue
            && call.has_late_response(context.pods);
        if (misses_response || self.due_at <= now) && call.hang_up(now, context.pods, &self.id) {
            context.count("responses_missed", misses_response);
            transcript::record(now, format_args!("{:?} hangs up", self.number));
            context.count("hang_ups", self.phase == Phase::Requesting);
            return self.handle_silence(context, 0);
        }
        let Poll::Ready(response) = call.poll(now, context.pods) else {
            self.call = Some(call);
            return;
        };
        self.due_at = now;
        transcript::record(
            now,
            format_args!(
                "{:?} {:?} at pod {} since {}: {response:?}",
                self.number, self.phase, call.pod, call.sent_at
            ),
        );
        let result = match response {
            None => return self.handle_silence(context, RETRY_US),
            Some(CallerResponse::ClaimChanged) => return,
            Some(CallerResponse::Release(result)) => return self.handle_release(context, &result),
            Some(CallerResponse::Claim(result)) => result.map(|answer| match answer {
                ClaimAnswer::Granted(view)
                | ClaimAnswer::AlreadyGranted(view)
                | ClaimAnswer::Queued(view) => view,
            }),
            Some(CallerResponse::View(result)) => result,
            Some(CallerResponse::Renew(result)) => {
                result.inspect(|view| self.handle_renewal(context, &call, view))
            }
            Some(other) => panic!("at {now}: the response to another request: {other:?}"),
        };
        match result {
            Ok(view) => self.handle_view(context, &call, &view),
            Err(error) => self.handle_error(context, &error),
        }
    }

    fn handle_renewal(&mut self, context: &mut Context<'_>, call: &Call, view: &ClaimView) {
        let (now, is_elsewhere) = (context.now_us, call.pod != self.pod);
        let is_queued = view.state == ClaimState::Queued;
        context.count("renewals_of_waiters", is_queued);
        context.count("renewals_at_other_sidecars", is_elsewhere);
        let claim = &context.model[self.number];
        let keeps_terms = claim.kind == Kind::Session || claim.had(Feature::RenewedTerms);
        self.lease.acknowledge();
        if is_queued {
            // A session claim publishes the value some time after its grant.
            self.has_value_for_grant =
                self.is_publishing && view.is_durable && (keeps_terms || !is_elsewhere);
            return;
        }
        let took = Duration::from_micros(now - call.sent_at);
        self.must_read =
            self.plan.reads_after_slow_renewal && view.safe_for.is_some_and(|it| took > it / 10);
        if self.is_publishing {
            context.acknowledge_value(self.number);
        }
        if keeps_terms && !context.model.has_hold_policy {
            let served_since = context.connections.all_served_since();
            let checked = self.lease.check_renewal(
                call.sent_at..now,
                served_since,
                &context.model[self.number],
                view,
            );
            context.count("leases_checked", served_since <= call.sent_at);
            context.check(self.number, checked);
        }
    }

    fn handle_view(&mut self, context: &mut Context<'_>, call: &Call, view: &ClaimView) {
        let checked = isolation::check_view(context.model, self.number, &self.plan.request, view);
        context.check(self.number, checked);
        match view.state {
            ClaimState::Queued => {
                // The cluster cannot know yet of a waiter that was queued at once.
                if self.phase == Phase::Requesting && call.sent_at == context.now_us {
                    context.next_reads.push((self.pod, Interest::Waiters));
                }
                let claim = &mut context.model[self.number];
                claim.queued_at = claim.queued_at.min(context.now_us);
                self.phase = Phase::Queued {
                    revision: view.revision,
                };
            }
            ClaimState::Granted | ClaimState::Jeopardy => self.handle_grant(context, call, view),
            _ended => self.handle_end(context, view.reason),
        }
    }

    fn handle_grant(&mut self, context: &mut Context<'_>, call: &Call, view: &ClaimView) {
        let now = context.now_us;
        let until = match self.phase {
            Phase::Working { until } => until,
            _ => self.start_work(context, view),
        };
        self.phase = Phase::Working { until };
        self.due_at = match self.must_read {
            true => now,
            false => until.min(self.renew_at),
        };
        let safe_until = view
            .safe_until
            .filter(|_| view.state == ClaimState::Granted);
        let safe_until = safe_until.map_or(0, |it| context.pods[call.pod].simulated_us(it));
        context.rely_on(self.number, &view.tokens, safe_until);
        let claim = &mut context.model[self.number];
        claim.safe_from_request_until = call.sent_at + safe_until.saturating_sub(now);
        if let Some(token) = claim.tokens.first().filter(|_| self.plan.verifies) {
            let own = Interest::Token(claim.locks[0].name.clone(), *token);
            context.next_reads.push((self.pod, own));
        }
        if std::mem::take(&mut self.has_value_for_grant) && safe_until > now {
            context.acknowledge_value(self.number);
        }
    }

    /// Returns when the work ends.
    fn start_work(&mut self, context: &mut Context<'_>, view: &ClaimView) -> u64 {
        let now = context.now_us;
        context.model[self.number].has_earlier_request &= view.granted_locally;
        context.count("local_grants", view.granted_locally);
        context.count(
            "durable_waiters_granted",
            view.is_durable && view.queue_entry.is_some(),
        );
        context.model[self.number].is_awaited = false;
        // A request without a response need not have taken effect. But the first waiter of a lock is never batched (rule S21).
        if let Some(entry) = &view.queue_entry
            && entry.claims_ahead == 0
            && !view.is_durable
        {
            context.model[self.number].queued_at =
                context.pods[self.pod].simulated_us(entry.queued_at) + 1;
        }
        self.renew_at = now + context.rng.random_range(0..self.plan.renewal_us.end);
        if self.plan.binds_stream && !context.is_paused(self.pod) {
            let pod = &mut context.pods[self.pod];
            let bound = pod.change(now, |it, now| {
                it.bind_stream(now, &self.id, Binding::KeepsAlive)
            });
            self.bound_to = bound.is_ok().then_some(pod.process);
        }
        now + self.plan.work_us
    }

    fn handle_error(&mut self, context: &mut Context<'_>, error: &ClaimError) {
        context.check(
            self.number,
            isolation::check_error(context.model, self.number, error),
        );
        context.count(
            "wait_timeouts",
            matches!(error, ClaimError::WaitTimeout { .. }),
        );
        context.count(
            "ids_refused_before_finalize",
            matches!(error, ClaimError::Conflict(_)),
        );
        context.count(
            "refusals_by_policies",
            matches!(
                error,
                ClaimError::BeyondPolicy { .. }
                    | ClaimError::TooManyClaims { .. }
                    | ClaimError::QueueFull { .. }
            ),
        );
        match (self.phase, error) {
            // The response shows the grant.
            (Phase::Requesting, ClaimError::Jeopardy(_)) => self.phase = Phase::Releasing,
            // The claim has ended, and another team has its id. The check above allows that only before table version 4.
            (Phase::Queued { .. }, ClaimError::Unavailable(Unavailable::Forbidden(_))) => {
                self.handle_end(context, None)
            }
            (_, ClaimError::Unavailable(_) | ClaimError::Jeopardy(_)) => {
                self.handle_silence(context, RETRY_US)
            }
            // The app takes the other claim for a leftover of its last run.
            (Phase::Requesting, ClaimError::Conflict(_)) => self.phase = Phase::Releasing,
            (Phase::Requesting, _) => self.handle_failure(context),
            (_, ClaimError::Ended(view)) => self.handle_end(context, view.reason),
            _unknown_id => self.handle_end(context, None),
        }
    }

    /// The app has not learned the outcome of its request.
    fn handle_silence(&mut self, context: &mut Context<'_>, pause_us: u64) {
        self.due_at = context.now_us + pause_us;
        match self.phase {
            Phase::Requesting if self.plan.retries && self.due_at < self.give_up_at => {
                self.plan.retries = false;
                context.model[self.number].has_earlier_request = true;
                context.model[self.number].is_awaited = false;
                context.count("repeated_requests", true);
            }
            Phase::Requesting => self.handle_failure(context),
            Phase::Releasing => self.end(context, Remainder::Lease),
            Phase::Queued { .. } | Phase::Working { .. } | Phase::Ended => self.lease.doubt(),
        }
    }

    fn handle_failure(&mut self, context: &mut Context<'_>) {
        if self.plan.deletes_after_failure {
            // A release that overtakes the give-back starts the minimum hold.
            self.end(context, self.after_failure.max(Remainder::MinHold));
            self.phase = Phase::Releasing;
        } else {
            self.end(context, self.after_failure);
        }
    }

    /// The claim has ended without a release.
    fn handle_end(&mut self, context: &mut Context<'_>, reason: Option<ClaimReason>) {
        let claim = &context.model[self.number];
        let is_max_hold = reason == Some(ClaimReason::MaxHold);
        // Such a table refuses a value in the last lease, and the app gets the end early.
        if !(is_max_hold && claim.kind == Kind::Durable && !claim.had(Feature::LastLeases)) {
            context.check(self.number, claim.check_end(context.now_us, &reason));
        }
        context.count("max_holds", is_max_hold);
        let is_broken = reason == Some(ClaimReason::Broken);
        if is_broken && !context.model[self.number].may_be_broken {
            context.check(self.number, Err("a claim is broken without a break".into()));
        }
        context.count("claims_broken", is_broken);
        self.end(context, Remainder::Lease);
    }

    fn handle_release(
        &mut self,
        context: &mut Context<'_>,
        result: &Result<ReleaseAnswer, ClaimError>,
    ) {
        match result {
            Ok(ReleaseAnswer::Released) => {
                let claim = &mut context.model[self.number];
                if self.plan.request.min_hold.is_zero()
                    && !claim.tokens.is_empty()
                    && !claim.has_earlier_request
                {
                    claim.gone_at = claim.gone_at.min(context.now_us);
                }
                self.end(context, Remainder::MinHold);
            }
            Ok(ReleaseAnswer::Accepted) if self.plan.kind == Kind::Session => {
                self.end(context, Remainder::MinHold)
            }
            Ok(ReleaseAnswer::Accepted) => self.end(context, Remainder::Lease),
            Err(error) => {
                context.check(
                    self.number,
                    isolation::check_error(context.model, self.number, error),
                );
                self.end(context, Remainder::Lease);
            }
        }
    }

    fn end(&mut self, context: &mut Context<'_>, remainder: Remainder) {
        context.model[self.number].abandon(context.now_us, remainder);
        self.phase = Phase::Ended;
    }
}
