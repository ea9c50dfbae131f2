// Package relay puts an HTTP proxy in front of a sidecar, for tests.
package relay

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"
)

// Relay is the way of one pod to its sidecar.
type Relay struct {
	*httptest.Server
	isCut atomic.Bool
}

// Start runs a relay until the test ends. If intercept is set, it sees each request first, and reports whether it has answered.
func Start(t testing.TB, sidecar string, intercept func(http.ResponseWriter, *http.Request) bool) *Relay {
	target, err := url.Parse(sidecar)
	if err != nil {
		t.Fatal(err)
	}
	proxy, relay := httputil.NewSingleHostReverseProxy(target), &Relay{}
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	relay.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if relay.isCut.Load() {
			panic(http.ErrAbortHandler)
		}
		if intercept == nil || !intercept(w, r) {
			proxy.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(func() {
		relay.Cut()
		relay.Close()
	})
	return relay
}

// Cut breaks all connections, and each new one until Restore. The sidecar ends the claims that were bound to them.
func (r *Relay) Cut() {
	r.isCut.Store(true)
	r.CloseClientConnections()
}

// Restore ends the outage.
func (r *Relay) Restore() { r.isCut.Store(false) }
