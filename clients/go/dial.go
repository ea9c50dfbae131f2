package sidelock

import (
	"net"
	"time"
)

// tcpDialer opens connections on which a read fails within 30 s if the peer's machine is gone. Go's defaults take 150 s.
//
// Go 1.22 uses KeepAlive as the idle time and as the interval, and leaves the system's count of 8 to 10 probes: at most 22 s.
var tcpDialer = net.Dialer{
	Timeout:   2 * answerMax, // net/http lets a dial outlive its request
	KeepAlive: 2 * time.Second,
}
