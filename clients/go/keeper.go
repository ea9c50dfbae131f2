package sidelock

import (
	"context"
	"encoding/json"
	"sync"
	"time"
)

// batchMax is the API's limit of ids in one renewal.
const batchMax = 1000

// keepers has a *keeper for each endpoint: many programs make a Client for each lock.
var keepers sync.Map

// keeper keeps the claims of this process at one sidecar bound to a stream, and extends their deadlines in rounds.
type keeper struct {
	sidecar  *sidecar // for streams, and for requests without a limit on connections
	pool     *limitedPool
	renewals *sidecar // for the rounds, so that no other request takes their connection
	waiters  waiters

	mutex      sync.Mutex // also guards the claims and their locks; never held during I/O
	stream     *stream
	claims     map[string]*claim   // requested or held, and not durable
	durable    map[string][]*claim // held; each Client.Renew of an id adds one
	reentrant  map[reentryKey]*claim
	abandoned  []string  // ids that the sidecar has yet to unbind or cancel
	unreleased int       // claims that need the stream, including lost ones for a lease: their work may still be winding down
	usedAt     time.Time // when a claim last stopped needing the stream
	timer      *time.Timer
	wakeAt     time.Time // of the next round; zero if none is planned
	roundAt    time.Time // when the last round began
	inRound    bool
	releases   int // that wait for cancellations
}

func sharedKeeper(at endpoint) *keeper {
	found, ok := keepers.Load(at)
	if !ok {
		fresh := &keeper{
			sidecar:   newSidecar(at),
			claims:    map[string]*claim{},
			durable:   map[string][]*claim{},
			reentrant: map[reentryKey]*claim{},
		}
		fresh.pool, fresh.renewals = newLimitedPool(fresh.sidecar), fresh.sidecar.withOwnConnections()
		fresh.renewals.transport.IdleConnTimeout = 0 // the connection ends with the stream
		found, _ = keepers.LoadOrStore(at, fresh)
	}
	return found.(*keeper)
}

// newClaim registers a claim before it is sent, because the event of its loss can overtake its grant.
func (k *keeper) newClaim(request Request, reentry reentryKey) *claim {
	c := &claim{keeper: k, id: newID(), durable: request.Durable, owner: request.Owner, reentry: reentry, needsStream: true}
	c.asyncRelease, c.lockNames = request.AsyncRelease, request.lockNames()
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.unreleased++
	if !c.durable {
		k.claims[c.id] = c
	}
	return c
}

func (k *keeper) keeps(c *claim) bool {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	return k.claims[c.id] == c
}

// report ends a claim if err is a loss. After other errors, the deadline decides.
func (k *keeper) report(id string, err error) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if c := k.claims[id]; c != nil && CodeOf(err) == CodeClaimLost {
		c.lose(err)
	}
}

// abandon lets a claim end with its lease. The caller holds the mutex.
func (k *keeper) abandon(c *claim) {
	if !c.durable && k.stream != nil {
		k.abandoned = append(k.abandoned, c.id)
		k.planAbandon()
	}
}

// cancelWait ends the wait of a claim on the stream s. One renewal cancels a thousand waits, long before their DELETEs have got
// slots. The waits of a retired stream end when it is closed.
func (k *keeper) cancelWait(c *claim, s *stream) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if k.stream == s {
		k.abandoned = append(k.abandoned, c.id)
		k.planAbandon()
	}
}

// planAbandon lets steady cancellations share rounds, unless a release waits for them. The caller holds the mutex.
func (k *keeper) planAbandon() {
	switch {
	case len(k.abandoned) == 0:
	case k.releases > 0:
		k.wakeBy(time.Now())
	default:
		k.wakeBy(k.roundAt.Add(retryEvery))
	}
}

// awaitCancellations keeps a release of these locks from overtaking the cancellations of their waiters. The release of
// another process's claim passes nil, which stands for all locks.
func (k *keeper) awaitCancellations(locks []string) {
	cancelled := k.waiters.toAwait(locks)
	if len(cancelled) == 0 {
		return
	}
	k.countReleases(1)
	defer k.countReleases(-1)
	awaitRemoval(cancelled)
}

func (k *keeper) countReleases(change int) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.releases += change
	k.planAbandon()
}

// wakeBy plans a round, unless one comes earlier. The caller holds the mutex.
func (k *keeper) wakeBy(at time.Time) {
	if k.inRound || !k.wakeAt.IsZero() && !at.Before(k.wakeAt) {
		return
	}
	k.wakeAt = at
	if k.timer == nil {
		k.timer = time.AfterFunc(time.Until(at), k.round)
	} else {
		k.timer.Reset(time.Until(at))
	}
}

func (k *keeper) round() {
	if !k.beginRound() {
		return
	}
	hasFailed := true
	defer func() { k.endRound(hasFailed) }()
	ctx, cancel := context.WithTimeout(context.Background(), answerMax)
	defer cancel()
	s, err := k.connect(ctx, nil)
	if err != nil {
		return
	}
	batched, abandoned := k.takeDue(s)
	for len(batched)+len(abandoned) > 0 {
		renew := min(len(batched), batchMax)
		abandon := min(len(abandoned), batchMax-renew)
		if k.renewBatch(s, batched[:renew], abandoned[:abandon]) != nil {
			return
		}
		batched, abandoned = batched[renew:], abandoned[abandon:]
	}
	hasFailed = false
}

func (k *keeper) beginRound() bool {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.wakeAt = time.Time{}
	if k.inRound || len(k.claims)+len(k.abandoned) == 0 {
		return false
	}
	k.inRound, k.roundAt = true, time.Now()
	return true
}

func (k *keeper) endRound(hasFailed bool) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.inRound = false
	soon := time.Now().Add(retryEvery)
	if !hasFailed {
		k.planAbandon()
	} else if len(k.abandoned) > 0 {
		k.wakeBy(soon)
	}
	for _, c := range k.claims {
		switch {
		case !c.isGranted():
		case c.stream != k.stream || c.due.Before(soon):
			k.wakeBy(soon)
		default:
			k.wakeBy(c.due)
		}
	}
}

// takeDue also takes the claims that are half way to being due, so that batches form.
func (k *keeper) takeDue(s *stream) (batched, abandoned []string) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	now := time.Now()
	for id, c := range k.claims {
		if !c.isGranted() || c.stream == s && now.Before(c.halfDue) || c.check() != nil {
			continue
		}
		batched = append(batched, id)
		c.planExtension() // in case this one fails
	}
	return batched, k.abandoned
}

// renewBatch expects that abandon is the start of k.abandoned.
func (k *keeper) renewBatch(s *stream, claims, abandon []string) error {
	body, _ := json.Marshal(struct {
		Claims  []string `json:"claims,omitempty"`
		Abandon []string `json:"abandon,omitempty"`
	}{claims, abandon})
	var answer struct {
		SafeForMs map[string]int64  `json:"safe_for_ms"`
		Ended     map[string]string `json:"ended"`
	}
	sent := time.Now()
	if err := k.renewals.ask(context.Background(), "POST", "/v1/clients/"+s.clientID+"/renew", body, &answer); err != nil {
		if CodeOf(err) == CodeNotFound {
			k.retire(s)
		}
		return err
	}
	k.waiters.confirm(abandon)
	for id, reason := range answer.Ended {
		k.report(id, lost(reason))
	}
	for id, ms := range answer.SafeForMs {
		k.extend(id, s, sent.Add(time.Duration(ms)*time.Millisecond))
	}
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if k.stream == s {
		k.abandoned = k.abandoned[len(abandon):]
	}
	return nil
}

func (k *keeper) extend(id string, s *stream, deadline time.Time) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if c := k.claims[id]; c != nil && c.check() == nil {
		c.stream = s
		if deadline.After(c.deadline) {
			c.setDeadline(deadline)
		}
	}
}
