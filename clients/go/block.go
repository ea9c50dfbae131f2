package sidelock

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
)

// blockStacks has a *blockStack for each goroutineID that is inside WithLock. A value in the context would not do: child
// goroutines inherit it, and their parent need not wait for them.
var blockStacks sync.Map

// blockStack is the nested blocks of one goroutine. None of their locks is released while the innermost block waits, so
// they can share an owner without causing false deadlocks.
type blockStack struct {
	owner string
	locks []*Lock
}

// WithLock takes the lock, runs work, and releases the lock, also after a panic. Only a durable lock stays. The context of
// work ends if the lock is lost. WithLock returns the error of work, or else a loss from before the end of work; if work merely
// returns the error of its context after a loss, it returns the loss. A failed release is logged, and repeated in the background.
//
// Once work has begun, the result is never Retryable, even if work returns the error of a nested call. An error of your own
// keeps its type: if it wraps a LockError, WithLock clears Retryable in that LockError itself.
//
// If another goroutine releases the lock, the context ends, and the lock stays held until work has returned, but for at
// most 5 seconds. It is not an error if work then returns the error of its context.
//
// Nested calls on one goroutine share an owner. So if goroutines or processes wait for each other, one of them gets an error
// with the code deadlock, which shows the cycle.
func (c *Client) WithLock(ctx context.Context, request Request, work func(ctx context.Context, lock *Lock) error) (err error) {
	caller := currentGoroutine()
	found, isNested := blockStacks.LoadOrStore(caller, &blockStack{})
	if !isNested {
		defer blockStacks.Delete(caller)
	}
	stack := found.(*blockStack)
	// A claim that ends by itself, such as a lost one, must not look as if it depended on this wait.
	if stack.owner == "" || slices.ContainsFunc(stack.locks, (*Lock).endsByItself) {
		stack.owner = newID()
	}
	lock, err := c.lock(ctx, request, caller, stack)
	if err != nil {
		if ctx.Err() != nil || isOutage(err) {
			stack.owner = ""
		}
		return err
	}
	stack.locks = append(stack.locks, lock)
	lock.beginWork(caller)
	defer func() {
		stack.locks = stack.locks[:len(stack.locks)-1]
		loss := lock.knownLoss()
		wasStopped := lock.endWork()
		if wasStopped && isEndOfLock(lock.ctx, err) {
			err = nil
		}
		if wasStopped || !lock.claim.durable {
			loss = lock.releaseAfterWork(loss)
		}
		if loss != nil || lock.endsByItself() {
			stack.owner = ""
		}
		if err == context.Canceled && loss != nil {
			err = nil
		}
		err = cmp.Or(afterWork(err), loss)
	}()
	return work(lock.Context(), lock)
}

// endsByItself reports whether the lock is lost, or its release has failed.
func (l *Lock) endsByItself() bool {
	l.release.Lock()
	defer l.release.Unlock()
	return l.released != nil || CodeOf(l.Check()) == CodeClaimLost
}

// isEndOfLock reports whether err says no more than that the lock has ended ctx. Unlike errors.Is, it does not look into
// joined errors.
func isEndOfLock(ctx context.Context, err error) bool {
	cause := context.Cause(ctx)
	if cause != ErrReleased && CodeOf(cause) != CodeClaimLost {
		return false
	}
	for ; err != nil; err = errors.Unwrap(err) {
		if err == context.Canceled || err == cause {
			return true
		}
	}
	return false
}

// knownLoss returns the loss that the client knows of now, without a request.
func (l *Lock) knownLoss() error {
	l.release.Lock()
	defer l.release.Unlock()
	if l.isReleased {
		return l.released
	}
	l.claim.keeper.mutex.Lock()
	defer l.claim.keeper.mutex.Unlock()
	return l.claim.lossForWork()
}

// releaseAfterWork returns only a loss from before the end of the work. Any other error would make the app repeat finished work.
func (l *Lock) releaseAfterWork(loss error) error {
	err := l.Release()
	if err == nil || loss != nil || isEarlyLoss(err) {
		return cmp.Or(loss, err)
	}
	if !hasEnded(err) {
		go l.claim.keeper.pool.cleanUp(claimPath(l.claim.id))
	}
	slog.Warn("sidelock: cannot release the lock after its work", "claim_id", l.ClaimID, "error", err)
	return nil
}
