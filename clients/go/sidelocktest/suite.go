package sidelocktest

import (
	"log"
	"strings"
	"sync"
	"testing"

	sidelock "sidelock.dev/go"
)

const suiteName = "TestMain"

// scope is a test, or the whole suite.
type scope interface {
	Name() string
	Helper()
	Cleanup(func())
	Logf(format string, values ...any)
	Fatalf(format string, values ...any)
}

// defaultServers has the name of the scope for each *Server that clients without an address use.
var defaultServers sync.Map

// StartForSuite is StartAsDefault for TestMain, and for an app that starts once for all tests. If the server does not start, the
// process exits.
//
//	func TestMain(m *testing.M) {
//		_, stop := sidelocktest.StartForSuite()
//		defer stop()
//		startApp()
//		m.Run()
//	}
//
// Each test still calls StartAsDefault, and gets this server.
func StartForSuite() (server *Server, stop func()) {
	all := &suite{}
	return start(all, true), sync.OnceFunc(all.stop)
}

type suite struct{ cleanups []func() }

func (*suite) Name() string                      { return suiteName }
func (*suite) Helper()                           {}
func (*suite) Logf(format string, values ...any) { log.Printf(format, values...) }
func (s *suite) Cleanup(cleanup func())          { s.cleanups = append(s.cleanups, cleanup) }

func (s *suite) Fatalf(format string, values ...any) {
	s.stop()
	log.Fatalf(format, values...)
}

func (s *suite) stop() {
	for _, cleanup := range s.cleanups {
		defer cleanup()
	}
}

func encloses(outer, test string) bool {
	return outer == suiteName || strings.HasPrefix(test, outer+"/")
}

// changes is what one test has done to a server that outlives it.
type changes struct {
	mutex     sync.Mutex
	holds     []*sidelock.Lock
	hasOutage bool
}

// borrowed has the *changes of each *Server that borrow has returned. A field would break unkeyed literals of Server.
var borrowed sync.Map

// borrow returns the default server of the suite or of a parent test, or nil.
func borrow(t testing.TB) (server *Server) {
	defaultServers.Range(func(running, owner any) bool {
		if encloses(owner.(string), t.Name()) {
			server = serverAt(running.(*Server).URL)
		}
		return server == nil
	})
	if server != nil {
		borrowed.Store(server, &changes{})
		t.Cleanup(func() {
			server.withChanges(func(made *changes) { made.undo(t, server) })
			borrowed.Delete(server)
		})
	}
	return server
}

// withChanges does nothing if the server ends with its test.
func (s *Server) withChanges(use func(*changes)) {
	if found, isBorrowed := borrowed.Load(s); isBorrowed {
		made := found.(*changes)
		made.mutex.Lock()
		defer made.mutex.Unlock()
		use(made)
	}
}

func (c *changes) undo(t testing.TB, server *Server) {
	if c.hasOutage {
		server.call(t, "DELETE", "outage")
	}
	for _, hold := range c.holds {
		if err := hold.Release(); err != nil && sidelock.CodeOf(err) != sidelock.CodeClaimLost {
			t.Errorf("sidelocktest: cannot release a lock of Hold: %v", err)
		}
	}
}
