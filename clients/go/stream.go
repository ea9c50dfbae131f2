package sidelock

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"io"
	"net/http"
	"time"
)

// probeEvery is how often the client checks whether an old sidecar was upgraded.
const probeEvery = 10 * time.Second

// streamBeginMax is how long a stream may take to begin, before and again after the sidecar has answered a later request.
const streamBeginMax = 2 * time.Second

// stream is the connection to which the claims of this process are bound. The sidecar reports losses on it, and takes its
// end for the death of the process.
type stream struct {
	clientID   string
	connection context.Context // ends with hangUp
	hangUp     func()
	idle       *time.Timer   // guarded by the keeper's mutex
	opened     chan struct{} // closed once the fields below are set
	err        error
	isOld      bool // the sidecar has no such streams, so each claim needs its own
	isBuffered bool // err is about a proxy that holds the stream back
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
	if CodeOf(err) == CodeNotFound {
		s.isOld = true
		time.AfterFunc(probeEvery, func() { k.disconnect(s) })
	} else if err != nil {
		s.err = err
		k.disconnect(s)
	}
	close(s.opened)
	if err == nil {
		k.readUntilEnd(events)
		k.disconnect(s)
	}
}

// readUntilEnd reports losses, and returns only when the stream has ended: an earlier close would free its locks.
func (k *keeper) readUntilEnd(events io.ReadCloser) {
	defer events.Close()
	readEvents(io.NopCloser(events), func(event claimState) { k.report(event.ClaimID, event.loss()) })
	io.Copy(io.Discard, events) // after a line that is too long, the renewals report the losses
}

// openClientStream fails if the sidecar answers other requests while the stream does not begin. For a sidecar that hangs,
// it warns and waits. After an error, the caller ends the stream's connection.
func (s *sidecar) openClientStream(of *stream) (io.ReadCloser, error) {
	var events io.ReadCloser
	var err error
	opening, opened := context.WithCancel(context.Background())
	go func() {
		defer opened()
		// Without the header, a frozen process would keep its locks, which it counts as lost.
		events, err = s.openEvents(of.connection, "/v1/clients/"+of.clientID+"/events", http.Header{"Prefer": {"require-renewals"}})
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

// replaceStream plans the round that binds the claims to a new stream. The caller holds the mutex.
func (k *keeper) replaceStream() {
	k.forgetStream()
	k.wakeBy(time.Now().Add(retryEvery / 10)) // soon: a sidecar that still runs may have ended the claims
}

// openOwnStream binds a claim at an old sidecar, also after each restart. The channel closes after the first attempt.
// The caller holds the keeper's mutex.
func (c *claim) openOwnStream() <-chan struct{} {
	connection, hangUp := context.WithCancel(context.Background())
	c.closeOwnStream = hangUp
	tried := make(chan struct{})
	go func() {
		for first := true; first || pause(connection, retryEvery) && c.keeper.keeps(c); first = false {
			events, err := c.keeper.sidecar.openEvents(connection, claimPath(c.id)+"/events?bind=true", nil)
			if first {
				close(tried)
			}
			if c.keeper.report(c.id, claimError(err)); err == nil {
				c.keeper.readUntilEnd(events)
			}
		}
	}()
	return tried
}
