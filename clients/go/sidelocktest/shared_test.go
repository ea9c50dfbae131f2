package sidelocktest_test

import (
	"bufio"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

// running starts the server that Start then finds in SIDELOCK_TEST_URL.
func running(t *testing.T) *sidelocktest.Server {
	server := sidelocktest.Start(t)
	t.Setenv("SIDELOCK_TEST_URL", server.URL)
	t.Setenv("SIDELOCK_BIN", "/no/such/program")
	return server
}

type fatalRecorder struct {
	testing.TB
	message chan string
}

func (r fatalRecorder) Fatalf(format string, values ...any) {
	r.message <- fmt.Sprintf(format, values...)
	runtime.Goexit()
}

func expectStartToFail(t *testing.T, text string) {
	t.Helper()
	recorder := fatalRecorder{t, make(chan string, 1)}
	go func() {
		defer close(recorder.message)
		sidelocktest.Start(recorder)
	}()
	if message := <-recorder.message; !strings.Contains(message, "SIDELOCK_TEST_URL=") || !strings.Contains(message, text) {
		t.Fatalf("expected %q, found %q", text, message)
	}
}

func TestSidelockURLStillGivesAPrivateServer(t *testing.T) {
	other := sidelocktest.Start(t)
	held := must(other.Client.Lock(background, sidelock.Request{Lock: "a"}))
	t.Setenv("SIDELOCK_URL", other.URL)
	must(0, must(sidelocktest.Start(t).Client.Lock(background, sidelock.Request{Lock: "a"})).Release())
	must(0, held.Release())
}

func TestARunningServerHasNoLocksOfEarlierTests(t *testing.T) {
	server := running(t)
	requests := []sidelock.Request{{Lock: "left/plain"}, {Lock: "left/durable", Durable: true, TTL: hour}, {Lock: "left/min hold", MinHold: hour}}
	var left []*sidelock.Lock
	for range 2 {
		t.Run("test", func(t *testing.T) {
			shared := sidelocktest.Start(t)
			if shared.URL != server.URL {
				t.Fatal(shared.URL)
			}
			for _, request := range requests {
				lock := must(shared.Client.Lock(background, request))
				left = append(left, lock)
			}
		})
	}
	for _, lock := range left {
		lock.Release() // the last test of this package looks for open connections
	}
}

func TestTestsTakeTurnsAtARunningServer(t *testing.T) {
	client := running(t).Client
	turn := must(client.Lock(background, sidelock.Request{Lock: "sidelock-test/turn"})) // as a test in another process does
	held := must(client.Lock(background, sidelock.Request{Lock: "a"}))
	started := make(chan *sidelocktest.Server, 1)
	go func() {
		defer close(started)
		started <- sidelocktest.Start(t)
	}()
	for must(client.Read(background, "sidelock-test/turn")).QueueLength == 0 {
		select {
		case <-started:
			t.Fatal("Start did not wait")
		case <-time.After(10 * time.Millisecond):
		}
	}
	must(0, held.Release())
	must(0, turn.Release())
	<-started
}

func TestARunningServerCannotBeTwoServers(t *testing.T) {
	running(t)
	sidelocktest.Start(t)
	expectStartToFail(t, "second server")
	t.Run("subtest", func(t *testing.T) { expectStartToFail(t, "second server") })
}

// joinSidecar starts an ordinary sidecar for the node of a server, and returns its URL when it is ready.
func joinSidecar(t *testing.T, server *sidelocktest.Server) string {
	var status struct{ Cores []struct{ Address string } }
	must(0, server.Client.Get(background, "/v1/status", &status))
	command := exec.Command(cmp.Or(os.Getenv("SIDELOCK_BIN"), "sidelock"), "sidecar", "--core", status.Cores[0].Address,
		"--identity", "shop", "--operator-routes", "--http", "127.0.0.1:0")
	command.Env = []string{}
	log := bufio.NewReader(must(command.StderrPipe()))
	must(0, command.Start())
	t.Cleanup(func() {
		command.Process.Kill()
		command.Wait()
	})
	var found []string
	for listening := regexp.MustCompile(`listening on (http://[\d.:]+)`); found == nil; {
		found = listening.FindStringSubmatch(must(log.ReadString('\n')))
	}
	client := sidelock.New(found[1])
	defer client.CloseIdleConnections()
	for began := time.Now(); client.Get(background, "/readyz", new(any)) != nil; time.Sleep(50 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("the sidecar does not get ready")
		}
	}
	return found[1]
}

func TestASidecarThatIsNotForDevelopmentKeepsItsLocks(t *testing.T) {
	server := sidelocktest.Start(t)
	held := must(server.Client.Lock(background, sidelock.Request{Lock: "a"}))
	t.Setenv("SIDELOCK_TEST_URL", joinSidecar(t, server))
	expectStartToFail(t, "must be a `sidelock dev`")
	must(0, held.Release())
}

func TestAServerThatDoesNotRunIsReported(t *testing.T) {
	var stopped string
	t.Run("running", func(t *testing.T) { stopped = sidelocktest.Start(t).URL })
	t.Setenv("SIDELOCK_TEST_URL", stopped)
	expectStartToFail(t, "sidecar-unreachable")
	t.Setenv("SIDELOCK_TEST_URL", "localhost:5625")
	expectStartToFail(t, "http://HOST:PORT")
}
