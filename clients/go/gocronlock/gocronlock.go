// Package gocronlock lets several gocron schedulers run each job once.
//
//	locker := gocronlock.New(sidelock.New(""), 30*time.Second)
//	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker))
//
// The lock has the name of the job: set it with gocron.WithName.
package gocronlock

import (
	"context"
	"time"

	"github.com/go-co-op/gocron/v2"
	sidelock "sidelock.dev/go"
)

type locker struct {
	client  *sidelock.Client
	minHold time.Duration
}

// New returns a Locker for gocron.WithDistributedLocker and gocron.WithDistributedJobLocker.
//
// The schedulers of several machines never start a job at the same moment. So the lock of a job stays closed for minHold from
// the start of a run, even if the run ends earlier. Choose a time that is longer than the clocks of the machines differ, and
// shorter than the interval of the job. The limit is 31 days.
//
// With a minHold, the lock is durable, so that it stays closed when the process or its sidecar ends. If the process dies
// during a longer run, the lock is free after its lease: 10 s, unless a policy has another default.
func New(client *sidelock.Client, minHold time.Duration) gocron.Locker {
	return locker{client, minHold}
}

// Lock tries once: if another scheduler has the lock, this one skips the run.
func (l locker) Lock(ctx context.Context, key string) (gocron.Lock, error) {
	request := sidelock.Request{Lock: key, MinHold: l.minHold, Durable: l.minHold > 0}
	lock, err := l.client.Lock(ctx, request)
	if err != nil {
		return nil, err
	}
	// A job may run on after the end of ctx.
	running, stop := context.WithCancel(context.Background())
	if request.Durable {
		go renew(running, lock)
	}
	return held{lock, stop}, nil
}

// renew keeps a durable lock until ctx ends or the lock is lost.
func renew(ctx context.Context, lock *sidelock.Lock) {
	for lock.Check() == nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(max(time.Until(lock.Deadline())/3, 50*time.Millisecond)):
			lock.Renew(ctx, 0) // after a failure, the deadline stands
		}
	}
}

type held struct {
	lock         *sidelock.Lock
	stopRenewing func()
}

func (h held) Unlock(context.Context) error {
	h.stopRenewing()
	return h.lock.Release()
}
