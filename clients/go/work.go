package sidelock

import (
	"context"
	"slices"
	"time"
)

// workWaitMax limits how long a release waits for the work under its lock. Without a limit, work that waits for the
// releasing goroutine would never return.
const workWaitMax = 5 * time.Second

// work is the function that WithLock runs.
type work struct {
	goroutine goroutineID
	returned  chan struct{}
	isStopped bool // a release waits for the work; guarded by the keeper's mutex
}

// awaitWork waits for the work that other goroutines run under the locks, for at most workWaitMax in all.
func awaitWork(locks ...*Lock) {
	limit, cancel := context.WithTimeout(context.Background(), workWaitMax)
	defer cancel()
	for _, lock := range locks {
		if running := lock.workElsewhere(); running != nil && !lock.hasBeenReleased() {
			select {
			case <-running.returned:
			case <-limit.Done():
			}
		}
	}
}

func (l *Lock) hasBeenReleased() bool {
	l.release.Lock()
	defer l.release.Unlock()
	return l.isReleased
}

func (l *Lock) beginWork(goroutine goroutineID) {
	l.claim.keeper.mutex.Lock()
	defer l.claim.keeper.mutex.Unlock()
	l.work = &work{goroutine: goroutine, returned: make(chan struct{})}
}

// endWork reports whether a release has stopped the work.
func (l *Lock) endWork() (wasStopped bool) {
	l.claim.keeper.mutex.Lock()
	defer l.claim.keeper.mutex.Unlock()
	close(l.work.returned)
	wasStopped, l.work = l.work.isStopped, nil
	return wasStopped
}

// workElsewhere returns the work that runs under the lock, unless this goroutine runs it.
func (l *Lock) workElsewhere() *work {
	l.claim.keeper.mutex.Lock()
	running := l.work
	l.claim.keeper.mutex.Unlock()
	if running == nil || running.goroutine == currentGoroutine() {
		return nil
	}
	return running
}

// stop ends the lock's context, and keeps its claim.
func (l *Lock) stop(cause error) {
	l.claim.keeper.mutex.Lock()
	defer l.claim.keeper.mutex.Unlock()
	l.claim.check()
	l.end(cause)
	if l.work != nil {
		l.work.isStopped = true
	}
}

// stopClaim ends the contexts of this process's locks of a claim, and returns these locks. For a claim that is not durable,
// a release by id counts as a loss.
func (k *keeper) stopClaim(id string) []*Lock {
	k.mutex.Lock()
	if c := k.claims[id]; c != nil {
		defer k.mutex.Unlock()
		c.releasedByID = lost("released")
		for _, lock := range c.locks {
			lock.end(c.lossForWork())
		}
		return slices.Clone(c.locks)
	}
	var locks []*Lock
	for _, c := range k.durable[id] {
		locks = append(locks, c.locks...)
	}
	k.mutex.Unlock()
	for _, lock := range locks {
		lock.stop(lost("released"))
	}
	return locks
}
