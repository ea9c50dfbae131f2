package sidelock

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"net/http"
	"strings"
	"time"
)

var errStreamBroken = errors.New("the event stream broke")

// streamBeginMax is how long a stream may take to begin, before and again after the sidecar has answered a later request.
const streamBeginMax = 2 * time.Second

// stream is the connection to which the claims of this process are bound. The sidecar reports losses and outcomes on it, and
// takes its end for the death of the process.
type stream struct {
	clientID      string
	connection    context.Context // ends with hangUp
	hangUp        func()
	idle          *time.Timer // guarded by the keeper's mutex
	pending       pendingOutcomes
	opened        chan struct{} // closed once the fields below are set
	err           error
	sendsOutcomes bool // false at a sidecar before 0.7.0
	isBuffered    bool // err is about a proxy that holds the stream back
}

// newID returns an id that nobody can guess.
func newID() string {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		panic("sidelock: the system has no random numbers: " + err.Error())
	}
	return hex.EncodeToString(id[:])
}

// connect returns the stream, and opens one if there is none. The stream outlives ctx. Unless toSend is nil, the caller
// will request that claim under the stream.
func (k *keeper) connect(ctx context.Context, toSend *claim) (*stream, error) {
	k.mutex.Lock()
	if k.stream == nil {
		connection, hangUp := context.WithCancel(context.Background())
		k.stream = &stream{clientID: newID(), connection: connection, hangUp: hangUp, opened: make(chan struct{})}
		k.watchIdle(k.stream, idleMax)
		go k.follow(k.stream)
	}
	s := k.stream
	if toSend != nil {
		toSend.stream = s
	}
	k.mutex.Unlock()
	select {
	case <-s.opened:
		return s, s.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (k *keeper) follow(s *stream) {
	events, err := k.sidecar.openClientStream(s)
	if err != nil {
		s.err = err
		k.disconnect(s)
		close(s.opened)
		return
	}
	s.sendsOutcomes = strings.Contains(strings.Join(events.Header.Values("Preference-Applied"), ","), "stream-outcomes")
	close(s.opened)
	go k.renewals.ask(s.connection, "GET", "/livez", nil, nil) // opens their connection: the process may have no file left later
	cause := readEvents(events.Body, func(event streamEvent) {
		if event.RequestID != "" {
			s.pending.deliver(event.outcome)
		} else {
			k.report(event.ClaimID, event.loss())
		}
	})
	if s.connection.Err() == nil {
		k.sidecar.warnOfBreak(cause)
		k.closeIdleConnections() // they may be dead, too
		k.renewals.transport.CloseIdleConnections()
	}
	k.disconnect(s)
}

// streamEvent is an outcome, or the end of a claim.
type streamEvent struct {
	outcome
	claimState
}

// openClientStream fails if the sidecar answers other requests while the stream does not begin. For a sidecar that hangs,
// it warns and waits. After an error, the caller ends the stream's connection.
func (s *sidecar) openClientStream(of *stream) (*http.Response, error) {
	var events *http.Response
	var err error
	opening, opened := context.WithCancel(context.Background())
	go func() {
		defer opened()
		// Without renewals, a frozen process would keep its locks, which it counts as lost.
		header := http.Header{"Prefer": {"require-renewals, stream-outcomes"}}
		events, err = s.openEvents(of.connection, "/v1/clients/"+of.clientID+"/events", header)
	}()
	if pause(opening, streamBeginMax) {
		silence := s.ask(opening, "GET", "/livez", nil, nil)
		if silence != nil && opening.Err() == nil {
			warnOfOutage(silence)
		} else if pause(opening, streamBeginMax) {
			of.isBuffered = true
			return nil, unreachable("the sidecar at " + s.address + " answers, but its event stream does not arrive: " +
				"a proxy may be buffering it. Connect to the sidecar directly")
		}
	}
	<-opening.Done()
	if CodeOf(err) == CodeNotFound {
		detail := "the sidecar at " + s.address + " is older than 0.2.0 and must be upgraded, or the address has a wrong path"
		return nil, &LockError{Code: CodeSidecarUnreachable, Detail: detail}
	}
	return events, err
}

// disconnect discards a stream that has ended or never begun. That is not a loss: the next round binds the claims to a new one.
func (k *keeper) disconnect(s *stream) {
	s.hangUp()
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if k.stream == s {
		k.replaceStream()
	}
}

func (k *keeper) isCurrent(s *stream) bool {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	return k.stream == s
}

// replaceStream plans the round that binds the claims to a new stream. The caller holds the mutex.
func (k *keeper) replaceStream() {
	k.forgetStream()
	k.wakeBy(time.Now().Add(retryEvery / 10)) // soon: a sidecar that still runs may have ended the claims
}
