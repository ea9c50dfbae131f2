//! An operator who breaks a lock through a sidecar, with or without `force`.

use std::task::Poll;

use rand::RngExt;
use rand::seq::IteratorRandom;
use sidelock::sidecar::cluster_client::frame::{CallReply, CallRequest};
use sidelock::sidecar::lock_manager::state::CallerResponse;
use sidelock::sidecar::service::{BreakAnswer, SidecarMode};

use super::call::Call;
use super::context::{App, Context, Interest};
use crate::pod::Pod;
use crate::transcript;

pub struct Breaker {
    /// Of the break in the model.
    number: usize,
    call: Call,
    /// The holder's pod, and what it verifies after the break.
    next_read: Option<(usize, Interest)>,
}

impl Breaker {
    /// Chooses the lock of the oldest holder, or of any holder, in an unhealthy pod if there is one.
    /// `None` if the pod's team holds no lock.
    pub fn start(context: &mut Context<'_>, pod: usize) -> Option<Self> {
        let (now, team) = (context.now_us, context.pods[pod].team());
        let holders = context.model.live().map(|(_, it)| it);
        let holders = holders.filter(|it| it.must_hold(now) && it.team == *team);
        let is_unhealthy = |pod: &Pod| pod.manager.mode(pod.clock(now)) != SidecarMode::Normal;
        let (suspects, others): (Vec<_>, _) =
            holders.partition(|it| is_unhealthy(&context.pods[it.pod]));
        let holders = if suspects.is_empty() {
            others
        } else {
            suspects
        }
        .into_iter();
        let holder = match context.rng.random_bool(0.5) {
            true => holders.min_by_key(|it| it.granted_at),
            false => holders.choose(context.rng),
        };
        let (name, force) = (
            holder?.locks[0].name.clone(),
            context.rng.random_ratio(2, 3),
        );
        let next_read = holder
            .and_then(|it| Some((it.pod, Interest::Token(name.clone(), *it.tokens.first()?))));
        let number = context.model.record_break(now, &name, force);
        let request = CallRequest::Break {
            name,
            reason: "stuck".into(),
            force,
        };
        transcript::record(
            now,
            format_args!("break {number} at pod {pod}: {request:?}"),
        );
        let call = Call::send(
            now,
            &mut context.pods[pod],
            CallerResponse::Call,
            |it, now| it.call(now, request),
        );
        Some(Self {
            number,
            call,
            next_read,
        })
    }
}

impl App for Breaker {
    fn step(&mut self, context: &mut Context<'_>) -> bool {
        let now = context.now_us;
        let Poll::Ready(response) = self.call.poll(now, context.pods) else {
            return true;
        };
        context.next_reads.extend(self.next_read.take());
        transcript::record(now, format_args!("break {}: {response:?}", self.number));
        let sent = context.model.breaks.get_mut(self.number);
        match response {
            Some(CallerResponse::Call(Ok(CallReply::Break(answer)))) => {
                sent.ended_at = now;
                context
                    .next_reads
                    .push((self.call.pod, Interest::Lock(sent.lock.clone())));
                let is_requested = matches!(answer, BreakAnswer::Requested { .. });
                context.count("breaks_requested", is_requested);
                context.count("breaks_forced", answer == BreakAnswer::Freed);
                if !is_requested {
                    context.model.record_freed_lock(now, self.number);
                }
            }
            Some(CallerResponse::Call(Err(error))) if !error.may_have_effect() => {
                sent.ended_at = now
            }
            Some(CallerResponse::Call(Err(_))) | None => sent.failed_at = now,
            Some(other) => panic!("at {now}: the response to another request: {other:?}"),
        }
        false
    }
}
