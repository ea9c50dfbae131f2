package sidelocktest_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
	"sidelock.dev/go/sidelocktest"
)

type statedWait struct {
	Ms      int64 `json:"wait_ms"`
	Forever bool  `json:"wait_forever"`
}

// reportingWaits returns a client and the waits of its claims. A wait_ms above waitMsMax is refused, as under a policy.
func reportingWaits(t *testing.T, server *sidelocktest.Server, waitMsMax int64) (*sidelock.Client, <-chan statedWait) {
	waits := make(chan statedWait, 100)
	return sidelock.New(relay.Start(t, server.URL, func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != "PUT" {
			return false
		}
		var wait statedWait
		body := must(io.ReadAll(r.Body))
		must(0, json.Unmarshal(body, &wait))
		r.Body = io.NopCloser(bytes.NewReader(body))
		waits <- wait
		return wait.Ms > waitMsMax && refuse(w, http.StatusBadRequest, sidelock.CodeInvalidRequest)
	}).URL), waits
}

func within(t *testing.T, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(background, timeout)
	t.Cleanup(cancel)
	return ctx
}

func TestTheDeadlineOfTheContextShortensOnlyALongerWait(t *testing.T) {
	client, waits := reportingWaits(t, sidelocktest.Start(t), hour.Milliseconds())
	for _, it := range []struct{ wait, timeout, stated time.Duration }{
		{sidelock.Forever, time.Minute, time.Minute},
		{hour, time.Minute, time.Minute},
		{time.Minute, hour, time.Minute},
		{0, time.Minute, 0},
		{sidelock.Forever, 2 * hour, sidelock.Forever},
	} {
		must(0, client.WithLock(within(t, it.timeout), sidelock.Request{Lock: "a", Wait: it.wait}, noWork))
		got := <-waits
		stated := time.Duration(got.Ms) * time.Millisecond
		if got.Forever {
			stated = sidelock.Forever
		}
		if stated > it.stated || stated < it.stated/2 {
			t.Errorf("%v has stated %v", it, stated)
		}
	}
}

func TestAShortenedWaitEndsWithTheErrorOfItsContext(t *testing.T) {
	server := sidelocktest.Start(t)
	server.Hold(t, sidelock.Request{Lock: "a"})
	ctx := within(t, 300*time.Millisecond)
	if _, err := server.Client.TryLock(ctx, sidelock.Request{Lock: "a", Wait: sidelock.Forever}); err != context.DeadlineExceeded || ctx.Err() == nil {
		t.Fatal(err)
	}
}

// detached is a common mistake: it hides the end of its parent, but not the deadline.
type detached struct{ context.Context }

func (detached) Done() <-chan struct{} { return nil }
func (detached) Err() error            { return nil }
func (detached) Value(any) any         { return nil }

func TestAWaitGoesOnIfItsContextOutlastsItsDeadline(t *testing.T) {
	server := sidelocktest.Start(t)
	holder := server.Hold(t, sidelock.Request{Lock: "a"})
	client, waits := reportingWaits(t, server, hour.Milliseconds())
	must(0, client.WithLock(background, sidelock.Request{Lock: "b"}, noWork)) // connects: Go 1.22 cannot dial after a deadline
	<-waits
	result := lockAndRelease(detached{within(t, 0)}, client, sidelock.Request{Lock: "a", Wait: sidelock.Forever})
	if first, second := <-waits, <-waits; first.Ms != 1 || !second.Forever {
		t.Error(first, second)
	}
	must(0, holder.Release())
	must(0, <-result)
}

func TestADeadlineBeyondTheLongestWaitOfAPolicyIsNotAnError(t *testing.T) {
	client, waits := reportingWaits(t, sidelocktest.Start(t), 1000)
	must(0, client.WithLock(within(t, time.Minute), sidelock.Request{Lock: "a", Wait: sidelock.Forever}, noWork))
	if first, second := <-waits, <-waits; first.Forever || !second.Forever {
		t.Error(first, second)
	}
	expectError(t, client.WithLock(within(t, time.Minute), sidelock.Request{Lock: "a", Wait: hour}, noWork), "invalid-request")
}

func TestABlockWithADeadlineStillLearnsThatItWaitsForItself(t *testing.T) {
	client, request := sidelocktest.Start(t).Client, sidelock.Request{Lock: "a", Wait: sidelock.Forever}
	expectError(t, client.WithLock(within(t, time.Minute), request, func(ctx context.Context, _ *sidelock.Lock) error {
		return client.WithLock(ctx, request, noWork)
	}), "deadlock")
}
