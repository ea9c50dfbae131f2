package sidelock

import (
	"container/list"
	"context"
	"slices"
	"sync"
	"time"
)

// cancellationWaitMax is how long a release waits for cancellations. A sidecar confirms them much sooner, unless it hangs.
const cancellationWaitMax = 250 * time.Millisecond

// wantedInterval is how often the releases of a lock wait while a call still wants it. Steady cancellations would otherwise
// delay each of them.
const wantedInterval = time.Second

// lookAhead is how many of a lock's oldest waiters a release checks. Behind so many others, a cancellation has time to arrive.
const lookAhead = 32

// waiters lists the waiting calls. A release that overtook the cancellation of one would give its lock to that call.
type waiters struct {
	mutex     sync.Mutex
	byLock    map[string]*waiterList
	cancelled map[string]*waiter // by claim id
}

type waiterList struct {
	list.List           // of *waiter, oldest first
	awaitedAt time.Time // when a release last began to wait beside a call that wants the lock
	awaited   []*waiter // by that release
}

type waiter struct {
	ctx     context.Context
	places  map[string]*list.Element // by lock; nil after its removal
	claimID string                   // set by its cancellation
	removed chan struct{}
}

// add returns nil for a call that does not wait.
func (w *waiters) add(ctx context.Context, request Request) *waiter {
	if request.Wait <= 0 {
		return nil
	}
	added := &waiter{ctx: ctx, places: map[string]*list.Element{}, removed: make(chan struct{})}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if w.byLock == nil {
		w.byLock, w.cancelled = map[string]*waiterList{}, map[string]*waiter{}
	}
	for _, name := range request.lockNames() {
		if w.byLock[name] == nil {
			w.byLock[name] = &waiterList{}
		}
		if added.places[name] == nil {
			added.places[name] = w.byLock[name].PushBack(added)
		}
	}
	return added
}

// cancel lets confirm remove the waiter, before its call has returned.
func (w *waiters) cancel(it *waiter, claimID string) {
	if it != nil {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		it.claimID, w.cancelled[claimID] = claimID, it
	}
}

// confirm gets claims that wait at the sidecar no more.
func (w *waiters) confirm(claimIDs []string) {
	for _, id := range claimIDs {
		w.mutex.Lock()
		it := w.cancelled[id]
		w.mutex.Unlock()
		w.remove(it)
	}
}

// remove can be repeated.
func (w *waiters) remove(it *waiter) {
	if it == nil {
		return
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if it.places == nil {
		return
	}
	for name, place := range it.places {
		if w.byLock[name].Remove(place); w.byLock[name].Len() == 0 {
			delete(w.byLock, name)
		}
	}
	delete(w.cancelled, it.claimID)
	it.places = nil
	close(it.removed)
}

// toAwait returns the cancelled waiters that a release of these locks must not overtake.
func (w *waiters) toAwait(locks []string) (cancelled []*waiter) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if locks == nil {
		for _, queue := range w.byLock {
			cancelled = append(cancelled, queue.toAwait()...)
		}
	}
	for _, name := range locks {
		if queue := w.byLock[name]; queue != nil {
			cancelled = append(cancelled, queue.toAwait()...)
		}
	}
	return cancelled
}

// toAwait reads the contexts, because the goroutine of a cancelled call may not have run yet.
func (l *waiterList) toAwait() (cancelled []*waiter) {
	since := time.Since(l.awaitedAt)
	if since >= wantedInterval && !l.beginsWithCancelled() {
		return nil
	}
	for place := l.Back(); place != nil; place = place.Prev() {
		if it := place.Value.(*waiter); it.ctx.Err() != nil {
			cancelled = append(cancelled, it)
		} else if since < cancellationWaitMax {
			l.awaited = slices.DeleteFunc(l.awaited, func(it *waiter) bool { return it.places == nil })
			return l.awaited // a release beside the one that waits
		} else if since < wantedInterval {
			return nil
		}
	}
	if len(cancelled) < l.Len() {
		l.awaitedAt, l.awaited = time.Now(), cancelled
	}
	return cancelled
}

func (l *waiterList) beginsWithCancelled() bool {
	for place, left := l.Front(), lookAhead; place != nil && left > 0; place, left = place.Next(), left-1 {
		if place.Value.(*waiter).ctx.Err() != nil {
			return true
		}
	}
	return false
}

func awaitRemoval(cancelled []*waiter) {
	limit := time.After(cancellationWaitMax)
	for _, it := range cancelled {
		select {
		case <-it.removed:
		case <-limit:
			return
		}
	}
}
