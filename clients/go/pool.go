package sidelock

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"
)

const (
	// The connections for each kind of request, unless a quarter of the limit on open files is less.
	claimConnectionsMax    = 256
	deadlineConnectionsMax = 256
	releaseConnectionsMax  = 1024
	// assumedFileLimit applies if the system does not report a limit on open files.
	assumedFileLimit = 10240

	cleanupsMax = 16          // of the releases at a time, so that thousands of cancelled calls delay no holder
	cleanupMax  = time.Minute // how long the client tries to delete a claim in the background
)

// connectionLimit gives slots to the requests of one kind, in order. No request waits for a lock while it has a slot.
type connectionLimit struct {
	slots      chan struct{} // a semaphore
	answeredAt atomic.Pointer[time.Time]
}

func newConnectionLimit(connectionsMax int) *connectionLimit {
	return &connectionLimit{slots: make(chan struct{}, max(min(connectionsMax, fileLimit()/4), 1))}
}

// enter waits for a slot, and returns false if ctx ends first. limit is the timeout of ctx, or nil.
func (l *connectionLimit) enter(ctx context.Context, limit *timeout) bool {
	select {
	case l.slots <- struct{}{}:
		return true
	default:
	}
	limit.setQueue(l)
	defer limit.setQueue(nil)
	select {
	case l.slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// leave gets the result of the request.
func (l *connectionLimit) leave(err error) {
	if refused := (*LockError)(nil); err == nil || errors.As(err, &refused) && refused.TraceID != "" {
		now := time.Now()
		l.answeredAt.Store(&now)
	}
	l.pass()
}

// pass frees a slot without a response.
func (l *connectionLimit) pass() { <-l.slots }

// limitedPool has a limit for each kind of request that comes in bursts, so that a holder never waits behind new claims.
type limitedPool struct {
	sidecar                     *sidecar // its connections are only for requests that have a slot
	claims, deadlines, releases *connectionLimit
	cleanups                    chan struct{} // a semaphore
}

func newLimitedPool(s *sidecar) *limitedPool {
	p := &limitedPool{
		sidecar:   s.withOwnConnections(),
		claims:    newConnectionLimit(claimConnectionsMax),
		deadlines: newConnectionLimit(deadlineConnectionsMax),
		releases:  newConnectionLimit(releaseConnectionsMax),
		cleanups:  make(chan struct{}, cleanupsMax),
	}
	// The slots alone do not bound the files: a dial goes on when its request has got another connection.
	p.sidecar.transport.MaxConnsPerHost = cap(p.claims.slots) + cap(p.deadlines.slots) + cap(p.releases.slots)
	return p
}

// delete tries once. limit is the timeout of ctx.
func (p *limitedPool) delete(ctx context.Context, limit *timeout, path string, header http.Header) error {
	if !p.releases.enter(ctx, limit) {
		return p.sidecar.unreachable(context.Cause(ctx))
	}
	err := p.sidecar.askWithHeader(ctx, "DELETE", path, header, nil, nil)
	p.releases.leave(err)
	return claimError(err)
}

func (p *limitedPool) release(path string, async bool) error {
	var header http.Header
	if async {
		header = http.Header{"Prefer": {"respond-async"}}
	}
	ctx, limit := withTimeout(context.Background(), answerMax, context.DeadlineExceeded)
	defer limit.stop()
	return retry(ctx, func() error { return p.delete(ctx, limit, path, header) })
}

// cleanUp deletes a claim for which no caller waits.
func (p *limitedPool) cleanUp(path string) error {
	ctx, limit := withTimeout(context.Background(), cleanupMax, context.DeadlineExceeded)
	defer limit.stop()
	return retry(ctx, func() error {
		p.cleanups <- struct{}{}
		defer func() { <-p.cleanups }()
		return p.delete(ctx, limit, path, nil)
	})
}
