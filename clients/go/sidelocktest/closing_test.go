package sidelocktest_test

import (
	"context"
	"strings"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

// awaitNoGoroutines waits for the end of those of the package and of its connections.
func awaitNoGoroutines(t *testing.T, within time.Duration) {
	t.Helper()
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		dump := stacks()
		if !strings.Contains(dump, "net/http.") && !strings.Contains(dump, "sidelock.dev/go.") {
			return
		}
		if time.Since(began) > within {
			t.Fatal(dump)
		}
	}
}

func TestGoroutinesEndWhenIdleAlsoAfterALossWithoutARelease(t *testing.T) {
	client := sidelocktest.Start(t).Client
	lost := must(client.Lock(background, sidelock.Request{Lock: "lost", TTL: time.Second, MaxHold: time.Second / 2}))
	must(client.Lock(background, sidelock.Request{Lock: "durable", TTL: hour, Durable: true}))
	awaitNoGoroutines(t, time.Minute)
	if sidelock.CodeOf(lost.Check()) != sidelock.CodeClaimLost {
		t.Fatal(lost.Check())
	}
	must(0, must(client.Lock(background, sidelock.Request{Lock: "later"})).Release())
}

func TestAnIdleHolderKeepsItsLock(t *testing.T) {
	t.Parallel()
	client := sidelocktest.Start(t).Client
	lock := must(client.Lock(background, sidelock.Request{Lock: "a", TTL: hour}))
	// Outlasts the idle time. The waiter has a stream of its own.
	other := *client
	other.TokenFile = "/dev/null"
	defer other.Close()
	if next := must(other.TryLock(background, sidelock.Request{Lock: "a", Wait: 12 * time.Second})); next != nil {
		t.Fatal("the lock has ended")
	}
	must(0, lock.Release())
}

func TestCloseEndsTheGoroutinesButNoLockAndNoWait(t *testing.T) {
	client := sidelocktest.Start(t).Client
	request := sidelock.Request{Lock: "a", Wait: hour}
	first := must(client.Lock(background, request))
	second := inBackground(func() error {
		return client.WithLock(background, request, func(context.Context, *sidelock.Lock) error { return client.Close() })
	})
	for began := time.Now(); must(client.Read(background, "a")).QueueLength == 0; time.Sleep(5 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("nobody waits")
		}
	}
	must(0, client.Close())
	must(0, first.Release())
	must(0, <-second)
	must(0, client.Close())
	awaitNoGoroutines(t, 9*time.Second) // less than the idle time
}

func TestNewLocksRaceWithClose(t *testing.T) {
	client := sidelocktest.Start(t).Client
	ctx, stop := context.WithCancel(background)
	closing := inBackground(func() error {
		for ctx.Err() == nil {
			must(0, client.Close())
			time.Sleep(100 * time.Microsecond)
		}
		return nil
	})
	for round := range 200 {
		must(0, client.WithLock(background, sidelock.Request{Lock: "a"}, func(_ context.Context, lock *sidelock.Lock) error {
			if !must(client.Verify(background, "a", lock.Token)) {
				t.Error("the lock has ended")
			}
			return nil
		}))
		time.Sleep(time.Duration(round%4) * 100 * time.Microsecond)
	}
	stop()
	<-closing
}
