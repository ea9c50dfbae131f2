package leaderlock

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	sidelock "sidelock.dev/go"
)

// leadership is what the work of a leader was given.
type leadership struct {
	leader string
	token  int64
	ctx    context.Context
}

// election is one among candidates, each with an elector of client-go.
type election struct {
	name  string
	terms chan leadership
	seen  chan string           // each leader that a candidate hears of
	stop  map[string]func()     // ends a candidate
	ended map[string]chan error // once its elector has returned
}

func start(t *testing.T, candidates ...string) *election {
	e := &election{newName(), make(chan leadership), make(chan string, 100), map[string]func(){}, map[string]chan error{}}
	for _, candidate := range candidates {
		ctx, cancel := context.WithCancel(context.Background())
		e.stop[candidate], e.ended[candidate] = cancel, make(chan error)
		lock := New(sidelock.New(""), e.name, candidate)
		config := leaderelection.LeaderElectionConfig{
			Lock:            lock,
			LeaseDuration:   3 * time.Second,
			RenewDeadline:   2 * time.Second,
			RetryPeriod:     100 * time.Millisecond,
			ReleaseOnCancel: true,
			Callbacks: leaderelection.LeaderCallbacks{
				OnStartedLeading: lock.WhileHeld(func(ctx context.Context, token int64) {
					e.terms <- leadership{candidate, token, ctx}
					<-ctx.Done()
				}),
				OnStoppedLeading: func() {},
				OnNewLeader:      func(leader string) { e.seen <- candidate + " follows " + leader },
			},
		}
		go func() {
			leaderelection.RunOrDie(ctx, config)
			close(e.ended[candidate])
		}()
		t.Cleanup(func() { cancel(); <-e.ended[candidate] })
	}
	return e
}

func newName() string { return fmt.Sprintf("leader/%d", time.Now().UnixNano()) }

func TestTheNextCandidateLeadsOnceTheLeaderSteps(t *testing.T) {
	e := start(t, "a", "b", "c")
	first := <-e.terms
	followers := 0
	for followers < 2 {
		if seen := <-e.seen; strings.HasSuffix(seen, "follows "+first.leader) && seen[:1] != first.leader {
			followers++
		}
	}
	e.stop[first.leader]()
	next := <-e.terms
	if next.leader == first.leader || next.token <= first.token {
		t.Fatalf("%v leads after %v", next, first)
	}
	if first.ctx.Err() == nil {
		t.Fatal("two lead at once")
	}
}

func TestALeaderWhoseLockWasBrokenStopsAtOnce(t *testing.T) {
	e := start(t, "a", "b")
	first := <-e.terms
	breakLock(t, e.name)
	<-first.ctx.Done()
	var lost *sidelock.LockError
	if cause := context.Cause(first.ctx); !errors.As(cause, &lost) || lost.Reason != "broken" {
		t.Fatalf("the work ended for another reason: %v", cause)
	}
	if next := <-e.terms; next.leader == first.leader {
		t.Fatal("an elector that believes to lead has led again, though others may have led in between")
	}
	<-e.ended[first.leader]
}

func TestAnElectorThatHangsLosesTheLead(t *testing.T) {
	ctx, name := context.Background(), newName()
	a := New(sidelock.New(""), name, "a")
	record := resourcelock.LeaderElectionRecord{HolderIdentity: "a", LeaseDurationSeconds: 1}
	if err := a.Create(ctx, record); err != nil {
		t.Fatalf("%v. Is a sidecar running (sidelock dev)?", err)
	}
	// Renews no more.
	other, err := sidelock.New("").Lock(ctx, sidelock.Request{Lock: name, Wait: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	if err := other.Release(); err != nil {
		t.Fatal(err)
	}
	if a.Update(ctx, record) == nil || a.Create(ctx, record) == nil {
		t.Fatal("it leads on as if nobody else had led")
	}
	a.RecordEvent("stopped leading")
	if err := a.Create(ctx, record); err != nil {
		t.Fatal(err)
	}
}

// breakLock does what `sidelock locks break` does.
func breakLock(t *testing.T, name string) {
	sidecar := os.Getenv("SIDELOCK_URL")
	if sidecar == "" {
		sidecar = "http://127.0.0.1:5625"
	}
	path := "/v1/locks/" + url.PathEscape(name) + "/break"
	answer, err := http.Post(sidecar+path, "application/json", strings.NewReader(`{"reason": "test"}`))
	if err != nil || answer.StatusCode >= 300 {
		t.Fatal(answer, err)
	}
	answer.Body.Close()
}
