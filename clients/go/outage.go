package sidelock

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

const (
	staleRepeatsMax = 5
	outagePauseMin  = 100 * time.Millisecond
	outagePauseMax  = time.Second
	outageOverAfter = 10 * time.Second // without a failure
	warnAfter       = 2 * time.Second
	warnEvery       = time.Minute
)

// outageWarning is shared by all calls of the process.
var outageWarning rareWarning

// isFinalRefusal reports whether err is an outage in which the request has left no session claim behind.
func isFinalRefusal(err error) bool {
	code := CodeOf(err)
	return code == CodeDraining || code == CodeClosed || code == CodeSessionLost
}

// isOutage reports whether a call rides through err while its wait lasts.
func isOutage(err error) bool {
	var failure *LockError
	if !errors.As(claimError(err), &failure) {
		return false
	}
	switch failure.Code {
	case CodeSidecarUnreachable:
		return failure.Retryable // not if a proxy refuses the request
	case CodeNoQuorum, CodeCoreUnreachable, CodeCredentialsRefused, CodeDelegateUnreachable, CodeJeopardy, CodeOverloaded:
		return true
	}
	switch failure.Reason { // how an outage can end a claim before its caller has the lock
	case "not-found", "ttl-expired", "stream-closed", "caller-gone", "unattended", "refused", "draining", "session-expired",
		"session-lost", "cluster-restored":
		return true
	}
	return isFinalRefusal(err)
}

// outage is the failed attempts of one call.
type outage struct {
	began, failedAt time.Time
	staleRepeats    int
}

// pause returns the time until the next attempt, and false if the call fails. isStale means that only the connection or the
// stream may be out of date, so even a call without a wait tries again.
func (o *outage) pause(err error, waitLeft time.Duration, isStale bool) (time.Duration, bool) {
	if waitLeft <= 0 {
		o.staleRepeats++
		return outagePauseMin / 2, isStale && o.staleRepeats <= staleRepeatsMax
	}
	if full := (*LockError)(nil); errors.As(err, &full) && full.Code == CodeOverloaded && full.RetryAfter > outagePauseMax {
		warnOfOutage(err) // the sidecar spreads the repetitions of a crowd
		return min(full.RetryAfter, waitLeft), true
	}
	now := time.Now()
	if now.Sub(o.failedAt) > outageOverAfter {
		o.began = now
	}
	o.failedAt = now
	lasted := now.Sub(o.began)
	if lasted >= warnAfter {
		warnOfOutage(err)
	}
	longest := min(outagePauseMin+lasted/2, outagePauseMax)
	return min(longest-rand.N(longest/2), waitLeft), true
}

func warnOfOutage(err error) {
	outageWarning.log("sidelock: waiting for an outage to end", "error", err)
}

// rareWarning is logged at most once in warnEvery.
type rareWarning struct{ loggedAt atomic.Pointer[time.Time] }

func (w *rareWarning) log(message string, fields ...any) {
	now, last := time.Now(), w.loggedAt.Load()
	if (last == nil || now.Sub(*last) >= warnEvery) && w.loggedAt.CompareAndSwap(last, &now) {
		go slog.Warn(message, fields...) // a full log pipe must not hold up a stream
	}
}
