package sidelock

import "time"

// retiredCheckEvery is how often the client checks whether it can close a retired stream.
const retiredCheckEvery = time.Second

// retire replaces a stream whose id a sidecar does not know. The address may lead to a new sidecar while the old one still
// has the stream, so the stream stays open as long as a claim on it waits, is held, or has a deadline in the future.
func (k *keeper) retire(s *stream) {
	k.closeIdleConnections() // they may lead to the old sidecar
	k.renewals.transport.CloseIdleConnections()
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if k.stream != s {
		return
	}
	k.replaceStream()
	wasGranted := make(map[*claim]bool, len(k.claims))
	for _, c := range k.claims {
		wasGranted[c] = c.isGranted()
	}
	go func() {
		for k.isNeeded(s, wasGranted) && pause(s.connection, retiredCheckEvery) {
		}
		s.hangUp()
	}()
}

// isNeeded gets the claims from the time at which s was retired. A renewal may have bound each granted one to s.
func (k *keeper) isNeeded(s *stream, wasGranted map[*claim]bool) bool {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	for c, granted := range wasGranted {
		if (granted || c.stream == s) && (k.claims[c.id] == c || time.Now().Before(c.deadline)) {
			return true
		}
	}
	return !s.pending.isEmpty() // durable claims wait on it, too
}
