package sidelock

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"sidelock.dev/go/internal/testhook"
)

const (
	// A failed call waits so long for the deletion of its claim, because the process may exit next. A durable claim would outlive it.
	giveBackWait        = 100 * time.Millisecond
	durableGiveBackWait = time.Second
	// Nothing extends the deadline of a durable claim, so it may be early by this much only.
	durableEarlyMax = 100 * time.Millisecond

	overdueAfter = 2 * answerMax // from the end of the wait, until the sidecar counts as hanging
	// deadlineLateMax is how long after the timeout of a shortened wait its context must have ended.
	deadlineLateMax = time.Second
)

// acquisition is one call of Lock. However it ends, the caller has the lock or nobody has.
type acquisition struct {
	keeper  *keeper
	request Request
	origin  origin
	trace   http.Header
	reentry reentryKey

	callerDeadline time.Time // of the context; zero if it does not shorten the wait at the sidecar

	began       time.Time
	overdue     *timeout // nil if the wait is longer than waitMax
	claim       *claim
	stream      *stream // of the last request
	isShortened bool    // whether the last request has stated callerDeadline as the end of its wait
	mayExist    bool    // whether the sidecar may have the claim
	isBuffered  bool    // whether a proxy holds the stream back, which no wait cures
	outage      outage
}

func (a *acquisition) run(ctx context.Context) (*Lock, error) {
	a.began = time.Now()
	waiting, cancel := a.limit(ctx)
	defer cancel()
	waiting, done := testhook.BeginWait(waiting, a.keeper.sidecar.url, a.request.Lock)
	defer done()
	return a.attempt(ctx, waiting)
}

// attempt repeats the claim until waiting ends. The lock gets ctx.
func (a *acquisition) attempt(ctx, waiting context.Context) (*Lock, error) {
	waiter := a.keeper.waiters.add(ctx, a.request)
	defer a.keeper.waiters.remove(waiter)
	a.claim = a.keeper.newClaim(a.request, a.reentry)
	for {
		granted, status, err := a.send(waiting)
		hasProxyFailed := status >= 500 && CodeOf(err) == CodeSidecarUnreachable
		a.mayExist = a.mayExist || err == nil || status == noAnswer || hasProxyFailed
		if err == nil {
			granted, err = a.refresh(waiting, granted)
		}
		if err == nil {
			var lock *Lock
			if lock, err = a.claim.start(ctx, granted, a.stream); err == nil {
				return lock, nil
			}
		}
		if waiting.Err() != nil || !a.prepareRepeat(waiting, status, err) {
			interrupted := context.Cause(waiting)
			a.keeper.waiters.cancel(waiter, a.claim.id)
			a.giveBack(a.claim)
			return nil, cmp.Or(interrupted, beforeGrant(err))
		}
	}
}

// prepareRepeat pauses until the next attempt. It returns false if the call fails. status is that of the PUT.
func (a *acquisition) prepareRepeat(ctx context.Context, status int, err error) bool {
	code := CodeOf(err)
	if code == CodeClaimConflict && a.mayExist { // a sidecar that has restarted may be unable to continue the claim
		a.replaceClaim()
		return true
	}
	if a.isShortened && status >= http.StatusBadRequest {
		switch code {
		case CodeInvalidRequest: // a policy's max_wait_ms refuses a longer wait_ms, but only shortens wait_forever
			a.callerDeadline = time.Time{}
			return true
		case CodeWaitTimeout, CodeLockHeld, CodeLockDelay: // the caller expects the error of its context
			if !pause(ctx, deadlineLateMax) {
				return false
			}
			a.callerDeadline = time.Time{} // this context does not end at its deadline
			a.replaceClaim()
			return true
		}
	}
	if !isOutage(err) || a.isBuffered {
		return false
	}
	if code == CodeSidecarUnreachable && status == notSent && testhook.HasEnded(a.keeper.sidecar.url) {
		return false // a test server does not come back
	}
	streamIsGone := code == CodeNotFound
	if streamIsGone {
		a.keeper.retire(a.stream)
	} else if status == noAnswer {
		a.keeper.closeIdleConnections() // they may be dead, too
	}
	length, repeats := a.outage.pause(err, a.waitLeft(), streamIsGone || status == noAnswer)
	if !repeats {
		return false
	}
	isFinal := isFinalRefusal(err) && !a.request.Durable
	a.mayExist = a.mayExist || status != notSent && !isFinal && !streamIsGone
	if !pause(ctx, length) {
		return false
	}
	// Any other claim keeps its id, and so its place in the queue, or a grant whose response was lost.
	if isFinal || code == CodeClaimLost || !a.request.Durable && !a.keeper.keeps(a.claim) {
		a.replaceClaim()
	}
	return true
}

func (a *acquisition) replaceClaim() {
	next := a.keeper.newClaim(a.request, a.reentry)
	a.giveBack(a.claim)
	a.claim, a.stream, a.mayExist = next, nil, false
}

func (a *acquisition) waitLeft() time.Duration {
	left := max(a.request.Wait, 0) - time.Since(a.began)
	if a.request.Wait > waitMax {
		return left - outagePauseMax // the error of an outage must come before the wait-timeout of limit
	}
	return left
}

// beforeGrant is the error for a caller that never had the lock, and so has not lost it.
func beforeGrant(err error) error {
	var failure *LockError
	switch {
	case !errors.As(err, &failure):
		return err
	case failure.Code == CodeClaimLost:
		return unreachable("the claim ended before its grant arrived: " + failure.Reason).inTrace(failure.TraceID)
	}
	own := *failure // many calls share the error of a stream, and afterWork may change it
	return &own
}

func (a *acquisition) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	switch wait := a.request.Wait; {
	case wait == Forever:
		return ctx, func() {}
	case wait > waitMax:
		over := &LockError{Code: CodeWaitTimeout, Detail: "the lock was not granted within " + wait.String(), Retryable: true}
		return context.WithTimeoutCause(ctx, wait, over)
	default:
		ctx, a.overdue = withTimeout(ctx, max(wait, 0)+overdueAfter, unreachable("the sidecar does not answer"))
		return ctx, a.overdue.stop
	}
}

// refresh asks again after a wait: the times of the answer count from the grant, and nobody knows when that was.
func (a *acquisition) refresh(ctx context.Context, granted claimState) (now claimState, err error) {
	id, waited := granted.ClaimID, time.Since(granted.sent)
	if granted.State == "granted" && waited < granted.safeFor()/3 && (!a.request.Durable || waited < durableEarlyMax) {
		return granted, nil
	}
	pool := a.keeper.pool
	if !pool.deadlines.enter(ctx, a.overdue) {
		return granted, context.Cause(ctx)
	}
	defer func() { pool.deadlines.leave(err) }()
	// A full sidecar of an earlier release admits only the renewal. For a durable claim that costs a commit, so a read comes
	// first. The read shows no safe time if the sidecar has restarted since the grant.
	if a.request.Durable {
		if now, err := pool.sidecar.show(ctx, id); err == nil && now.SafeForMs > 0 || CodeOf(err) == CodeClaimLost {
			return now, err
		}
	}
	return pool.sidecar.renew(ctx, id, 0)
}

// giveBack undoes a claim that the caller does not get. If the DELETE overtakes the claim, the sidecar refuses the claim.
func (a *acquisition) giveBack(c *claim) {
	if !a.mayExist {
		c.forget(true)
		return
	}
	if a.stream != nil && a.stream.sendsOutcomes {
		a.keeper.cancelWait(c, a.stream)
	}
	path, wait := claimPath(c.id)+"?unused=true", giveBackWait
	if c.durable {
		wait = durableGiveBackWait
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		c.forget(hasEnded(c.keeper.pool.cleanUp(path)))
	}()
	pause(ctx, wait)
}
