package leaderlock

import (
	"context"
	"errors"
	"testing"
	"time"

	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
	"sidelock.dev/go/sidelocktest"
)

var background = context.Background()

func record(identity string, leaseSeconds int) resourcelock.LeaderElectionRecord {
	return resourcelock.LeaderElectionRecord{HolderIdentity: identity, LeaseDurationSeconds: leaseSeconds}
}

func canLead(client *sidelock.Client, name string) bool {
	return New(client, name, "other").Create(background, record("other", 3600)) == nil
}

func awaitFree(t *testing.T, client *sidelock.Client, name string) {
	t.Helper()
	lock, err := client.Lock(background, sidelock.Request{Lock: name, Wait: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	lock.Release()
}

// The work returns only after the elector has, whose release waits for RenewDeadline at most.
func TestAtShutdownTheLockStaysUntilTheWorkReturns(t *testing.T) {
	client, name := sidelock.New(""), newName()
	lock, finish := New(client, name, "a"), make(chan struct{})
	ctx, shutDown := context.WithCancel(background)
	leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
		Lock:            lock,
		LeaseDuration:   time.Hour,
		RenewDeadline:   time.Second,
		RetryPeriod:     100 * time.Millisecond,
		ReleaseOnCancel: true,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: lock.WhileHeld(func(context.Context, int64) {
				shutDown()
				<-finish
			}),
			OnStoppedLeading: func() {},
		},
	})
	if canLead(client, name) || lock.Create(background, record("a", 3600)) == nil {
		t.Fatal("a leader begins while the work of the last one runs")
	}
	close(finish)
	awaitFree(t, client, name)
}

// The elector releases before it ends the context of the work if it gives up by itself.
func TestAReleaseSignalsTheWorkAndWaitsForIt(t *testing.T) {
	client, name := sidelock.New(""), newName()
	lock, began, wasAlone := New(client, name, "a"), make(chan struct{}), make(chan bool, 1)
	lead := lock.WhileHeld(func(ctx context.Context, _ int64) {
		close(began)
		<-ctx.Done()
		wasAlone <- !canLead(client, name)
	})
	if err := lock.Create(background, record("a", 3600)); err != nil {
		t.Fatal(err)
	}
	go lead(background)
	<-began
	if err := lock.Update(background, record("", 1)); err != nil || len(wasAlone) == 0 || !<-wasAlone {
		t.Fatal("the release has not waited for the work", err)
	}
	if !canLead(client, name) {
		t.Fatal("the lock is still held")
	}
}

func TestWorkDoesNotBeginAfterTheRelease(t *testing.T) {
	lock := New(sidelock.New(""), newName(), "a")
	lead := lock.WhileHeld(func(context.Context, int64) { t.Error("the work runs without the lock") })
	if err := errors.Join(lock.Create(background, record("a", 3600)), lock.Update(background, record("", 1))); err != nil {
		t.Fatal(err)
	}
	lead(background)
}

func TestWithoutWhileHeldTheLeadOutlastsAnOutage(t *testing.T) {
	server := sidelocktest.Start(t)
	way := relay.Start(t, server.URL, nil)
	lock := New(sidelock.New(way.URL), "leader", "a")
	if err := lock.Create(background, record("a", 3600)); err != nil {
		t.Fatal(err)
	}
	if _, err := sidelock.New(way.URL).Lock(background, sidelock.Request{Lock: "ordinary"}); err != nil {
		t.Fatal(err)
	}
	way.Cut()
	awaitFree(t, server.Client, "ordinary")
	if canLead(server.Client, "leader") {
		t.Fatal("another leader begins within LeaseDuration")
	}
	if lock.Update(background, record("a", 3600)) == nil {
		t.Fatal("the elector does not learn that its renewals fail")
	}
	way.Restore()
	if err := lock.Update(background, record("a", 3600)); err != nil {
		t.Fatal(err)
	}
}
