// Package leaderlock runs the leader election of client-go on a Sidelock lock, without the Kubernetes API.
//
//	lock := leaderlock.New(sidelock.New(""), "leader/scheduler", hostname)
//	leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
//		Lock:            lock,
//		LeaseDuration:   15 * time.Second,
//		RenewDeadline:   10 * time.Second,
//		RetryPeriod:     2 * time.Second,
//		ReleaseOnCancel: true,
//		Callbacks: leaderelection.LeaderCallbacks{
//			OnStartedLeading: lock.WhileHeld(lead), // func lead(ctx context.Context, token int64)
//			OnStoppedLeading: func() {},
//		},
//	})
//
// WhileHeld is what makes this safer than a Lease. Its context ends as soon as the lock is lost, a release waits for its function,
// and the fencing token lets your database refuse late writes. When the process dies, the lock is free at once.
//
// With WhileHeld, an outage that outlasts the lock's deadline, by default at most 10 s, ends the work whatever LeaseDuration is.
// This candidate then idles until its elector gives up, after RenewDeadline. So keep RenewDeadline short. To ride through longer
// outages of the cluster, raise the sidecar's --session-ttl.
//
// Without WhileHeld, the work hears of a loss only from the elector, after RenewDeadline. The lock then behaves as a Lease does:
// it stays held for LeaseDuration after the last renewal, and ReleaseOnCancel does not wait for the work.
package leaderlock

import (
	"context"
	"encoding/json"
	"net/url"
	"sync"

	"k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	sidelock "sidelock.dev/go"
)

var _ resourcelock.Interface = (*Lock)(nil)

// Lock is the lock of one elector.
type Lock struct {
	client         *sidelock.Client
	name, identity string

	update sync.Mutex // one claim or renewal at a time

	mutex   sync.Mutex // guards the fields below; never held during I/O
	term    *term      // the latest
	leading bool       // whether the elector believes so
	hasWork bool       // whether WhileHeld was called, so that the work hears of a loss
}

// New returns the lock with this name for a candidate with this identity, which the other candidates see while it leads.
func New(client *sidelock.Client, name, identity string) *Lock {
	return &Lock{client: client, name: name, identity: identity}
}

// WhileHeld makes an OnStartedLeading of your work. The context ends when the elector stops leading, or as soon as the lock is
// lost; context.Cause tells why. The lock is released only after work has returned, and work does not begin if the lead is already
// over. Send the fencing token with every access to what the leader changes.
func (l *Lock) WhileHeld(work func(ctx context.Context, token int64)) func(context.Context) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.hasWork = true
	return func(ctx context.Context) {
		l.mutex.Lock()
		latest := l.term
		l.mutex.Unlock()
		latest.run(ctx, work)
	}
}

// Get returns the record of the leader. Its RenewTime is now: the leader has the lock.
func (l *Lock) Get(ctx context.Context) (*resourcelock.LeaderElectionRecord, []byte, error) {
	var lock struct {
		Holders []struct {
			ClaimID string `json:"claim_id"`
			Value   string
		}
	}
	if err := l.client.Get(ctx, "/v1/locks/"+url.PathEscape(l.name), &lock); err != nil {
		return nil, nil, err
	}
	if len(lock.Holders) == 0 {
		return nil, nil, errors.NewNotFound(schema.GroupResource{Group: "sidelock.dev", Resource: "locks"}, l.name)
	}
	var record resourcelock.LeaderElectionRecord
	if json.Unmarshal([]byte(lock.Holders[0].Value), &record) != nil {
		record.HolderIdentity = lock.Holders[0].ClaimID // not an elector
	}
	record.RenewTime = metav1.Now()
	raw, err := json.Marshal(record)
	return &record, raw, err
}

// Create makes the candidate the leader, unless there is one.
func (l *Lock) Create(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	return l.Update(ctx, record)
}

// Update renews the lead. For a candidate that does not lead it does the same as Create.
//
// For a record without an identity, Update gives up the lead: it ends the context of WhileHeld, and waits for the work. If ctx
// ends first, or LeaseDuration passes, Update fails, and the lock is released when the work returns.
func (l *Lock) Update(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	if record.HolderIdentity == "" {
		return l.resign(ctx)
	}
	l.update.Lock()
	defer l.update.Unlock()
	l.mutex.Lock()
	latest, leading, hasWork := l.term, l.leading, l.hasWork
	l.mutex.Unlock()
	var err error
	switch {
	case latest != nil && !leading && latest.isWorkRunning():
		err = errWorkRuns
	case latest == nil || !leading && latest.hasEnded():
		latest, err = beginTerm(ctx, l.client, l.name, record, hasWork)
	default:
		err = latest.renew(ctx, leaseOf(record))
	}
	if err != nil {
		return err
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.term, l.leading = latest, true
	return nil
}

func (l *Lock) resign(ctx context.Context) error {
	l.mutex.Lock()
	latest := l.term
	l.leading = false
	l.mutex.Unlock()
	if latest == nil {
		return nil
	}
	return latest.resign(ctx)
}

// RecordEvent is how the elector reports that it has stopped leading.
func (l *Lock) RecordEvent(event string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.leading = l.leading && event != "stopped leading"
}

// Identity returns the identity of this candidate.
func (l *Lock) Identity() string { return l.identity }

// Describe names the lock in the log of the elector.
func (l *Lock) Describe() string { return "sidelock " + l.name }
