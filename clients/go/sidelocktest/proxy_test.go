package sidelocktest_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
	"sidelock.dev/go/sidelocktest"
)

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
