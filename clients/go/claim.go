package sidelock

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"
)

// lostReleaseMax limits the release of a lost claim, whose sidecar may hang. The claim ends with its lease anyway.
const lostReleaseMax = time.Second

// claim is the client's state of one claim, from its request to its release. The keeper's mutex guards it: callers hold
// the mutex, except those of start, renew, acceptRenewal, release, lossHeader and forget.
type claim struct {
	keeper  *keeper
	id      string
	durable bool
	owner   string     // as stated
	reentry reentryKey // zero unless the claim is re-entrant
	renewal sync.Mutex // makes the last answer that of the last renewal

	asyncRelease bool
	lockNames    []string

	locks        []*Lock // that are not released; several after a re-entry
	loss         error
	releasedByID error // a loss for the work, but the renewals go on while the work winds down
	lease        time.Duration
	deadline     time.Time
	alarm        *time.Timer // at the deadline; nil until the grant
	due, halfDue time.Time   // for an extension of the deadline
	stream       *stream     // of the last request or renewal
	needsStream  bool        // counts in keeper.unreleased
}

func (c *claim) is(other *claim) bool { return c == other }

func (c *claim) isGranted() bool { return c.alarm != nil }

// start returns the lock of a claim that was granted under the stream s.
func (c *claim) start(ctx context.Context, granted claimState, s *stream) (*Lock, error) {
	k := c.keeper
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if c.loss != nil {
		return nil, c.loss
	}
	c.stream, c.lease = s, time.Duration(granted.ExpiresInMs)*time.Millisecond
	c.setDeadline(granted.deadline())
	lock := c.newLock(ctx)
	lock.setTokens(granted)
	if c.reentry.goroutine != "" {
		k.reentrant[c.reentry] = c
	}
	switch {
	case c.durable:
		k.durable[c.id] = append(k.durable[c.id], c)
		c.leaveStream()
	case s != k.stream:
		k.wakeBy(time.Now())
	}
	return lock, nil
}

func (c *claim) newLock(ctx context.Context) *Lock {
	lock := &Lock{ClaimID: c.id, claim: c}
	if c.reentry != (reentryKey{}) {
		ctx = context.WithValue(ctx, c.reentry.lockSet, c)
	}
	lock.ctx, lock.cancel = context.WithCancelCause(ctx)
	c.locks = append(c.locks, lock)
	return lock
}

func (c *claim) setDeadline(deadline time.Time) {
	c.deadline = deadline
	if c.alarm != nil {
		c.alarm.Reset(time.Until(deadline))
	} else {
		c.alarm = time.AfterFunc(time.Until(deadline), func() {
			c.keeper.mutex.Lock()
			defer c.keeper.mutex.Unlock()
			c.check()
		})
	}
	if !c.durable {
		c.planExtension()
	}
}

func (c *claim) planExtension() {
	now := time.Now()
	third := max(c.deadline.Sub(now)/3, retryEvery)
	c.due, c.halfDue = now.Add(third), now.Add(third/2)
	c.keeper.wakeBy(c.due)
}

// check returns the loss, if there is one. It reads the clock, because the alarm is late after a pause of the process.
func (c *claim) check() error {
	if c.loss == nil && len(c.locks) > 0 && !time.Now().Before(c.deadline) {
		c.lose(lost("deadline-passed"))
		c.keeper.abandon(c)
	}
	return c.loss
}

// lossForWork is check, or else the release by id.
func (c *claim) lossForWork() error { return cmp.Or(c.check(), c.releasedByID) }

// lose is final: the client no longer keeps the claim alive.
func (c *claim) lose(loss error) {
	if c.loss != nil {
		return
	}
	c.loss = loss
	c.stopKeeping()
	for _, lock := range c.locks {
		lock.end(loss)
	}
	if c.needsStream && c.isGranted() { // the app may never release it
		time.AfterFunc(c.lease, func() {
			c.keeper.mutex.Lock()
			defer c.keeper.mutex.Unlock()
			c.leaveStream()
		})
	}
}

func (c *claim) stopKeeping() {
	if k := c.keeper; !c.durable {
		delete(k.claims, c.id)
	} else if k.durable[c.id] = slices.DeleteFunc(k.durable[c.id], c.is); len(k.durable[c.id]) == 0 {
		delete(k.durable, c.id)
	}
	if c.alarm != nil {
		c.alarm.Stop()
	}
}

func (c *claim) leaveStream() {
	if c.needsStream {
		c.needsStream = false
		c.keeper.unreleased--
		c.keeper.usedAt = time.Now()
	}
}

func (c *claim) renew(ctx context.Context, ttl time.Duration) error {
	c.renewal.Lock()
	defer c.renewal.Unlock()
	now, err := c.keeper.sidecar.renew(ctx, c.id, ttl)
	if err = c.acceptRenewal(now, err); err != nil || !now.isEarly() {
		return err
	}
	return c.acceptRenewal(c.keeper.sidecar.refresh(ctx, now), nil)
}

func (c *claim) acceptRenewal(now claimState, err error) error {
	c.keeper.mutex.Lock()
	defer c.keeper.mutex.Unlock()
	switch {
	case len(c.locks) == 0:
		return ErrReleased
	case CodeOf(err) == CodeClaimLost:
		c.lose(err)
	case err != nil:
		return err
	case c.check() == nil:
		c.setDeadline(now.deadline())
		for _, lock := range c.locks {
			lock.setTokens(now)
		}
	}
	return c.loss
}

// release ends the claim at the sidecar, and returns the sidecar's answer.
func (c *claim) release(isLost bool) (err error) {
	path := claimPath(c.id)
	if !c.durable { // c.stream is final, since the claim is no longer kept
		path += "?client=" + c.stream.clientID // saves the event of this release
	}
	if isLost {
		ctx, limit := withTimeout(context.Background(), lostReleaseMax, context.DeadlineExceeded)
		defer limit.stop()
		err = c.keeper.pool.delete(ctx, limit, path, c.lossHeader())
	} else {
		if c.stream == nil || c.stream.sendsOutcomes { // a claim that was taken over has no stream
			c.keeper.awaitCancellations(c.lockNames)
		}
		err = c.keeper.pool.release(path, c.asyncRelease)
	}
	c.forget(hasEnded(err))
	return err
}

// lossHeader reports a loss to the sidecar, which may not know of it, and would count a release. A release by id is not a loss.
func (c *claim) lossHeader() http.Header {
	c.keeper.mutex.Lock()
	defer c.keeper.mutex.Unlock()
	if c.loss == nil {
		return nil
	}
	return http.Header{"Prefer": {"lost"}}
}

// hasEnded reports whether the claim is gone after a release with this result.
func hasEnded(err error) bool { return err == nil || CodeOf(err) == CodeClaimLost }

// forget is the last step of each claim. If the claim may not have ended at the sidecar, it ends with its lease.
func (c *claim) forget(ended bool) {
	c.keeper.mutex.Lock()
	defer c.keeper.mutex.Unlock()
	c.stopKeeping()
	c.leaveStream()
	if !ended {
		c.keeper.abandon(c)
	}
}
