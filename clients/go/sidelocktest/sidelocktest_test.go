package sidelocktest_test

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

var background = context.Background()

const hour = time.Hour // longer than any test

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// The cases are what is special in Go. clients/conformance has what all languages share.
func TestTheServerGrantsLocksUntilItsTestEnds(t *testing.T) {
	var client *sidelock.Client
	t.Setenv("SIDELOCK_API_TOKEN_FILE", "/meant/for/another/sidecar")
	t.Run("running", func(t *testing.T) {
		client = sidelocktest.Start(t).Client
		for name, test := range map[string]func(*testing.T, *sidelock.Client, sidelock.Request){
			"a panic releases":               panicReleases,
			"a block returns its loss":       blockReturnsItsLoss,
			"only one goroutine re-enters":   onlyOneGoroutineReenters,
			"a holder shows its call site":   holderShowsItsCallSite,
			"cancelled calls leave no claim": cancelledCallsLeaveNoClaim,
			"only idle connections close":    onlyIdleConnectionsClose,
			"work has its caller's context":  workHasItsCallersContext,
		} {
			t.Run(name, func(t *testing.T) {
				test(t, client, sidelock.Request{Lock: name, TTL: time.Hour})
				lock, err := client.Lock(background, sidelock.Request{Lock: name, Wait: time.Minute})
				if err != nil {
					t.Fatalf("the lock is not free afterwards: %v", err)
				}
				lock.Release()
			})
		}
	})
	if _, err := client.Read(background, "a"); sidelock.CodeOf(err) != sidelock.CodeSidecarUnreachable {
		t.Fatalf("the server still runs: %v", err)
	}
}

func panicReleases(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	defer func() {
		if found := recover(); found != "broken" {
			t.Error(found)
		}
	}()
	client.WithLock(background, request, func(context.Context, *sidelock.Lock) error { panic("broken") })
}

func blockReturnsItsLoss(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	err := client.WithLock(background, request, func(ctx context.Context, lock *sidelock.Lock) error {
		must(0, client.Release(lock.ClaimID))
		<-ctx.Done()
		return ctx.Err()
	})
	if sidelock.CodeOf(err) != sidelock.CodeClaimLost {
		t.Fatal(err)
	}
}

func onlyOneGoroutineReenters(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	request.Reentrant = true
	outer, inner := must(client.Lock(background, request)), must(client.Lock(background, request))
	defer outer.Release()
	must(0, errors.Join(inner.Release(), inner.Release(), outer.Context().Err()))
	elsewhere := make(chan *sidelock.Lock)
	go func() { elsewhere <- must(client.TryLock(outer.Context(), request)) }()
	if other := <-elsewhere; other != nil || inner.Token != outer.Token {
		t.Fatal(outer, inner, other)
	}
}

func workHasItsCallersContext(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	type tenant struct{}
	request.Reentrant = true
	outer := must(client.Lock(context.WithValue(background, tenant{}, "first"), request))
	defer outer.Release()
	for _, value := range []any{"second", nil} {
		must(0, client.WithLock(context.WithValue(background, tenant{}, value), request, func(ctx context.Context, _ *sidelock.Lock) error {
			if found := ctx.Value(tenant{}); found != value {
				t.Errorf("the work of %v has the context of %v", value, found)
			}
			return nil
		}))
	}
}

func holderShowsItsCallSite(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	defer must(client.TryLock(background, request)).Release()
	app := must(client.Read(background, request.Lock)).Holders[0].App
	if !strings.HasPrefix(app.CallSite, "sidelocktest_test.go:") || !strings.HasPrefix(stacks(), app.Thread+" [") {
		t.Fatalf("%+v", app)
	}
}

func cancelledCallsLeaveNoClaim(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	request.Wait = sidelock.Forever
	for _, request.Durable = range []bool{false, true} {
		for patience := 50 * time.Microsecond; patience < 20*time.Millisecond; patience += patience / 2 {
			ctx, cancel := context.WithTimeout(background, patience)
			if lock, err := client.Lock(ctx, request); err == nil {
				must(0, lock.Release())
			} else if !errors.Is(err, context.DeadlineExceeded) {
				t.Error(err)
			}
			cancel()
		}
	}
}

func onlyIdleConnectionsClose(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	lock := must(client.Lock(background, request))
	client.CloseIdleConnections()
	if !must(client.Verify(background, request.Lock, lock.Token)) {
		t.Fatal("the lock has ended")
	}
	must(0, lock.Release())
	for began := time.Now(); strings.Contains(stacks(), "net/http."); time.Sleep(10 * time.Millisecond) {
		if client.CloseIdleConnections(); time.Since(began) > time.Minute {
			t.Fatal(stacks())
		}
	}
}

// stacks begins with that of this goroutine.
func stacks() string {
	dump := make([]byte, 1<<20)
	return string(dump[:runtime.Stack(dump, true)])
}
