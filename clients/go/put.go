package sidelock

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	acceptMax = 3 * answerMax // for a PUT that does not block
	// A wait ends so long before the deadline of its context, or a tenth of the time if that is less. It must time out at the
	// sidecar before the caller cancels it: waiters that cancel can keep a busy lock from being delegated.
	deadlineLead = 20 * time.Millisecond
)

// send requests the claim, and waits for the response.
func (a *acquisition) send(ctx context.Context) (granted claimState, status int, err error) {
	status, err = a.sendOnStream(ctx, &granted)
	if a.request.Durable && CodeOf(err) == CodeNotFound { // a load balancer has chosen a sidecar without the stream
		status, err = a.sendWithoutOutcome(ctx, "", &granted)
	}
	return granted, status, err
}

func (a *acquisition) sendOnStream(ctx context.Context, granted *claimState) (status int, err error) {
	// The slot comes first, because the stream may break while the call waits for it.
	pool := a.keeper.pool
	if !pool.claims.enter(ctx, a.overdue) {
		return notSent, context.Cause(ctx)
	}
	s, err := a.keeper.connect(ctx, a.claim)
	if err != nil {
		pool.claims.pass()
		a.isBuffered = s != nil && s.isBuffered
		return notSent, err
	}
	a.stream = s
	query := "?client=" + s.clientID
	if !s.sendsOutcomes {
		pool.claims.pass()
		return a.sendWithoutOutcome(ctx, query, granted)
	}
	id, arrival := s.pending.expect()
	defer s.pending.forget(id)
	accepting, limit := withTimeout(ctx, acceptMax, context.DeadlineExceeded)
	preferences := "stream-outcome=" + id + ", claim-connections=" + strconv.Itoa(cap(pool.claims.slots))
	status, err = a.put(accepting, pool.sidecar, query, preferences, granted)
	limit.stop()
	if !a.keeper.isCurrent(s) {
		pool.sidecar.transport.CloseIdleConnections() // this one has just become idle, and may lead to the old sidecar
	}
	pool.claims.leave(err)
	if status != http.StatusAccepted {
		return status, err
	}
	return pool.sidecar.awaitOutcome(ctx, s, arrival, granted)
}

// sendWithoutOutcome blocks on a connection of its own, unless the claim does not wait.
func (a *acquisition) sendWithoutOutcome(ctx context.Context, query string, granted *claimState) (status int, err error) {
	if a.request.Wait > 0 {
		return a.put(ctx, a.keeper.sidecar, query, "", granted)
	}
	pool := a.keeper.pool
	if !pool.claims.enter(ctx, a.overdue) {
		return notSent, context.Cause(ctx)
	}
	defer func() { pool.claims.leave(err) }()
	return a.put(ctx, pool.sidecar, query, "", granted)
}

func (a *acquisition) put(ctx context.Context, via *sidecar, query, preference string, granted *claimState) (status int, err error) {
	request := a.request
	request.Wait, a.isShortened = a.waitToState()
	put, err := via.newRequest(ctx, "PUT", claimPath(a.claim.id)+query, request.body(a.origin))
	if err != nil {
		return notSent, err
	}
	copyTraceContext(put.Header, a.trace)
	if request.Candidate {
		preference = strings.TrimSuffix("candidate, "+preference, ", ")
	}
	if preference != "" {
		put.Header["Prefer"] = []string{preference}
	}
	granted.sent = time.Now()
	return via.exchange(put, granted)
}

// waitToState is the rest of the wait, or the time until the caller's deadline if that comes first. A wait never becomes a try.
func (a *acquisition) waitToState() (wait time.Duration, isShortened bool) {
	if wait = a.request.Wait; wait <= 0 {
		return wait, false
	}
	if wait <= waitMax {
		wait -= time.Since(a.began)
	}
	if deadline := a.callerDeadline; !deadline.IsZero() && deadline.Sub(a.began) < a.request.Wait {
		if left := time.Until(deadline); left <= waitMax {
			wait, isShortened = left-min(left/10, deadlineLead), true
		}
	}
	return max(wait, time.Millisecond), isShortened
}
