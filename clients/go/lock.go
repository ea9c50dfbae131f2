package sidelock

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

// ErrReleased is the cause of a lock's context after Release.
var ErrReleased = errors.New("sidelock: released")

// Lock is a lock that you hold, or several of one claim. A Lock that you make yourself, for a mock, is held until its Release.
type Lock struct {
	ClaimID string           // identifies the holder
	Token   int64            // the fencing token: send it with every access. For a claim on several locks, use Tokens
	Tokens  map[string]int64 // the fencing token of each lock, by name

	claim  *claim
	ctx    context.Context // ends with the hold, or with the caller's context
	cancel context.CancelCauseFunc
	cause  error // why the hold has ended; guarded by the keeper's mutex
	work   *work // set while WithLock runs work under this lock; guarded by the keeper's mutex

	release    sync.Mutex // guards the fields below
	isReleased bool
	released   error // what Release has returned
}

// Context ends when you must stop: the lock is lost or released, or the context of the request has ended. context.Cause
// tells why: a *LockError with the code claim-lost, or ErrReleased.
func (l *Lock) Context() context.Context {
	if l.isFake() {
		return l.fakeContext()
	}
	return l.ctx
}

// Deadline is the time until which the lock is certain.
func (l *Lock) Deadline() time.Time {
	if l.isFake() {
		return time.Now().Add(fakeSafeFor)
	}
	l.claim.keeper.mutex.Lock()
	defer l.claim.keeper.mutex.Unlock()
	return l.claim.deadline
}

// Check returns an error unless you are certain to hold the lock now.
func (l *Lock) Check() error {
	if l.isFake() {
		return context.Cause(l.fakeContext())
	}
	l.claim.keeper.mutex.Lock()
	defer l.claim.keeper.mutex.Unlock()
	l.claim.check()
	return l.cause
}

// Renew renews a durable lock for ttl from now; 0 means for as long as before. All other locks need no renewal.
//
// After the cluster was restored from a backup, Renew writes new values to Token and Tokens. Read them again afterwards, and
// not from another goroutine meanwhile.
func (l *Lock) Renew(ctx context.Context, ttl time.Duration) error {
	if err := l.Check(); err != nil || l.isFake() {
		return err
	}
	return l.claim.renew(ctx, ttl)
}

// Release gives the lock back. If you had lost it before, Release returns that *LockError. After any other error, you can
// call it again; if you do not, the lock ends with its lease. Otherwise a repeat returns the same. Retryable is about this
// call: do not repeat the work.
//
// Release ends the Context before it frees the lock. If WithLock runs work under the lock on another goroutine, Release
// also waits for that work to return, but for at most 5 seconds. Work that takes longer goes on without the lock.
func (l *Lock) Release() error {
	if l.isFake() {
		return l.endFake(ErrReleased)
	}
	if l.workElsewhere() != nil {
		l.stop(ErrReleased)
		awaitWork(l)
	}
	l.release.Lock()
	defer l.release.Unlock()
	if l.isReleased {
		return l.released
	}
	var err error
	isLast, loss := l.leave()
	if isLast {
		err = l.claim.release(loss != nil)
	}
	l.isReleased, l.released = hasEnded(err), cmp.Or(loss, err)
	return l.released
}

// leave ends this hold, and reports whether it was the last one of its claim.
func (l *Lock) leave() (isLast bool, loss error) {
	c, k := l.claim, l.claim.keeper
	k.mutex.Lock()
	defer k.mutex.Unlock()
	loss = c.lossForWork()
	l.end(ErrReleased)
	if c.locks = slices.DeleteFunc(c.locks, func(other *Lock) bool { return other == l }); len(c.locks) > 0 {
		return false, loss
	}
	c.stopKeeping()
	if k.reentrant[c.reentry] == c {
		delete(k.reentrant, c.reentry)
	}
	return true, loss
}

func (l *Lock) end(cause error) {
	l.cause = cmp.Or(l.cause, cause)
	l.cancel(cause)
}

// setTokens writes only what has changed: programs read the fields while another goroutine renews.
func (l *Lock) setTokens(granted claimState) {
	tokens := make(map[string]int64, len(granted.Locks))
	for _, lock := range granted.Locks {
		tokens[lock.Name] = lock.Token
	}
	if !maps.Equal(l.Tokens, tokens) {
		l.Token, l.Tokens = granted.Token, tokens
	}
}
