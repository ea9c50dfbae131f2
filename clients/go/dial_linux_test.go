package sidelock

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func socketOption(t *testing.T, connection net.Conn, level, name int) (value int) {
	if secure, isTLS := connection.(*tls.Conn); isTLS {
		connection = secure.NetConn()
	}
	raw, err := connection.(*net.TCPConn).SyscallConn()
	if err == nil {
		raw.Control(func(socket uintptr) { value, err = syscall.GetsockoptInt(int(socket), level, name) })
	}
	if err != nil {
		t.Error(err)
	}
	return value
}

func TestEachConnectionShowsADeadPeerWithin30Seconds(t *testing.T) {
	empty := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	plain, secure, caFile := httptest.NewServer(empty), httptest.NewTLSServer(empty), filepath.Join(t.TempDir(), "ca.pem")
	defer plain.Close()
	defer secure.Close()
	os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600)
	checked := 0
	ctx := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) {
		checked++
		tcp := func(name int) int { return socketOption(t, got.Conn, syscall.IPPROTO_TCP, name) }
		seconds := tcp(syscall.TCP_KEEPIDLE) + tcp(syscall.TCP_KEEPINTVL)*tcp(syscall.TCP_KEEPCNT)
		if socketOption(t, got.Conn, syscall.SOL_SOCKET, syscall.SO_KEEPALIVE) == 0 || seconds > 30 || tcp(tcpUserTimeout) != unacknowledgedMaxMs {
			t.Errorf("keep-alive is off, or takes %d s", seconds)
		}
	}})
	for _, address := range []string{plain.URL, secure.URL} {
		k := sharedKeeper(endpoint{address: address, caFile: caFile})
		for _, via := range []*sidecar{k.sidecar, k.pool.sidecar, k.renewals} {
			if err := via.ask(ctx, "GET", "/livez", nil, nil); err != nil {
				t.Fatal(err)
			}
		}
	}
	if checked != 6 {
		t.Errorf("%d connections were checked", checked)
	}
}
