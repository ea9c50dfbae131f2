//go:build go1.23

package sidelock

import (
	"net"
	"time"
)

// Since Go 1.23, KeepAlive is only the idle time, after which 9 probes follow at intervals of 15 s. These values take 20 s, and
// 30 s on a Windows that insists on 10 probes.
func init() {
	tcpDialer.KeepAliveConfig = net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 2 * time.Second, Count: 5}
}
