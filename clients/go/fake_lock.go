package sidelock

import (
	"context"
	"time"

	"sidelock.dev/go/internal/testhook"
)

// fakeSafeFor is how far away the deadline of a fake lock always is.
const fakeSafeFor = 24 * time.Hour

func init() {
	testhook.LoseFake = func(lock any) { lock.(*Lock).endFake(lost("broken")) }
}

// isFake reports whether a test has made the lock. The context of such a lock is its whole state.
func (l *Lock) isFake() bool { return l.claim == nil }

func (l *Lock) fakeContext() context.Context {
	l.release.Lock()
	defer l.release.Unlock()
	if l.ctx == nil {
		l.ctx, l.cancel = context.WithCancelCause(context.Background())
	}
	return l.ctx
}

// endFake returns the loss, if there is one.
func (l *Lock) endFake(cause error) error {
	ctx := l.fakeContext()
	if l.cancel(cause); context.Cause(ctx) == ErrReleased {
		return nil
	}
	return context.Cause(ctx)
}
