package leaderlock

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"k8s.io/client-go/tools/leaderelection/resourcelock"
	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/lease"
)

var errWorkRuns = errors.New("the work of the last term has not returned yet")

// term is the time from one grant of the lock to its release.
type term struct {
	lock      *sidelock.Lock
	release   func() error
	isDurable bool
	duration  time.Duration // the LeaseDuration of the elector
	expiry    *time.Timer   // ends the term if the elector stops renewing

	ctx    context.Context // ends when the work must stop
	cancel context.CancelCauseFunc

	mutex   sync.Mutex // no work begins after the end of ctx
	running int
	idle    *sync.Cond // running has become 0
}

func leaseOf(record resourcelock.LeaderElectionRecord) time.Duration {
	return time.Duration(record.LeaseDurationSeconds) * time.Second
}

// beginTerm tries once. Unless the work hears of a loss, the lock is durable for LeaseDuration.
func beginTerm(ctx context.Context, client *sidelock.Client, name string, record resourcelock.LeaderElectionRecord, hearsOfLoss bool) (*term, error) {
	value, err := json.Marshal(record)
	if err != nil {
		return nil, err
	}
	ctx = context.WithoutCancel(ctx) // the elector ends it once it leads
	t, request := &term{duration: leaseOf(record)}, sidelock.Request{Lock: name, Value: string(value), Candidate: true}
	if hearsOfLoss {
		t.lock, err = client.Lock(ctx, request)
		t.release = func() error { return lease.Finish(t.lock) }
	} else {
		var taken lease.Lease
		request.TTL = t.duration
		taken, err = lease.Take(ctx, client, request, 0)
		t.lock, t.release, t.isDurable = taken.Lock, taken.Release, true
	}
	if err != nil {
		return nil, err
	}
	t.idle = sync.NewCond(&t.mutex)
	t.ctx, t.cancel = context.WithCancelCause(t.lock.Context())
	t.expiry = time.AfterFunc(t.duration, func() { t.end() })
	return t, nil
}

// renew fails once the term has ended: others may have led since.
func (t *term) renew(ctx context.Context, duration time.Duration) error {
	if t.isDurable && t.ctx.Err() == nil {
		// The elector's RenewDeadline must count from the last renewal that the cluster has seen.
		if err := t.lock.Renew(ctx, 0); err != nil {
			return err
		}
	}
	if !t.hasEnded() && t.expiry.Stop() {
		t.expiry.Reset(duration)
		return nil
	}
	t.cancel(sidelock.ErrReleased) // if the timer has fired just now
	return fmt.Errorf("the elector and its work must stop before it can lead again: %w", context.Cause(t.ctx))
}

// run runs work, unless the term or ctx has ended: the elector starts it on a goroutine, which may come after the release.
func (t *term) run(ctx context.Context, work func(ctx context.Context, token int64)) {
	if ctx.Err() != nil || !t.beginWork() {
		return
	}
	defer t.endWork()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(t.ctx, func() { cancel(context.Cause(t.ctx)) })()
	work(ctx, t.lock.Token)
}

func (t *term) beginWork() bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.ctx.Err() != nil {
		return false
	}
	t.running++
	return true
}

func (t *term) endWork() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.running--
	t.idle.Broadcast()
}

func (t *term) hasEnded() bool { return t.lock.Check() != nil || t.ctx.Err() != nil }

func (t *term) isWorkRunning() bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.running > 0
}

// end signals the work, waits for it, and releases the lock.
func (t *term) end() error {
	t.cancel(sidelock.ErrReleased)
	t.mutex.Lock()
	for t.running > 0 {
		t.idle.Wait()
	}
	t.mutex.Unlock()
	return t.release()
}

// resign is end with a limit. It does not wait for the work after a loss, so that OnStoppedLeading can end the process.
func (t *term) resign(ctx context.Context) error {
	t.cancel(sidelock.ErrReleased)
	if !t.isWorkRunning() {
		return t.end()
	}
	ended := make(chan error, 1)
	go func() { ended <- t.end() }()
	ctx, cancel := context.WithTimeout(ctx, t.duration)
	defer cancel()
	select {
	case err := <-ended:
		return err
	case <-t.lock.Context().Done():
		if cause := context.Cause(t.lock.Context()); cause != sidelock.ErrReleased {
			return cause
		}
		return <-ended
	case <-ctx.Done():
		return errWorkRuns
	}
}
