package sidelocktest_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
	"sidelock.dev/go/sidelocktest"
)

// The relay holds the grant back, which to the sidecar is the same as a frozen process.
func TestAWaitGoesOnIfItsGrantHasExpiredUnread(t *testing.T) {
	server := sidelocktest.Start(t)
	request := sidelock.Request{Lock: "a", Wait: time.Minute, TTL: 3 * time.Second}
	var once sync.Once
	between := make(chan int64, 1)
	proxy := relay.Start(t, server.URL, func(w http.ResponseWriter, r *http.Request) (hasAnswered bool) {
		if r.Method == "PUT" {
			once.Do(func() {
				r.Header.Del("Prefer") // the grant comes in the response, however slow it is
				grant := httptest.NewRecorder()
				httputil.NewSingleHostReverseProxy(must(url.Parse(server.URL))).ServeHTTP(grant, r)
				other := must(server.Client.Lock(background, request))
				other.Release()
				between <- other.Token
				w.WriteHeader(grant.Code)
				grant.Body.WriteTo(w)
				hasAnswered = true
			})
		}
		return hasAnswered
	})
	lock := must(sidelock.New(proxy.URL).Lock(background, request))
	defer lock.Release()
	if lock.Token <= <-between {
		t.Error("the caller has got the expired grant")
	}
}

func TestAProxyThatBuffersStreamsIsNamed(t *testing.T) {
	proxy := relay.Start(t, sidelocktest.Start(t).URL, func(_ http.ResponseWriter, r *http.Request) bool {
		isStream := strings.HasSuffix(r.URL.Path, "/events")
		if isStream {
			<-r.Context().Done()
		}
		return isStream
	})
	ctx, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()
	_, err := sidelock.New(proxy.URL).Election("e").Campaign(ctx, "me")
	if sidelock.CodeOf(err) != sidelock.CodeSidecarUnreachable || !strings.Contains(err.Error(), "proxy") {
		t.Fatal(err)
	}
}

func TestTheRateLimitOfAProxyIsAnOutage(t *testing.T) {
	var claims atomic.Int32
	proxy := relay.Start(t, sidelocktest.Start(t).URL, func(w http.ResponseWriter, r *http.Request) bool {
		isLimited := r.Method == "PUT" && claims.Add(1) <= 2
		if isLimited {
			http.Error(w, "slow down", http.StatusTooManyRequests)
		}
		return isLimited
	})
	client := sidelock.New(proxy.URL)
	if err := errorOf(client.TryLock(background, sidelock.Request{Lock: "a"})); sidelock.CodeOf(err) != sidelock.CodeSidecarUnreachable || !isRetryable(err) {
		t.Error(err)
	}
	must(0, client.WithLock(background, sidelock.Request{Lock: "a", Wait: hour}, noWork))
	if claims.Load() != 3 {
		t.Errorf("%d claims were sent", claims.Load())
	}
}

func TestThePathOfTheAddressIsKept(t *testing.T) {
	proxy := relay.Start(t, sidelocktest.Start(t).URL, func(w http.ResponseWriter, r *http.Request) bool {
		var hasPrefix bool
		if r.URL.Path, hasPrefix = strings.CutPrefix(r.URL.Path, "/team-a"); !hasPrefix {
			t.Errorf("%s has no prefix", r.URL.Path)
		}
		return false
	})
	must(0, sidelock.New(proxy.URL+"/team-a/").WithLock(background, sidelock.Request{Lock: "a"}, noWork))
}

func TestTheRefusalOfAProxyEndsAWait(t *testing.T) {
	var once sync.Once
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		status := http.StatusForbidden
		once.Do(func() { status = http.StatusServiceUnavailable })
		w.WriteHeader(status)
	}))
	defer proxy.Close()
	ctx, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()
	expectError(t, errorOf(sidelock.New(proxy.URL).Election("e").Campaign(ctx, "me")), "403 Forbidden")
}
