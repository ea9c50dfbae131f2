package sidelock

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
)

// tlsFailed begins the detail of an error that no repeat cures. A field would break unkeyed literals of LockError.
const tlsFailed = "cannot use TLS with "

var errCAFile = errors.New("invalid CA file")

// tlsDialer opens connections whose certificate chain and host name are verified.
type tlsDialer struct {
	caFile string // read for each connection, so that it can be replaced

	mutex sync.Mutex
	pem   []byte
	roots *x509.CertPool // of pem
}

func (d *tlsDialer) dial(ctx context.Context, network, address string) (connection net.Conn, err error) {
	roots, err := d.loadRoots()
	if err == nil {
		dialer := tls.Dialer{NetDialer: &tcpDialer, Config: &tls.Config{RootCAs: roots}}
		connection, err = dialer.DialContext(ctx, network, address)
	}
	if err != nil && !isFailedDial(err) {
		err = &net.OpError{Op: "dial", Net: network, Err: err}
	}
	return connection, err
}

// loadRoots returns nil for the system's roots.
func (d *tlsDialer) loadRoots() (*x509.CertPool, error) {
	if d.caFile == "" {
		return nil, nil
	}
	d.mutex.Lock()
	defer d.mutex.Unlock()
	pem, err := os.ReadFile(d.caFile)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errCAFile, err)
	}
	if d.roots == nil || !bytes.Equal(pem, d.pem) {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(bytes.ReplaceAll(pem, []byte("\ufeff"), nil)) {
			return nil, fmt.Errorf("%w: %s has no PEM certificate", errCAFile, d.caFile)
		}
		d.pem, d.roots = pem, roots
	}
	return d.roots, nil
}

// tlsAdvice is empty unless err comes from a wrong setup of TLS. A handshake that is cut short is an outage.
func tlsAdvice(err error) string {
	switch {
	case errors.Is(err, errCAFile), errors.As(err, new(*tls.CertificateVerificationError)):
		return "check the host name, the certificate, and SIDELOCK_API_CA_FILE or Client.CAFile"
	case errors.As(err, new(tls.RecordHeaderError)):
		return "check that this port serves https"
	case strings.Contains(err.Error(), "remote error: tls: certificate required"): // the type of an alert is private
		return "let the proxy accept an API token in place of a client certificate"
	}
	return ""
}
