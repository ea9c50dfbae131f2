package sidelock

import (
	"container/list"
	"context"
	"fmt"
	"sync"
)

const (
	// crowdMax is how many calls wait at sidecars before those for the same locks queue in the process.
	crowdMax = 512
	// assumedFileLimit applies if the system does not report a limit on open files.
	assumedFileLimit = 10240
)

// waiters is shared by all clients, as the files of the process are.
var waiters = newWaitQueue(fileLimit)

// waitQueue limits the calls that wait at sidecars. Each occupies a connection, and holders need files, too.
type waitQueue struct {
	fileLimit func() int
	warning   rareWarning

	mutex   sync.Mutex
	byLocks map[lockSet]*gate // a call passes the gate of its locks first
	all     gate
}

func newWaitQueue(fileLimit func() int) *waitQueue {
	q := &waitQueue{fileLimit: fileLimit, byLocks: map[lockSet]*gate{}}
	q.all.hasRoom = func() bool { return q.all.inside < fileLimit()/4*3 }
	return q
}

func (q *waitQueue) isCrowded() bool { return q.all.inside >= min(q.fileLimit()/2, crowdMax) }

// join closes admitted when the call may go to its sidecar. Call leave once, whether it was admitted or not.
func (q *waitQueue) join(k *keeper, request Request) (admitted <-chan struct{}, leave func()) {
	key, ready := lockSet{k, locksAndModes(request)}, make(chan struct{})
	q.mutex.Lock()
	defer q.mutex.Unlock()
	leaveAll, leaveLocks := func() {}, func() {}
	joinAll := func() {
		if leaveAll = q.all.join(func() { close(ready) }); q.all.queue.Len() > 0 {
			q.warning.log("sidelock: calls queue in this process, because it is near its limit on open files", "limit", q.fileLimit())
		}
	}
	switch same := q.byLocks[key]; {
	case (q.isCrowded() || same != nil && same.queue.Len() > 0) && isInBlock(): // the others may wait for this block's lock
		q.all.inside++
		leaveAll = q.all.leave
		close(ready)
	case request.Owner != "" || request.Priority != 0 || request.Candidate: // only the sidecar can act on these
		joinAll()
	default:
		leaveLocks = q.joinLocks(key, joinAll)
	}
	return ready, func() {
		q.mutex.Lock()
		defer q.mutex.Unlock()
		leaveAll()
		leaveLocks()
	}
}

// joinLocks always admits one call for these locks, so that the waiters of other locks do not delay it.
func (q *waitQueue) joinLocks(key lockSet, admit func()) (leave func()) {
	same := q.byLocks[key]
	if same == nil {
		same = &gate{hasRoom: func() bool { return same.inside == 0 || !q.isCrowded() }}
		q.byLocks[key] = same
	}
	leaveGate := same.join(admit)
	return func() {
		if leaveGate(); same.inside == 0 {
			delete(q.byLocks, key)
		}
	}
}

// await fails if ctx or the request's wait ends before the call is admitted.
func (q *waitQueue) await(ctx context.Context, admitted <-chan struct{}, request Request) error {
	ctx, cancel := context.WithTimeoutCause(ctx, request.Wait, &LockError{Code: CodeWaitTimeout, Retryable: true, Detail: fmt.Sprintf(
		"the wait ended in a queue of this process, which keeps its many waiting calls below its limit on open files (%d)", q.fileLimit())})
	defer cancel()
	select {
	case <-admitted:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// gate admits calls in the order of their arrival. The mutex of the waitQueue guards it.
type gate struct {
	hasRoom func() bool
	inside  int
	queue   list.List // of func()
}

func (g *gate) join(admit func()) (leave func()) {
	isInside := false
	place := g.queue.PushBack(func() {
		isInside = true
		admit()
	})
	g.advance()
	return func() {
		if isInside {
			g.leave()
		} else {
			g.queue.Remove(place)
		}
	}
}

func (g *gate) leave() {
	g.inside--
	g.advance()
}

func (g *gate) advance() {
	for g.queue.Len() > 0 && g.hasRoom() {
		g.inside++
		g.queue.Remove(g.queue.Front()).(func())()
	}
}
