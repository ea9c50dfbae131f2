// Package lease holds locks for work that cannot hear of a loss. Such a lock is durable, so it outlasts an outage of the sidecar
// or the cluster, as a key in Redis or a Lease of Kubernetes does.
package lease

import (
	"cmp"
	"context"
	"log/slog"
	"net/url"
	"strings"
	"time"

	sidelock "sidelock.dev/go"
)

const (
	ttlMin, ttlMax = 500 * time.Millisecond, 31 * 24 * time.Hour // of the API

	renewEveryMin = 50 * time.Millisecond
	renewEveryMax = 10 * time.Second // so that nearly all of a long lease is left when an outage begins
	releaseEvery  = time.Second      // between two attempts to release, after the first has failed
)

// Lease is a lock that is renewed until its release.
type Lease struct {
	*sidelock.Lock
	stopRenewing func()
}

// Take claims a durable lock for request.TTL, or for as long as its policy allows. With a TTL of 0, the lease is the longer one of
// fallback and the policy's default. The end of ctx does not end the renewals.
func Take(ctx context.Context, client *sidelock.Client, request sidelock.Request, fallback time.Duration) (Lease, error) {
	rule := readRule(ctx, client, request.Lock)
	request.Durable = true
	request.TTL = cmp.Or(request.TTL, max(fallback, time.Duration(rule.Default)*time.Millisecond))
	request.TTL = min(max(request.TTL, ttlMin), cmp.Or(time.Duration(rule.Max)*time.Millisecond, ttlMax))
	asked := time.Now()
	lock, err := client.Lock(ctx, request)
	if sidelock.CodeOf(err) == sidelock.CodeInvalidRequest { // a bound that readRule has missed
		request.TTL = 0
		lock, err = client.Lock(ctx, request)
	}
	if err != nil {
		return Lease{}, err
	}
	renewing, stop := context.WithCancel(context.Background())
	go renew(renewing, lock, asked)
	return Lease{lock, stop}, nil
}

// Release stops the renewals, and calls Finish.
func (l Lease) Release() error {
	l.stopRenewing()
	return Finish(l.Lock)
}

// Finish releases a lock whose work has ended, and returns only a loss from before that. It logs a failed release, and goes on
// trying in the background until the lock's deadline.
func Finish(lock *sidelock.Lock) error {
	ended := lock.Check()
	err := lock.Release()
	if sidelock.CodeOf(ended) == sidelock.CodeClaimLost {
		return ended
	}
	if mayBeHeld(err) {
		go func() {
			for err := err; mayBeHeld(err) && time.Now().Before(lock.Deadline()); err = lock.Release() {
				time.Sleep(releaseEvery)
			}
		}()
	}
	if err != nil && ended == nil {
		slog.Warn("sidelock: cannot release the lock after its work", "claim_id", lock.ClaimID, "error", err)
	}
	return nil
}

func mayBeHeld(release error) bool {
	return release != nil && sidelock.CodeOf(release) != sidelock.CodeClaimLost
}

// renew keeps a durable lock, which was requested at asked, until ctx ends or the lock is lost.
func renew(ctx context.Context, lock *sidelock.Lock, asked time.Time) {
	for lock.Check() == nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause(asked, time.Now(), lock.Deadline())):
			asked = time.Now()
			lock.Renew(ctx, 0) // after a failure, the deadline stands
		}
	}
}

// pause is the time until the next renewal. It counts from the last request: a slow commit has used up a part of the lease.
func pause(asked, now, deadline time.Time) time.Duration {
	return min(max(deadline.Sub(asked)/3-now.Sub(asked), renewEveryMin), renewEveryMax)
}

// ttlRule is the field ttl_ms of a policy; 0 means not set.
type ttlRule struct{ Default, Max int64 }

// readRule returns no rule if the sidecar does not say.
func readRule(ctx context.Context, client *sidelock.Client, lock string) (rule ttlRule) {
	var policies struct {
		Items []struct {
			Prefix string
			TTL    ttlRule `json:"ttl_ms"`
		}
	}
	err := client.Get(ctx, "/v1/policies?lock="+strings.ReplaceAll(url.QueryEscape(lock), "+", "%20"), &policies)
	if err == nil && len(policies.Items) > 0 {
		return policies.Items[0].TTL
	}
	// A sidecar of an earlier release only lists all policies.
	if sidelock.CodeOf(err) == sidelock.CodeInvalidRequest && client.Get(ctx, "/v1/policies", &policies) == nil {
		longest := -1
		for _, policy := range policies.Items {
			if strings.HasPrefix(lock, policy.Prefix) && len(policy.Prefix) > longest {
				rule, longest = policy.TTL, len(policy.Prefix)
			}
		}
	}
	return rule
}
