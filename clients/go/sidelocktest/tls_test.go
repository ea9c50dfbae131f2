package sidelocktest_test

import (
	"context"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

// startTLS returns a CA file as an editor on Windows saves it.
func startTLS(t *testing.T, handle http.HandlerFunc) (proxy *httptest.Server, caFile string) {
	proxy = httptest.NewUnstartedServer(handle)
	proxy.Config.ErrorLog = log.New(io.Discard, "", 0)
	proxy.StartTLS()
	t.Cleanup(func() {
		proxy.Listener.Close()
		proxy.CloseClientConnections()
		proxy.Close()
	})
	text := "\ufeff" + string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw})) + "# a comment\n"
	caFile = filepath.Join(t.TempDir(), "ca.pem")
	must(0, os.WriteFile(caFile, []byte(strings.ReplaceAll(text, "\n", "\r\n")), 0o600))
	return proxy, caFile
}

func awaitRenewal(lock *sidelock.Lock) {
	for before := lock.Deadline(); !lock.Deadline().After(before); time.Sleep(10 * time.Millisecond) {
		must(0, lock.Check())
	}
}

func TestALockOverHTTPSOutlastsAGatewayTimeoutAndACutStream(t *testing.T) {
	forward := httputil.NewSingleHostReverseProxy(must(url.Parse(sidelocktest.Start(t).URL)))
	forward.Transport, forward.ErrorLog = &http.Transport{DisableKeepAlives: true}, log.New(io.Discard, "", 0)
	var claims, streams atomic.Int32
	proxy, caFile := startTLS(t, func(w http.ResponseWriter, r *http.Request) {
		r.Header["X-Forwarded-For"] = nil // as in a tunnel
		if strings.HasSuffix(r.URL.Path, "/events") {
			streams.Add(1)
		}
		switch {
		case r.Header.Get("Authorization") != "Bearer secret" || r.Header.Get("X-Forwarded-Proto") != "https":
			w.WriteHeader(http.StatusForbidden)
		case r.Method == "PUT" && claims.Add(1) == 1:
			http.Error(w, "<html>", http.StatusGatewayTimeout)
		default:
			forward.ServeHTTP(w, r)
		}
	})
	t.Setenv("SIDELOCK_API_CA_FILE", caFile)
	t.Setenv("SIDELOCK_API_TOKEN", " secret\n")
	lock := must(sidelock.New(proxy.URL).Lock(background, sidelock.Request{Lock: "a", Wait: time.Minute}))
	proxy.CloseClientConnections()
	for streams.Load() < 2 {
		awaitRenewal(lock)
	}
	must(0, lock.Release())
}

func TestAWrongSetupOfTLSEndsAWait(t *testing.T) {
	proxy, caFile := startTLS(t, func(http.ResponseWriter, *http.Request) { t.Error("a request was sent") })
	plain := httptest.NewServer(nil)
	defer plain.Close()
	ctx, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()
	for _, each := range []struct{ url, caFile, cause string }{
		{proxy.URL, "", "failed to verify certificate"},
		{strings.Replace(proxy.URL, "127.0.0.1", "localhost", 1), caFile, "not localhost"},
		{proxy.URL, "/no/such/file", "invalid CA file"},
		{proxy.URL, os.DevNull, "no PEM certificate"},
		{strings.Replace(plain.URL, "http", "https", 1), caFile, "serves https"},
	} {
		client := sidelock.New(each.url)
		client.CAFile = each.caFile
		election := client.Election("a")
		for _, err := range []error{errorOf(election.Campaign(ctx, "me")), election.Observe(ctx, nil)} {
			if expectError(t, err, each.cause); isRetryable(err) || sidelock.CodeOf(err) != sidelock.CodeSidecarUnreachable {
				t.Errorf("%#v", err)
			}
		}
	}
}
