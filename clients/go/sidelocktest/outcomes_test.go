package sidelocktest_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
	"sidelock.dev/go/sidelocktest"
)

// forward returns the sidecar's response to a request that a relay has intercepted.
func forward(server *sidelocktest.Server, r *http.Request) *httptest.ResponseRecorder {
	response, proxy := httptest.NewRecorder(), httputil.NewSingleHostReverseProxy(must(url.Parse(server.URL)))
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	proxy.ServeHTTP(response, r)
	return response
}

func reply(w http.ResponseWriter, response *httptest.ResponseRecorder) bool {
	w.WriteHeader(response.Code)
	response.Body.WriteTo(w)
	return true
}

// reportingAccepts is a relay that sends the path of each claim that has got a 202. The other requests go to intercept, if it is set.
func reportingAccepts(t *testing.T, server *sidelocktest.Server, intercept func(http.ResponseWriter, *http.Request) bool) (*relay.Relay, <-chan string) {
	accepted := make(chan string, 1000)
	return relay.Start(t, server.URL, func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != "PUT" {
			return intercept != nil && intercept(w, r)
		}
		response := forward(server, r)
		if response.Code == http.StatusAccepted {
			accepted <- r.URL.Path
		}
		return reply(w, response)
	}), accepted
}

func lockAndRelease(ctx context.Context, client *sidelock.Client, request sidelock.Request) <-chan error {
	return inBackground(func() error {
		lock, err := client.Lock(ctx, request)
		if err != nil {
			return err
		}
		return lock.Release()
	})
}

func forBothKinds(t *testing.T, test func(t *testing.T, server *sidelocktest.Server, request sidelock.Request)) {
	for _, durable := range []bool{false, true} {
		t.Run(fmt.Sprint("durable ", durable), func(t *testing.T) {
			test(t, sidelocktest.Start(t), sidelock.Request{Lock: "a", Wait: sidelock.Forever, TTL: hour, Durable: durable})
		})
	}
}

// logLines gets what slog's default logger writes.
type logLines chan string

func captureLog(t *testing.T) logLines {
	lines := make(logLines, 100)
	log.SetOutput(lines)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	return lines
}

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func (l logLines) await(text string) {
	for !strings.Contains(<-l, text) {
	}
}

func TestAnOutcomeMayOvertakeIts202(t *testing.T) {
	server := sidelocktest.Start(t)
	holder := server.Hold(t, sidelock.Request{Lock: "a"})
	var wasOvertaken atomic.Bool
	var client *sidelock.Client
	proxy := relay.Start(t, server.URL, func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != "PUT" || wasOvertaken.Load() {
			return false
		}
		response := forward(server, r)
		wasOvertaken.Store(response.Code == http.StatusAccepted)
		holder.Release()
		// The outcome of this call follows that of the first on the stream.
		if _, err := client.Lock(background, sidelock.Request{Lock: "a", Wait: time.Second / 2}); sidelock.CodeOf(err) != sidelock.CodeWaitTimeout {
			t.Error(err)
		}
		return reply(w, response)
	})
	client = sidelock.New(proxy.URL)
	must(0, <-lockAndRelease(background, client, sidelock.Request{Lock: "a", Wait: hour}))
	if !wasOvertaken.Load() {
		t.Fatal("the claim got no 202")
	}
}

func TestCancelledWaitsLeaveTheQueueWithoutTheirDeletes(t *testing.T) {
	forBothKinds(t, func(t *testing.T, server *sidelocktest.Server, request sidelock.Request) {
		const waiters = 50
		holder := server.Hold(t, sidelock.Request{Lock: "a"})
		mayDelete, deleted := make(chan struct{}), make(chan struct{}, 1000)
		proxy, accepted := reportingAccepts(t, server, func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != "DELETE" {
				return false
			}
			<-mayDelete
			defer func() { deleted <- struct{}{} }()
			return reply(w, forward(server, r))
		})
		ctx, cancel := context.WithCancel(background)
		var results []<-chan error
		for range waiters {
			results = append(results, lockAndRelease(ctx, sidelock.New(proxy.URL), request))
		}
		for range waiters {
			<-accepted
		}
		untilQueueHas(server.Client, "a", waiters)
		cancel()
		untilQueueHas(server.Client, "a", 0)
		close(mayDelete)
		for _, result := range results {
			if err := <-result; !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
			<-deleted
		}
		must(0, holder.Release())
		server.AssertNothingHeld(t)
	})
}

func TestAReleaseDoesNotOvertakeACancellation(t *testing.T) {
	forBothKinds(t, func(t *testing.T, server *sidelocktest.Server, request sidelock.Request) {
		const delay = 50 * time.Millisecond
		releases := make(chan time.Time, 1)
		proxy, accepted := reportingAccepts(t, server, func(_ http.ResponseWriter, r *http.Request) bool {
			if r.Method == "POST" || r.URL.Query().Has("unused") {
				time.Sleep(delay)
			} else if r.Method == "DELETE" {
				releases <- time.Now()
			}
			return false
		})
		client := sidelock.New(proxy.URL)
		holder := must(client.Lock(background, sidelock.Request{Lock: "a"}))
		ctx, cancel := context.WithCancel(background)
		result := lockAndRelease(ctx, client, request)
		<-accepted
		cancelledAt := time.Now()
		cancel()
		must(0, holder.Release())
		if after := (<-releases).Sub(cancelledAt); after < delay {
			t.Errorf("the release came %v after cancel, so before the cancellation", after)
		}
		if err := <-result; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

func TestAReleaseThatKnowsOnlyAClaimIDWaitsForCancellations(t *testing.T) {
	server := sidelocktest.Start(t)
	proxy, accepted := reportingAccepts(t, server, func(_ http.ResponseWriter, r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v1/clients/") && r.Method == "POST" || r.URL.Query().Has("unused") {
			time.Sleep(400 * time.Millisecond)
		}
		return false
	})
	client := sidelock.New(proxy.URL)
	byID := func(lock *sidelock.Lock) error { return client.Release(lock.ClaimID) }
	for way, test := range map[string]struct {
		taker   *sidelock.Client
		release func(*sidelock.Lock) error
	}{
		"own claim":     {client, byID},
		"foreign claim": {sidelock.New(server.URL), byID},
		"taken over": {sidelock.New(server.URL), func(lock *sidelock.Lock) error {
			return must(client.Renew(background, lock.ClaimID, 0)).Release()
		}},
	} {
		request := sidelock.Request{Lock: way, Wait: hour, TTL: hour, Durable: true}
		holder := must(test.taker.Lock(background, request))
		ctx, cancel := context.WithCancel(background)
		cancelled := lockAndRelease(ctx, client, request)
		<-accepted
		began := time.Now()
		cancel()
		must(0, test.release(holder))
		if took := time.Since(began); took < 200*time.Millisecond {
			t.Errorf("%s: the release took only %v", way, took)
		}
		<-cancelled
	}
}

func TestAReleaseByIDOfAKnownClaimDoesNotWaitForTheCancellationsOfOtherLocks(t *testing.T) {
	server, resume := sidelocktest.Start(t), make(chan struct{})
	proxy, accepted := reportingAccepts(t, server, func(_ http.ResponseWriter, r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v1/clients/") && r.Method == "POST" || r.URL.Query().Has("unused") {
			<-resume
		}
		return false
	})
	defer close(resume)
	client, other := sidelock.New(proxy.URL), sidelock.New(server.URL)
	busy, free := sidelock.Request{Lock: "busy", Wait: hour, TTL: hour, Durable: true}, sidelock.Request{Lock: "free", Wait: hour, Durable: true}
	must(other.Lock(background, busy))
	// On a busy machine, only some releases are quick.
	for tries, took := 1, time.Hour; took > 200*time.Millisecond; tries++ {
		if tries > 10 {
			t.Fatal("each release waits")
		}
		takenOver := must(client.Renew(background, must(other.Lock(background, free)).ClaimID, 0))
		ctx, cancel := context.WithCancel(background)
		lockAndRelease(ctx, client, busy)
		<-accepted
		began := time.Now()
		cancel()
		must(0, client.Release(takenOver.ClaimID))
		took = time.Since(began)
	}
}

func TestOnlyOneReleaseInASecondWaitsForCancellationsWhileAnotherCallWantsTheLock(t *testing.T) {
	server := sidelocktest.Start(t)
	proxy, accepted := reportingAccepts(t, server, func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == "POST" || r.URL.Query().Has("unused") {
			time.Sleep(400 * time.Millisecond)
		}
		return false
	})
	client, request := sidelock.New(proxy.URL), sidelock.Request{Lock: "a", Wait: hour, TTL: hour, Durable: true}
	shared := sidelock.Request{Lock: "a", Mode: "shared", TTL: hour, Durable: true}
	// On a busy machine, only some releases are quick.
	for tries, took := 1, hour; took > 200*time.Millisecond; tries++ {
		if tries > 10 {
			t.Fatal("each release waits")
		}
		readers := []*sidelock.Lock{must(client.Lock(background, shared)), must(client.Lock(background, shared))}
		var cancels []context.CancelFunc
		var cancelled []<-chan error
		for range readers {
			ctx, cancel := context.WithCancel(background)
			cancels, cancelled = append(cancels, cancel), append(cancelled, lockAndRelease(ctx, client, request))
			<-accepted
		}
		next := lockAndRelease(background, client, request)
		<-accepted
		for i, reader := range readers {
			began := time.Now()
			cancels[i]()
			must(0, reader.Release())
			if took = time.Since(began); i == 0 && took < 200*time.Millisecond {
				t.Errorf("the first release took only %v", took)
			}
			<-cancelled[i]
		}
		must(0, <-next)
	}
}

func TestConcurrentReleasesWaitForACancellationBehindAnotherWaiter(t *testing.T) {
	server := sidelocktest.Start(t)
	proxy, accepted := reportingAccepts(t, server, func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == "POST" || r.URL.Query().Has("unused") {
			time.Sleep(400 * time.Millisecond)
		}
		return false
	})
	client := sidelock.New(proxy.URL)
	request := sidelock.Request{Lock: "a", Mode: "semaphore", Limit: 2, Wait: hour, TTL: hour, Durable: true}
	holders := []*sidelock.Lock{must(client.Lock(background, request)), must(client.Lock(background, request))}
	first := lockAndRelease(background, client, request)
	<-accepted
	ctx, cancel := context.WithCancel(background)
	cancelled := lockAndRelease(ctx, client, request)
	<-accepted
	began, released := time.Now(), make(chan error)
	cancel()
	for _, holder := range holders {
		go func() { released <- holder.Release() }()
	}
	must(0, <-released)
	if took := time.Since(began); took < 200*time.Millisecond {
		t.Errorf("a release took only %v", took)
	}
	must(0, <-released)
	must(0, <-first)
	<-cancelled
}

func TestAWaitKeepsItsClaimAndItsPlaceWhenTheStreamBreaks(t *testing.T) {
	server, logged := sidelocktest.Start(t), captureLog(t)
	holder := server.Hold(t, sidelock.Request{Lock: "a"})
	proxy, accepted := reportingAccepts(t, server, nil)
	request := sidelock.Request{Lock: "a", Wait: hour}
	var first, second *sidelock.Lock
	take := func(client *sidelock.Client, into **sidelock.Lock) <-chan error {
		return inBackground(func() (err error) {
			if *into, err = client.Lock(background, request); err != nil {
				return err
			}
			return (*into).Release()
		})
	}
	firstResult, path := take(sidelock.New(proxy.URL), &first), <-accepted
	untilQueueHas(server.Client, "a", 1)
	secondResult := take(server.Client, &second)
	untilQueueHas(server.Client, "a", 2)
	proxy.CloseClientConnections()
	if repeated := <-accepted; repeated != path {
		t.Errorf("%s was repeated as %s", path, repeated)
	}
	logged.await("broke address=" + proxy.URL)
	must(0, errors.Join(holder.Release(), <-firstResult, <-secondResult))
	if first.Token > second.Token {
		t.Error("the first waiter has lost its place")
	}
}

func TestABrokenObserverLogsAndGoesOn(t *testing.T) {
	server, logged := sidelocktest.Start(t), captureLog(t)
	proxy, leaders := relay.Start(t, server.URL, nil), make(chan *sidelock.Holder, 10)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	go sidelock.New(proxy.URL).Election("e").Observe(ctx, func(leader *sidelock.Holder) { leaders <- leader })
	<-leaders
	proxy.CloseClientConnections()
	logged.await("broke address=" + proxy.URL)
	server.Hold(t, sidelock.Request{Lock: "e", Value: "new"})
	if leader := <-leaders; leader.Value != "new" {
		t.Error(leader)
	}
}

func TestARetiredStreamDeliversTheOutcomeOfADurableClaimAndThenCloses(t *testing.T) {
	server := sidelocktest.Start(t)
	holder := server.Hold(t, sidelock.Request{Lock: "a"})
	var hasMoved atomic.Bool
	var durablePath atomic.Value
	accepted, closed := make(chan struct{}, 10), make(chan struct{}, 10)
	proxy := relay.Start(t, server.URL, func(w http.ResponseWriter, r *http.Request) bool {
		switch {
		case strings.HasSuffix(r.URL.Path, "/events"):
			context.AfterFunc(r.Context(), func() { closed <- struct{}{} })
		case r.Method == "PUT" && hasMoved.CompareAndSwap(true, false):
			return refuse(w, http.StatusNotFound, sidelock.CodeNotFound)
		case r.Method == "PUT" && durablePath.CompareAndSwap(nil, r.URL.Path):
			defer close(accepted)
			// net/http pools a connection before it delivers an empty response, and loses that if the pool is closed just then.
			w.Header().Set("Connection", "close")
			return reply(w, forward(server, r))
		case r.Method == "PUT" && durablePath.Load() == r.URL.Path:
			t.Error("the durable claim was repeated")
		}
		return false
	})
	client := sidelock.New(proxy.URL)
	result := lockAndRelease(background, client, sidelock.Request{Lock: "a", Wait: hour, Durable: true})
	<-accepted
	hasMoved.Store(true)
	must(0, client.WithLock(background, sidelock.Request{Lock: "b"}, noWork))
	// This wait outlasts a check of the retired stream.
	expectError(t, errorOf(server.Client.Lock(background, sidelock.Request{Lock: "a", Wait: 1200 * time.Millisecond})), "wait-timeout")
	must(0, errors.Join(holder.Release(), <-result))
	<-closed
}

func TestAWaitBlocksAtASidecarWithoutOutcomes(t *testing.T) {
	forBothKinds(t, func(t *testing.T, server *sidelocktest.Server, request sidelock.Request) {
		holder := server.Hold(t, sidelock.Request{Lock: "a"})
		proxy := relay.Start(t, server.URL, func(_ http.ResponseWriter, r *http.Request) bool {
			if strings.HasSuffix(r.URL.Path, "/events") {
				r.Header.Set("Prefer", "require-renewals")
			} else if r.Header.Get("Prefer") != "" {
				t.Error(r.Header)
			}
			return false
		})
		client := sidelock.New(proxy.URL)
		result := lockAndRelease(background, client, request)
		untilQueueHas(server.Client, "a", 1)
		must(0, client.WithLock(background, sidelock.Request{Lock: "b"}, noWork))
		must(0, errors.Join(holder.Release(), <-result))
	})
}

func TestASidecarWithoutClientStreamsEndsAWait(t *testing.T) {
	proxy := relay.Start(t, sidelocktest.Start(t).URL, func(w http.ResponseWriter, _ *http.Request) bool {
		return refuse(w, http.StatusNotFound, sidelock.CodeNotFound)
	})
	err := errorOf(sidelock.New(proxy.URL).Election("e").Campaign(background, "me"))
	if expectError(t, err, "older than 0.2.0"); sidelock.CodeOf(err) != sidelock.CodeSidecarUnreachable || isRetryable(err) {
		t.Error(err)
	}
}

func TestADurableClaimNeedsNoStreamAtTheSidecarThatABalancerChooses(t *testing.T) {
	withStream, other := sidelocktest.Start(t), sidelocktest.Start(t)
	var notFound atomic.Int32
	balancer := relay.Start(t, withStream.URL, func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasPrefix(r.URL.Path, "/v1/claims/") {
			return false
		}
		response := forward(other, r)
		if response.Code == http.StatusNotFound {
			notFound.Add(1)
		}
		return reply(w, response)
	})
	for _, wait := range []time.Duration{0, hour} {
		must(0, <-lockAndRelease(background, sidelock.New(balancer.URL), sidelock.Request{Lock: "a", Wait: wait, Durable: true}))
	}
	if notFound.Load() != 2 {
		t.Errorf("%d claims got a 404", notFound.Load())
	}
}
