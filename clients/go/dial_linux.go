package sidelock

import "syscall"

const (
	tcpUserTimeout      = 0x12 // TCP_USER_TIMEOUT, which package syscall lacks on some architectures
	unacknowledgedMaxMs = 20_000
)

// The kernel sends no keep-alive probes while data is unacknowledged. Without this option, a request on a pooled connection whose
// peer is gone would be retransmitted for 15 minutes.
func init() {
	tcpDialer.Control = func(_, _ string, connection syscall.RawConn) error {
		return connection.Control(func(socket uintptr) {
			// Some sandboxes refuse the option, and keep-alive works without it.
			syscall.SetsockoptInt(int(socket), syscall.IPPROTO_TCP, tcpUserTimeout, unacknowledgedMaxMs)
		})
	}
}
