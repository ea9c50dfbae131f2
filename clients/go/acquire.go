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
)

// acquisition is one call of Lock. However it ends, the caller has the lock or nobody has.
type acquisition struct {
	keeper  *keeper
	request Request
	origin  origin
	trace   http.Header
	reentry reentryKey

	began      time.Time
	claim      *claim
	stream     *stream // of the last request
	isDelayed  bool    // whether a part of the wait has passed before the next request
	mayExist   bool    // whether the sidecar may have the claim
	isBuffered bool    // whether a proxy holds the stream back, which no wait cures
	outage     outage
}

func (a *acquisition) run(ctx context.Context) (*Lock, error) {
	a.began = time.Now()
	waiting, cancel := a.limit(ctx)
	defer cancel()
	waiting, done := testhook.BeginWait(waiting, a.keeper.sidecar.url, a.request.Lock)
	defer done()
	if a.request.Wait > 0 {
		admitted, leave := waiters.join(a.keeper, a.request)
		defer leave()
		select {
		case <-admitted:
		default:
			if err := waiters.await(waiting, admitted, a.request); err != nil {
				return nil, err
			}
			a.isDelayed = true
		}
	}
	return a.attempt(ctx, waiting)
}

// attempt repeats the claim until waiting ends. The lock gets ctx.
func (a *acquisition) attempt(ctx, waiting context.Context) (*Lock, error) {
	a.claim = a.keeper.newClaim(a.request, a.reentry)
	for {
		granted, status, err := a.send(waiting, a.claim)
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
			a.giveBack(a.claim)
			return nil, cmp.Or(interrupted, beforeGrant(err))
		}
	}
}

// prepareRepeat pauses until the next attempt. It returns false if the call fails. status is that of the PUT.
func (a *acquisition) prepareRepeat(ctx context.Context, status int, err error) bool {
	code := CodeOf(err)
	// A sidecar that has restarted may be unable to continue the claim. An old one ends each wait after waitMax.
	if code == CodeClaimConflict && a.mayExist || code == CodeWaitTimeout && a.request.Wait > waitMax && a.stream.isOld {
		a.replaceClaim()
		return true
	}
	if !isOutage(err) || a.isBuffered {
		return false
	}
	if code == CodeSidecarUnreachable && status == notSent && testhook.HasEnded(a.keeper.sidecar.url) {
		return false // a test server does not come back
	}
	streamIsGone := code == CodeNotFound && !a.stream.isOld
	if streamIsGone {
		a.keeper.retire(a.stream)
	} else if status == noAnswer {
		a.keeper.sidecar.transport.CloseIdleConnections() // they may be dead, too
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
	if loss := (*LockError)(nil); errors.As(err, &loss) && loss.Code == CodeClaimLost {
		return unreachable("the claim ended before its grant arrived: " + loss.Reason).inTrace(loss.TraceID)
	}
	return err
}

func (a *acquisition) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	switch wait := a.request.Wait; {
	case wait == Forever:
		return ctx, func() {}
	case wait > waitMax:
		over := &LockError{Code: CodeWaitTimeout, Detail: "the lock was not granted within " + wait.String(), Retryable: true}
		return context.WithTimeoutCause(ctx, wait, over)
	default:
		return context.WithTimeoutCause(ctx, max(wait, 0)+2*answerMax, unreachable("the sidecar does not answer"))
	}
}

func (a *acquisition) send(ctx context.Context, c *claim) (granted claimState, status int, err error) {
	request, from, path := a.request, a.origin, claimPath(c.id)
	if a.isDelayed && request.Wait > 0 && request.Wait <= waitMax {
		request.Wait = max(request.Wait-time.Since(a.began), time.Millisecond)
	}
	a.isDelayed = true
	// A repeat must have the same fields, even if the sidecar was upgraded meanwhile.
	if a.stream == nil || !a.stream.isOld {
		s, err := a.keeper.connect(ctx, c)
		if err != nil {
			a.isBuffered = s != nil && s.isBuffered
			return granted, notSent, err
		}
		a.stream = s
	}
	if a.stream.isOld {
		request.Wait, from = min(request.Wait, waitMax), origin{}
	} else {
		path += "?client=" + a.stream.clientID
	}
	put, err := a.keeper.sidecar.newRequest(ctx, "PUT", path, request.body(from))
	if err != nil {
		return granted, notSent, err
	}
	copyTraceContext(put.Header, a.trace)
	if a.request.Candidate {
		put.Header.Set("Prefer", "candidate")
	}
	granted.sent = time.Now()
	status, err = a.keeper.sidecar.exchange(put, &granted)
	return granted, status, err
}

// refresh asks again after a wait: the times of the answer count from the grant, and nobody knows when that was.
func (a *acquisition) refresh(ctx context.Context, granted claimState) (claimState, error) {
	id, waited := granted.ClaimID, time.Since(granted.sent)
	if granted.State == "granted" && waited < granted.safeFor()/3 && (!a.request.Durable || waited < durableEarlyMax) {
		return granted, nil
	}
	// A full sidecar of an earlier release admits only the renewal. For a durable claim that costs a commit, so a read comes
	// first. The read shows no safe time if the sidecar has restarted since the grant.
	if a.request.Durable {
		if now, err := a.keeper.sidecar.show(ctx, id); err == nil && now.SafeForMs > 0 || CodeOf(err) == CodeClaimLost {
			return now, err
		}
	}
	return a.keeper.sidecar.renew(ctx, id, 0)
}

// giveBack undoes a claim that the caller does not get. If the DELETE overtakes the claim, the sidecar refuses the claim.
func (a *acquisition) giveBack(c *claim) {
	if !a.mayExist {
		c.forget(true)
		return
	}
	path, wait := claimPath(c.id), giveBackWait
	if !a.stream.isOld {
		path += "?unused=true"
	}
	if c.durable {
		wait = durableGiveBackWait
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		c.forget(hasEnded(c.keeper.sidecar.cleanUp(path)))
	}()
	pause(ctx, wait)
}
