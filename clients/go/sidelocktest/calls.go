package sidelocktest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/testhook"
)

const holdTTL = 24 * time.Hour

var errNoDevRoutes = errors.New("the server must be a `sidelock dev` of 0.5.0 or later, with one node and one sidecar")

// Hold lets somebody else hold a lock, until the test ends or releases it.
func (s *Server) Hold(t testing.TB, request sidelock.Request) *sidelock.Lock {
	t.Helper()
	request.Owner, request.Durable, request.TTL = "somebody-else", true, holdTTL
	lock, err := s.Client.Lock(context.Background(), request)
	if err != nil {
		t.Fatalf("cannot let somebody else hold the lock: %v", err)
	}
	s.withChanges(func(made *changes) { made.holds = append(made.holds, lock) })
	return lock
}

// Lose takes a lock from all its holders: when it returns, their Context has ended, and Check returns CodeClaimLost. The test
// fails unless the app holds the lock.
func (s *Server) Lose(t testing.TB, name string) {
	t.Helper()
	var tokens []int64
	for _, line := range strings.Fields(s.call(t, "POST", "lose/"+url.PathEscape(name))) {
		if token, err := strconv.ParseInt(line, 10, 64); err == nil {
			tokens = append(tokens, token)
		}
	}
	testhook.ReportBreak(s.URL, func(held map[string]int64) bool { return slices.Contains(tokens, held[name]) })
}

// BeginOutage takes the cluster away: claims get CodeNoQuorum, and holders keep their locks until their deadlines.
func (s *Server) BeginOutage(t testing.TB) {
	t.Helper()
	s.call(t, "POST", "outage")
	s.withChanges(func(made *changes) { made.hasOutage = true })
}

// EndOutage brings the cluster back, and returns when it grants locks.
func (s *Server) EndOutage(t testing.TB) {
	t.Helper()
	s.call(t, "DELETE", "outage")
	s.withChanges(func(made *changes) { made.hasOutage = false })
}

// AssertNothingHeld fails the test if the app has not released a lock, or still waits for one. The locks of Hold and waiting
// campaigns do not count.
func (s *Server) AssertNothingHeld(t testing.TB) {
	t.Helper()
	if names := s.call(t, "GET", "held"); names != "" {
		t.Errorf("the app still holds %s", names)
	}
}

// call does not use Fatal, because it may run on a goroutine of the app.
func (s *Server) call(t testing.TB, method, route string) string {
	t.Helper()
	var text []byte
	body, err := s.open(method, route)
	if err == nil {
		defer body.Close()
		text, err = io.ReadAll(body)
	}
	if err != nil {
		t.Errorf("sidelocktest: %v", err)
	}
	return string(text)
}

func (s *Server) open(method, route string) (io.ReadCloser, error) {
	request, err := http.NewRequest(method, s.URL+"/dev/"+route, nil)
	if err != nil {
		return nil, err
	}
	transport := http.Transport{DisableKeepAlives: true, ResponseHeaderTimeout: turnWaitMax + 2*clearMax}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", sidelock.CodeSidecarUnreachable, err)
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusNotFound {
		return nil, errNoDevRoutes
	}
	problem := struct{ Detail string }{response.Status}
	json.NewDecoder(response.Body).Decode(&problem) // without a problem, the status stays
	return nil, errors.New(problem.Detail)
}
