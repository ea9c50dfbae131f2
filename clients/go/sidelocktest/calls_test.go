package sidelocktest_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

type errorRecorder struct {
	testing.TB
	err error
}

func (r *errorRecorder) Errorf(format string, values ...any) { r.err = fmt.Errorf(format, values...) }

func expectError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("expected %q, found %v", text, err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// appClient is from before the test server, as that of a package.
func appClient(t *testing.T) *sidelock.Client {
	t.Setenv("SIDELOCK_URL", "unix:/no/sidecar")
	t.Setenv("SIDELOCK_API_TOKEN_FILE", "/meant/for/another/sidecar")
	return sidelock.New("")
}

func TestTheCallsWorkForEveryKindOfClaim(t *testing.T) {
	const name = "a/b c"
	app := appClient(t)
	running(t)
	for kind, request := range map[string]sidelock.Request{
		"session":   {Lock: name},
		"durable":   {Lock: name, Durable: true, TTL: hour},
		"shared":    {Lock: name, Mode: "shared"},
		"semaphore": {Lock: name, Mode: "semaphore", Limit: 2},
	} {
		t.Run(kind, func(t *testing.T) {
			server, recorder := sidelocktest.StartAsDefault(t), &errorRecorder{TB: t}
			other := server.Hold(t, sidelock.Request{Lock: name})
			expectError(t, errorOf(app.Lock(background, request)), sidelock.CodeLockHeld)
			server.Lose(recorder, name)
			expectError(t, recorder.err, "does not hold")
			must(0, other.Release())

			server.BeginOutage(t)
			expectError(t, errorOf(app.Lock(background, request)), sidelock.CodeNoQuorum)
			server.EndOutage(t)

			lock := must(app.Lock(background, request))
			server.AssertNothingHeld(recorder)
			expectError(t, recorder.err, "still holds "+name)
			server.Lose(t, name)
			expectError(t, context.Cause(lock.Context()), "claim-lost: broken")
			expectError(t, lock.Release(), "claim-lost: broken")
			server.AssertNothingHeld(t)
			server.BeginOutage(t) // must not spoil the next test
		})
	}
}

func TestAClientWithoutAnAddressNeedsExactlyOneServer(t *testing.T) {
	election := appClient(t).Election("leader")
	t.Run("running", func(t *testing.T) {
		server := sidelocktest.StartAsDefault(t)
		lead := must(election.Campaign(background, "me"))
		server.Lose(t, "leader")
		expectError(t, lead.Release(), "broken")
		sidelocktest.StartAsDefault(t)
		expectError(t, errorOf(election.Campaign(background, "me")), "several test servers")
		t.Setenv("SIDELOCK_URL", server.URL)
		t.Setenv("SIDELOCK_API_TOKEN_FILE", "")
		must(sidelock.New("").Read(background, "leader"))
	})
	expectError(t, errorOf(election.Leader(background)), "test server has stopped")
}

func TestStartLeavesOtherClientsAlone(t *testing.T) {
	t.Setenv("SIDELOCK_URL", "unix:/the/mock")
	before := sidelock.New("")
	sidelocktest.Start(t)
	expectError(t, errorOf(before.Read(background, "a")), "/the/mock")
	expectError(t, errorOf(sidelock.New("").Read(background, "a")), "/the/mock")
}

func TestAnAddressThatTheTestSetsCountsUnlessItIsItsServer(t *testing.T) {
	app := sync.OnceValue(func() *sidelock.Client { return sidelock.New("") })
	for _, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) {
			server := sidelocktest.StartAsDefault(t)
			t.Setenv("SIDELOCK_URL", server.URL)
			server.Hold(t, sidelock.Request{Lock: name})
			expectError(t, errorOf(app().Lock(background, sidelock.Request{Lock: name})), sidelock.CodeLockHeld)
			t.Setenv("SIDELOCK_URL", "unix:/the/proxy")
			expectError(t, errorOf(sidelock.New("").Read(background, name)), "/the/proxy")
		})
	}
}

func TestTheEndOfATestFailsItsWaiters(t *testing.T) {
	for _, kind := range []string{"private", "shared"} {
		if kind == "shared" {
			running(t)
		}
		var client *sidelock.Client
		var waiter <-chan error
		t.Run(kind, func(t *testing.T) {
			server := sidelocktest.Start(t)
			server.Hold(t, sidelock.Request{Lock: "a"})
			client, waiter = server.Client, campaign(server.Client.Election("a"), sidelock.CampaignOptions{})
			untilQueueHas(client, "a", 1)
		})
		expectError(t, <-waiter, "draining: the test has ended")
		if kind == "private" {
			expectError(t, errorOf(client.Election("a").Campaign(background, "late")), sidelock.CodeSidecarUnreachable)
		}
	}
}

func TestTheEndOfATestTakesItsLocksAway(t *testing.T) {
	var session, durable *sidelock.Lock
	t.Run("holder", func(t *testing.T) {
		client := sidelocktest.StartAsDefault(t).Client
		session = must(client.Lock(background, sidelock.Request{Lock: "a"}))
		durable = must(client.Lock(background, sidelock.Request{Lock: "b", Durable: true, TTL: hour}))
	})
	expectError(t, session.Check(), "claim-lost: broken")
	expectError(t, durable.Check(), "claim-lost: broken")
}

func TestFakeLocksNeedNoServer(t *testing.T) {
	fake := sidelocktest.NewFakeLock(map[string]int64{"a": 7})
	literal := &sidelock.Lock{Token: 7}
	for _, lock := range []*sidelock.Lock{fake.Lock, literal} {
		must(0, lock.Renew(background, 0))
		if lock.Token != 7 || lock.Context().Err() != nil || !lock.Deadline().After(time.Now()) {
			t.Fatal("the lock is not held")
		}
	}
	must(0, literal.Release())
	expectError(t, literal.Check(), "released")
	fake.Lose()
	<-fake.Context().Done()
	expectError(t, fake.Release(), "claim-lost: broken")
}
