// Package gocronlock lets several gocron schedulers run each job once.
//
//	locker := gocronlock.New(sidelock.New(""), 30*time.Second)
//	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker))
//
// The lock has the name of the job: set it with gocron.WithName.
//
// gocron cannot tell a job that it has lost its lock. So the lock is durable, and is renewed while the job runs: it outlasts an
// outage of the sidecar or the cluster for its lease. If the process dies during a run, the job pauses for that lease.
package gocronlock

import (
	"context"
	"time"

	"github.com/go-co-op/gocron/v2"
	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/lease"
)

// defaultLease covers a restart of the sidecar or the cluster, and does not pause a job for long after a crash.
const defaultLease = time.Minute

type locker struct {
	client         *sidelock.Client
	minHold, lease time.Duration
}

// New returns a Locker for gocron.WithDistributedLocker and gocron.WithDistributedJobLocker. The lease is a minute, or the default
// of the lock's policy if that is longer.
//
// The schedulers of several machines never start a job at the same moment. So the lock of a job stays closed for minHold from
// the start of a run, even if the run ends earlier. Choose a time that is longer than the clocks of the machines differ, and
// shorter than the interval of the job. The limit is 31 days.
func New(client *sidelock.Client, minHold time.Duration) gocron.Locker {
	return NewWithLease(client, minHold, 0)
}

// NewWithLease is New with another lease, like the expiry of a lock in Redis. If the lease is longer than the longest run, no
// outage lets two runs overlap. It is shortened to 31 days, and to the ttl_ms.max of a policy.
func NewWithLease(client *sidelock.Client, minHold, lease time.Duration) gocron.Locker {
	return locker{client, minHold, lease}
}

// Lock tries once: if another scheduler has the lock, this one skips the run.
func (l locker) Lock(ctx context.Context, key string) (gocron.Lock, error) {
	taken, err := lease.Take(ctx, l.client, sidelock.Request{Lock: key, MinHold: l.minHold, TTL: l.lease}, defaultLease)
	if err != nil {
		return nil, err
	}
	return held{taken}, nil
}

type held struct{ lock lease.Lease }

// Unlock fails only if the lock was lost during the run.
func (h held) Unlock(context.Context) error { return h.lock.Release() }
