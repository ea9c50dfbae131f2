package sidelocktest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
	"sidelock.dev/go/sidelocktest"
)

func noWork(context.Context, *sidelock.Lock) error { return nil }

func isRetryable(err error) bool {
	var failure *sidelock.LockError
	return errors.As(err, &failure) && failure.Retryable
}

func refuse(w http.ResponseWriter, status int, code string) bool {
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"code": %q}`, code)
	return true
}

func TestAFinishedBlockSucceedsAndItsReleaseIsRepeated(t *testing.T) {
	server := sidelocktest.Start(t)
	var releases atomic.Int32
	proxy := relay.Start(t, server.URL, func(w http.ResponseWriter, r *http.Request) bool {
		return r.Method == "DELETE" && releases.Add(1) == 1 && refuse(w, http.StatusInternalServerError, sidelock.CodeInternal)
	})
	must(0, sidelock.New(proxy.URL).WithLock(background, sidelock.Request{Lock: "a", TTL: hour}, noWork))
	must(0, server.Client.WithLock(background, sidelock.Request{Lock: "a", Wait: time.Minute}, noWork))
	if releases.Load() < 2 {
		t.Fatal("no release has failed")
	}
}

func TestTheErrorOfANestedCallIsNotRetryableOutsideTheBlock(t *testing.T) {
	server := sidelocktest.Start(t)
	server.Hold(t, sidelock.Request{Lock: "inner"})
	for _, wrap := range []func(error) error{
		func(err error) error { return err },
		func(err error) error { return fmt.Errorf("ship: %w", err) },
	} {
		var inner error
		outer := server.Client.WithLock(background, sidelock.Request{Lock: "outer"}, func(ctx context.Context, _ *sidelock.Lock) error {
			inner = wrap(server.Client.WithLock(ctx, sidelock.Request{Lock: "inner"}, noWork))
			return inner
		})
		if !isRetryable(inner) || isRetryable(outer) || !errors.Is(outer, inner) || sidelock.CodeOf(outer) != sidelock.CodeLockHeld {
			t.Errorf("%#v has become %#v", inner, outer)
		}
	}
}

type outOfStock struct{ error }

func (e *outOfStock) Unwrap() error { return e.error }

func TestAnErrorOfTheAppKeepsItsTypeAndIsNotRetryable(t *testing.T) {
	server := sidelocktest.Start(t)
	server.Hold(t, sidelock.Request{Lock: "inner"})
	refused := func() error { return errorOf(server.Client.Lock(background, sidelock.Request{Lock: "inner"})) }
	for _, own := range []error{&outOfStock{refused()}, &outOfStock{fmt.Errorf("ship: %w", refused())}, errors.Join(io.EOF, refused())} {
		if !isRetryable(own) {
			t.Fatal(own)
		}
		outer := server.Client.WithLock(background, sidelock.Request{Lock: "outer"}, func(context.Context, *sidelock.Lock) error { return own })
		if outer != own || isRetryable(outer) || sidelock.CodeOf(outer) != sidelock.CodeLockHeld {
			t.Errorf("%#v has become %#v", own, outer)
		}
	}
}

func TestALateGrantNeedsNoReadOfTheClaim(t *testing.T) {
	server := sidelocktest.Start(t)
	for _, durable := range []bool{false, true} {
		t.Run(fmt.Sprint("durable ", durable), func(t *testing.T) {
			var renewals atomic.Int32
			proxy := relay.Start(t, server.URL, func(w http.ResponseWriter, r *http.Request) bool {
				switch {
				case !strings.HasPrefix(r.URL.Path, "/v1/claims/"):
				case r.Method == "GET":
					return refuse(w, http.StatusServiceUnavailable, sidelock.CodeOverloaded)
				case r.Method == "POST":
					renewals.Add(1)
				case r.Method == "PUT" && durable:
					time.Sleep(200 * time.Millisecond)
				case r.Method == "PUT":
					time.Sleep(3500 * time.Millisecond) // more than a third of the safe time
				}
				return false
			})
			request := sidelock.Request{Lock: "a", Wait: time.Minute, TTL: hour, Durable: durable}
			must(0, must(sidelock.New(proxy.URL).Lock(background, request)).Release())
			if renewals.Load() == 0 {
				t.Error("the grant was not renewed")
			}
		})
	}
}
