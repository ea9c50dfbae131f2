package sidelock

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"sidelock.dev/go/internal/testhook"
)

const (
	answerMax          = 5 * time.Second       // for a request that waits for no lock; with fast disks, the sidecar holds none back for over 3 s
	retryEvery         = 50 * time.Millisecond // between two requests about one claim, at least
	idleConnectionsMax = 64
	lineBytesMax       = 16 << 20 // an event of a lock with many holders and a full queue is far below
)

// endpoint is a sidecar as the user names it.
type endpoint struct {
	credential
	address, caFile string
	whyNone         string // set instead of the address if a test leaves the client without a sidecar
}

// sidecar sends HTTP requests over a pool of connections.
type sidecar struct {
	endpoint
	url          string // empty if the address is invalid
	transport    *http.Transport
	lastToken    *atomic.Pointer[[]byte] // from the token file
	breakWarning *rareWarning
}

func newSidecar(at endpoint) *sidecar {
	// Ignores HTTP_PROXY and HTTPS_PROXY.
	transport := &http.Transport{MaxIdleConnsPerHost: idleConnectionsMax, IdleConnTimeout: idleMax, DisableCompression: true}
	s := &sidecar{endpoint: at, transport: transport, lastToken: new(atomic.Pointer[[]byte]), breakWarning: new(rareWarning)}
	if path, isUnix := strings.CutPrefix(at.address, "unix:"); isUnix {
		s.url = "http://localhost"
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", path)
		}
	} else if place, err := url.Parse(at.address); err == nil &&
		(place.Scheme == "http" && place.Host != "" || place.Scheme == "https" && place.Hostname() != "") {
		s.url = strings.TrimRight(at.address, "/")
		transport.DialContext = tcpDialer.DialContext
		transport.DialTLSContext = (&tlsDialer{caFile: at.caFile}).dial
	}
	return s
}

func (s sidecar) withOwnConnections() *sidecar {
	s.transport = s.transport.Clone()
	return &s
}

func (s *sidecar) newRequest(ctx context.Context, method, path string, body []byte) (*http.Request, error) {
	if s.whyNone != "" {
		return nil, &LockError{Code: CodeInvalidRequest, Detail: "this client has no address, and " + s.whyNone}
	}
	if s.url == "" {
		detail := fmt.Sprintf("the sidecar's address must be http://HOST:PORT, https://HOST[:PORT] or unix:PATH, not %q", s.address)
		return nil, &LockError{Code: CodeInvalidRequest, Detail: detail}
	}
	request, err := http.NewRequestWithContext(ctx, method, s.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header["Accept"] = []string{"application/json"}
	if body != nil {
		request.Header["Content-Type"] = []string{"application/json"}
	}
	if request.URL.Scheme == "https" {
		// A TLS tunnel adds no header, and the sidecar would take a stream that it cuts for the death of this process.
		request.Header["X-Forwarded-Proto"] = []string{"https"}
	}
	token, err := s.token()
	if err != nil {
		return nil, err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	return request, nil
}

// What exchange returns in place of an HTTP status.
const (
	notSent  = -1
	noAnswer = 0
)

// exchange sends a request, and decodes a good answer unless into is nil. A 202 may have no body.
func (s *sidecar) exchange(request *http.Request, into any) (status int, err error) {
	answer, err := s.transport.RoundTrip(request)
	if err != nil {
		if isFailedDial(err) {
			return notSent, s.unreachable(err)
		}
		return noAnswer, s.unreachable(cmp.Or(context.Cause(request.Context()), err))
	}
	defer answer.Body.Close()
	if answer.StatusCode >= 300 {
		defer io.Copy(io.Discard, answer.Body) // else the connection is not used again
		return answer.StatusCode, refusal(answer.StatusCode, answer.Body)
	}
	body, err := io.ReadAll(answer.Body)
	if err == nil && into != nil && (len(body) > 0 || answer.StatusCode != http.StatusAccepted) {
		err = json.Unmarshal(body, into)
	}
	if err != nil {
		return noAnswer, s.unreachable(err)
	}
	return answer.StatusCode, nil
}

func isFailedDial(err error) bool {
	var failed *net.OpError
	return errors.As(err, &failed) && failed.Op == "dial"
}

// isOutOfFiles recognizes EMFILE and ENFILE by their text, which is all that a failed name lookup keeps.
func isOutOfFiles(err error) bool { return strings.Contains(err.Error(), "too many open files") }

func (s *sidecar) unreachable(why error) error {
	if isOutOfFiles(why) {
		return unreachable(fmt.Sprintf("cannot connect to %s (%v): raise the limit on open files (%d), or close some", s.address, why, fileLimit()))
	}
	if advice := tlsAdvice(why); advice != "" {
		return &LockError{Code: CodeSidecarUnreachable, Detail: fmt.Sprintf("%s%s (%v): %s", tlsFailed, s.address, why, advice)}
	}
	return unreachable(fmt.Sprintf("no answer from a sidecar at %s (%v): start it, or set SIDELOCK_URL", s.address, why))
}

// ask is for requests that wait for no lock, and can be repeated.
func (s *sidecar) ask(ctx context.Context, method, path string, body []byte, into any) error {
	return s.askWithHeader(ctx, method, path, nil, body, into)
}

func (s *sidecar) askWithHeader(ctx context.Context, method, path string, header http.Header, body []byte, into any) error {
	ctx, limit := withTimeout(ctx, answerMax, context.DeadlineExceeded)
	defer limit.stop()
	request, err := s.newRequest(ctx, method, path, body)
	if err != nil {
		return err
	}
	maps.Copy(request.Header, header)
	request.Header["Idempotency-Key"] = nil // not sent; lets net/http repeat the request if a pooled connection was dead
	_, err = s.exchange(request, into)
	return err
}

// openEvents returns as soon as a stream of Server-Sent Events begins. The end of ctx closes it.
func (s *sidecar) openEvents(ctx context.Context, path string, header http.Header) (*http.Response, error) {
	request, err := s.newRequest(ctx, "GET", path, nil)
	if err != nil {
		return nil, err
	}
	maps.Copy(request.Header, header)
	request.Header.Set("Accept", "text/event-stream")
	answer, err := s.transport.RoundTrip(request)
	if err != nil {
		return nil, s.unreachable(err)
	}
	if answer.StatusCode >= 300 {
		defer answer.Body.Close()
		return nil, refusal(answer.StatusCode, answer.Body)
	}
	return answer, nil
}

// readEvents handles the data of each event that decodes as a T. It returns only when the stream has ended, with the cause: to
// close a client's stream earlier would free its locks.
func readEvents[T any](events io.ReadCloser, handle func(T)) error {
	defer events.Close()
	for lines := bufio.NewReader(events); ; {
		line, err := readLine(lines)
		if err != nil {
			return err
		}
		if data, isData := bytes.CutPrefix(line, []byte("data:")); isData {
			var event T
			if json.Unmarshal(data, &event) == nil {
				handle(event)
			}
		}
	}
}

// readLine drops the end of a line that is longer than lineBytesMax.
func readLine(lines *bufio.Reader) (line []byte, err error) {
	for {
		part, err := lines.ReadSlice('\n')
		if len(line) < lineBytesMax {
			line = append(line, part...)
		}
		if err != bufio.ErrBufferFull {
			return line, err
		}
	}
}

// warnOfBreak is for a stream that this package has not closed.
func (s *sidecar) warnOfBreak(cause error) {
	if !testhook.HasEnded(s.url) {
		s.breakWarning.log("sidelock: the connection to the sidecar broke", "address", s.address, "error", cause)
	}
}

// claimState is a claim as the API shows it.
type claimState struct {
	ClaimID     string `json:"claim_id"`
	State       string `json:"state"`
	Reason      string `json:"reason"`
	SafeForMs   int64  `json:"safe_for_ms"`
	ExpiresInMs int64  `json:"expires_in_ms"`
	Token       int64  `json:"token"`
	Locks       []struct {
		Name  string `json:"name"`
		Token int64  `json:"token"`
	} `json:"locks"`

	sent time.Time // before the request was sent. The times count from then: early is safe
}

func (c claimState) safeFor() time.Duration { return time.Duration(c.SafeForMs) * time.Millisecond }

func (c claimState) deadline() time.Time { return c.sent.Add(c.safeFor()) }

// isEarly reports whether the answer took more than a tenth of the safe time. The deadline lacks that time, because the sidecar
// counts from its answer.
func (c claimState) isEarly() bool { return time.Since(c.sent) > c.safeFor()/10 }

// loss is nil unless the claim has ended.
func (c claimState) loss() error {
	switch c.State {
	case "", "queued", "granted", "jeopardy":
		return nil
	}
	return lost(cmp.Or(c.Reason, c.State))
}

func claimPath(id string) string { return "/v1/claims/" + url.PathEscape(id) }

// askGranted returns a claim that holds its lock, and otherwise an error.
func (s *sidecar) askGranted(ctx context.Context, method, path string, body []byte) (claimState, error) {
	now := claimState{sent: time.Now()}
	err := claimError(s.ask(ctx, method, path, body, &now))
	if err == nil && now.State != "granted" {
		jeopardy := &LockError{Code: CodeJeopardy, Detail: "the sidecar cannot reach the cluster", Retryable: true}
		err = cmp.Or(now.loss(), error(jeopardy))
	}
	return now, err
}

func (s *sidecar) show(ctx context.Context, id string) (claimState, error) {
	return s.askGranted(ctx, "GET", claimPath(id), nil)
}

func (s *sidecar) renew(ctx context.Context, id string, ttl time.Duration) (claimState, error) {
	body := "{}"
	if ttl > 0 {
		body = fmt.Sprintf(`{"ttl_ms": %d}`, millis(ttl))
	}
	return s.askGranted(ctx, "POST", claimPath(id)+"/renew", []byte(body))
}

// refresh reads a claim again, which waits for no disk. Without that, a slow renewal leaves too little time for the next one.
// After a failure, the renewal stands.
func (s *sidecar) refresh(ctx context.Context, renewed claimState) claimState {
	if now, err := s.show(ctx, renewed.ClaimID); err == nil && now.deadline().After(renewed.deadline()) {
		return now
	}
	return renewed
}

// retry repeats a request while a sidecar that restarts cannot answer it, until ctx ends.
func retry(ctx context.Context, request func() error) error {
	for began := time.Now(); ; {
		if err := request(); !isRetryable(err) || !pause(ctx, max(retryEvery, time.Since(began)/20)) {
			return err
		}
	}
}

// pause returns false if ctx ends first.
func pause(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(length):
		return true
	}
}
