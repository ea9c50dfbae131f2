package sidelock

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"sync"
)

// outcome is the response to a PUT, which the sidecar sends on the stream so that a waiting call needs no connection.
type outcome struct {
	RequestID string          `json:"request_id"`
	Status    int             `json:"status"`
	Body      json.RawMessage `json:"body"`
}

// pendingOutcomes is the requests of one stream that may still get an outcome.
type pendingOutcomes struct {
	mutex    sync.Mutex
	count    uint64
	requests map[string]chan outcome
}

// expect returns a new request id. Call it before the request, because the outcome can overtake the 202, and forget afterwards.
func (p *pendingOutcomes) expect() (id string, arrival <-chan outcome) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.requests == nil {
		p.requests = map[string]chan outcome{}
	}
	p.count++
	id = strconv.FormatUint(p.count, 10)
	p.requests[id] = make(chan outcome, 1)
	return id, p.requests[id]
}

func (p *pendingOutcomes) forget(id string) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	delete(p.requests, id)
}

func (p *pendingOutcomes) isEmpty() bool {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return len(p.requests) == 0
}

// deliver never blocks. It ignores the outcome of a request that was given up or repeated.
func (p *pendingOutcomes) deliver(arrived outcome) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	select {
	case p.requests[arrived.RequestID] <- arrived:
	default:
	}
}

// awaitOutcome returns what exchange would for a blocking request.
func (s *sidecar) awaitOutcome(ctx context.Context, on *stream, arrival <-chan outcome, into *claimState) (status int, err error) {
	var arrived outcome
	select {
	case arrived = <-arrival:
	case <-ctx.Done():
		return noAnswer, context.Cause(ctx)
	case <-on.connection.Done():
		if len(arrival) == 0 {
			return noAnswer, s.unreachable(errStreamBroken)
		}
		arrived = <-arrival
	}
	if arrived.Status >= http.StatusMultipleChoices {
		return arrived.Status, refusal(arrived.Status, bytes.NewReader(arrived.Body))
	}
	if err := json.Unmarshal(arrived.Body, into); err != nil {
		return noAnswer, s.unreachable(err)
	}
	return arrived.Status, nil
}
