package sidelock

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"
)

const (
	restartMax  = 10 * time.Second // how long a claim waits for a sidecar that restarts, unless its TTL is shorter
	giveBackMax = time.Minute      // how long the client tries to undo a failed claim, in the background
	// A failed call waits so long for that, because the process may exit next. A durable claim would outlive it.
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

	began    time.Time
	stream   *stream // of the last attempt
	isRepeat bool
	mayExist bool // whether the sidecar may have the claim
}

func (a *acquisition) run(ctx context.Context) (*Lock, error) {
	a.began = time.Now()
	waiting, cancel := a.limit(ctx)
	defer cancel()
	for {
		c := a.keeper.newClaim(a.request, a.reentry)
		a.stream, a.mayExist = nil, false
		granted, err := a.awaitGrant(waiting, c)
		if err == nil {
			granted, err = a.refresh(waiting, granted)
		}
		if err == nil {
			var lock *Lock
			if lock, err = c.start(ctx, granted, a.stream); err == nil {
				return lock, nil
			}
		}
		interrupted := context.Cause(waiting)
		a.giveBack(c)
		var loss *LockError
		switch {
		case interrupted != nil:
			return nil, interrupted
		case errors.As(err, &loss) && loss.Code == CodeClaimLost:
			// A grant expires if the process is frozen when it arrives. The wait then goes on with a new claim.
			if loss.Reason != "ttl-expired" || a.request.Durable || time.Since(a.began) >= a.request.Wait {
				return nil, unreachable("the claim ended before its grant arrived: " + loss.Reason).inTrace(loss.TraceID)
			}
		case CodeOf(err) == CodeClaimConflict && a.mayExist:
		// The sidecar has restarted, and cannot continue the claim.
		case CodeOf(err) == CodeWaitTimeout && a.request.Wait > waitMax && a.stream.isOld:
		// An old sidecar ends each wait after waitMax.
		default:
			return nil, err
		}
	}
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

// awaitGrant sends the claim, and repeats it while the sidecar restarts.
func (a *acquisition) awaitGrant(ctx context.Context, c *claim) (claimState, error) {
	patience := min(cmp.Or(a.request.TTL, restartMax), restartMax)
	var broke time.Time
	for {
		granted, status, err := a.send(ctx, c)
		switch {
		case err == nil:
			a.mayExist = true
			return granted, nil
		case status == noAnswer:
			a.mayExist, broke = true, time.Now()
		case CodeOf(err) == CodeNotFound && !a.stream.isOld:
			a.keeper.retire(a.stream)
			broke = cmp.Or(broke, time.Now())
		case status != notSent && status != http.StatusServiceUnavailable, !isRetryable(err), broke.IsZero():
			return granted, err
		}
		if time.Since(broke) > patience || !pause(ctx, retryEvery) {
			return granted, err
		}
	}
}

func (a *acquisition) send(ctx context.Context, c *claim) (granted claimState, status int, err error) {
	request, from, path := a.request, a.origin, claimPath(c.id)
	if a.isRepeat && request.Wait > 0 && request.Wait <= waitMax {
		request.Wait = max(request.Wait-time.Since(a.began), time.Millisecond)
	}
	a.isRepeat = true
	// A repeat must have the same fields, even if the sidecar was upgraded meanwhile.
	if a.stream == nil || !a.stream.isOld {
		s, err := a.keeper.connect(ctx, c)
		if err != nil {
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
	ctx, cancel := context.WithTimeout(ctx, restartMax)
	defer cancel()
	err := retry(ctx, func() (err error) {
		granted, err = a.keeper.sidecar.show(ctx, id)
		if err == nil && a.request.Durable && granted.SafeForMs == 0 { // the sidecar has restarted since the grant
			granted, err = a.keeper.sidecar.renew(ctx, id, 0)
		}
		return err
	})
	return granted, err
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
	ctx, cancel := context.WithTimeout(context.Background(), giveBackMax)
	go func() {
		defer cancel()
		err := retry(ctx, func() error { return c.keeper.sidecar.ask(ctx, "DELETE", path, nil, nil) })
		c.forget(hasEnded(claimError(err)))
	}()
	pause(ctx, wait)
}
