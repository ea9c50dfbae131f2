package sidelock

import (
	"context"
	"sync"
	"time"
)

// readGrace is the last part of a timeout, which has a timer of its own. When a frozen process wakes up, all its timers are
// due, and the responses lie unread.
const readGrace = 500 * time.Millisecond

// timeout ends a context when the sidecar has not responded in time.
type timeout struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	cause  error

	mutex     sync.Mutex
	timer     *time.Timer
	end       time.Time
	isInGrace bool
	queuedIn  *connectionLimit // set while the request waits for a slot
}

// withTimeout is like context.WithTimeoutCause. The caller calls stop.
func withTimeout(ctx context.Context, length time.Duration, cause error) (context.Context, *timeout) {
	t := &timeout{cause: cause, end: time.Now().Add(length)}
	t.ctx, t.cancel = context.WithCancelCause(ctx)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.timer = time.AfterFunc(length-readGrace, t.check)
	return t.ctx, t
}

func (t *timeout) stop() {
	t.cancel(nil)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.timer.Stop()
}

func (t *timeout) check() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.extend()
	switch left := time.Until(t.end); {
	case t.ctx.Err() != nil:
	case left > readGrace:
		t.isInGrace = false
		t.timer.Reset(left - readGrace)
	case !t.isInGrace:
		t.isInGrace = true
		t.timer.Reset(readGrace)
	default:
		t.cancel(t.cause)
	}
}

// setQueue gets nil when the request has its slot, or has given up. A nil timeout ignores it.
func (t *timeout) setQueue(l *connectionLimit) {
	if t != nil {
		t.mutex.Lock()
		defer t.mutex.Unlock()
		t.extend()
		t.queuedIn = l
	}
}

// extend keeps a request alive while those before it get responses: that sidecar is busy, not away. The caller holds the mutex.
func (t *timeout) extend() {
	if t.queuedIn == nil {
		return
	}
	if answered := t.queuedIn.answeredAt.Load(); answered != nil && answered.Add(answerMax).After(t.end) {
		t.end = answered.Add(answerMax)
	}
}
