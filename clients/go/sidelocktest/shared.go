package sidelocktest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/testhook"
)

const (
	turnLock    = testhook.TurnLock
	turnWaitMax = 5 * time.Minute
	clearMax    = 30 * time.Second
)

// testWithTurn is the name of the test of this process that has the turn, or nil.
var testWithTurn atomic.Pointer[string]

// takeTurn waits until no other test uses a running server, and frees the locks that earlier tests have left.
func takeTurn(t scope, server *Server) error {
	name := t.Name()
	if other := testWithTurn.Load(); other != nil && (*other == name || encloses(*other, name)) {
		return fmt.Errorf("cannot provide a second server while %s uses the first; share the first, or unset the variable", *other)
	}
	t.Cleanup(server.Client.CloseIdleConnections)
	turn, err := server.open("POST", "turn")
	if err == nil {
		t.Cleanup(func() { turn.Close() })
	} else if errors.Is(err, errNoDevRoutes) {
		err = takeTurnAtOldServer(t, server)
	}
	if err == nil {
		testWithTurn.Store(&name)
		t.Cleanup(func() { testWithTurn.CompareAndSwap(&name, nil) })
	}
	return err
}

// takeTurnAtOldServer takes the steps that the server takes from 0.5.0 on.
func takeTurnAtOldServer(t scope, server *Server) error {
	ctx := context.Background()
	turn, err := server.Client.TryLock(ctx, sidelock.Request{Lock: turnLock, Wait: turnWaitMax})
	if err != nil {
		return fmt.Errorf("cannot use this server: %w", err)
	}
	if turn == nil {
		return fmt.Errorf("another test has kept the server for %v; call t.Parallel before Start, and see `sidelock locks why %s`",
			turnWaitMax, turnLock)
	}
	t.Cleanup(func() {
		if err := turn.Release(); err != nil {
			t.Logf("releasing %s: %v", turnLock, err) // not a failure: a debugger may freeze the test
		}
	})
	state, err := server.Client.Read(ctx, turnLock)
	if err != nil {
		return fmt.Errorf("cannot use this server: %w", err)
	}
	if len(state.Holders) != 1 || state.Holders[0].Identity != "dev" {
		return errors.New("tests break all locks, so this must be a `sidelock dev` with one node and one sidecar")
	}
	return breakOtherLocks(server)
}

// breakOtherLocks works in rounds, because a break grants the lock to the next waiter, and the list has only one page.
func breakOtherLocks(server *Server) error {
	for until := time.Now().Add(clearMax); ; {
		var page struct{ Items []sidelock.LockState }
		if err := server.Client.Get(context.Background(), "/v1/locks", &page); err != nil {
			return fmt.Errorf("cannot list the locks: %w", err)
		}
		locks := slices.DeleteFunc(page.Items, func(lock sidelock.LockState) bool { return lock.Name == turnLock })
		if len(locks) == 0 {
			return nil
		}
		if time.Now().After(until) {
			return fmt.Errorf("cannot free the lock %q; stop the program that keeps taking it", locks[0].Name)
		}
		for _, lock := range locks {
			if err := breakLock(server.URL, lock.Name); err != nil {
				return fmt.Errorf("cannot free the lock %q: %w", lock.Name, err)
			}
		}
	}
}

func breakLock(serverURL, name string) error {
	// A transport of its own uses no proxy, and leaves no goroutine behind.
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: clearMax}
	answer, err := client.Post(serverURL+"/v1/locks/"+url.PathEscape(name)+"/break", "application/json",
		strings.NewReader(`{"reason": "a new test begins", "force": true}`))
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode >= http.StatusMultipleChoices {
		problem, _ := io.ReadAll(answer.Body)
		return fmt.Errorf("%s: %s", answer.Status, problem)
	}
	return nil
}
