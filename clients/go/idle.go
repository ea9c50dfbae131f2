package sidelock

import "time"

// idleMax is how long the stream and the kept connections, with their goroutines, outlast their last use.
const idleMax = 10 * time.Second

// watchIdle closes the stream s once no claim has needed it for idleMax. The caller holds the mutex.
func (k *keeper) watchIdle(s *stream, after time.Duration) {
	s.idle = time.AfterFunc(after, func() {
		k.mutex.Lock()
		defer k.mutex.Unlock()
		left := idleMax - time.Since(k.usedAt)
		switch {
		case k.stream != s:
		case k.unreleased > 0:
			k.watchIdle(s, idleMax)
		case left > 0:
			k.watchIdle(s, left)
		default:
			k.closeStream()
			go k.renewals.transport.CloseIdleConnections()
		}
	})
}

// closeUnused closes the connections that no claim needs.
func (k *keeper) closeUnused() {
	k.mutex.Lock()
	isUnused := k.unreleased == 0
	if isUnused && k.stream != nil {
		k.closeStream()
	}
	k.mutex.Unlock()
	k.closeIdleConnections()
	if isUnused {
		k.renewals.transport.CloseIdleConnections()
	}
}

// closeIdleConnections spares the connection of the renewals.
func (k *keeper) closeIdleConnections() {
	k.sidecar.transport.CloseIdleConnections()
	k.pool.sidecar.transport.CloseIdleConnections()
}

// closeStream would end all claims of the stream. The caller holds the mutex, so no new claim can find it.
func (k *keeper) closeStream() {
	k.stream.hangUp()
	k.forgetStream()
}

// forgetStream leaves the stream open. The caller holds the mutex.
func (k *keeper) forgetStream() {
	k.stream.idle.Stop()
	k.stream, k.abandoned = nil, nil
}
