package gocronlock

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
)

// startWithPolicies runs `sidelock dev`, and returns the address of its sidecar. Only its log has that of the node.
func startWithPolicies(t *testing.T, policies string) (sidecar string) {
	command := exec.Command(cmp.Or(os.Getenv("SIDELOCK_BIN"), "sidelock"), "dev", "--verbose", "--http", "127.0.0.1:0")
	output, _ := command.StdoutPipe()
	command.Stderr = command.Stdout
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		command.Process.Signal(os.Interrupt)
		command.Wait()
	})
	var node string
	for lines := bufio.NewScanner(output); sidecar == "" && lines.Scan(); {
		var logged struct{ Message, HTTP string }
		if json.Unmarshal(lines.Bytes(), &logged); logged.Message == "core node listening" {
			node = "http://" + logged.HTTP
		} else if url, isReady := strings.CutPrefix(lines.Text(), "Sidelock is ready on "); isReady {
			sidecar = url
		}
	}
	go io.Copy(io.Discard, output)
	request, _ := http.NewRequest("PUT", node+"/v1/policies", strings.NewReader(`{"items": [`+policies+`]}`))
	request.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(request)
	if err != nil || answer.StatusCode >= 300 {
		t.Fatal(answer, err)
	}
	answer.Body.Close()
	for known := (struct{ Items []any }{}); len(known.Items) == 0; time.Sleep(5 * time.Millisecond) {
		if err := sidelock.New(sidecar).Get(context.Background(), "/v1/policies", &known); err != nil {
			t.Fatal(err)
		}
	}
	return sidecar
}

func refuse(w http.ResponseWriter) bool {
	http.Error(w, `{"code": "invalid-request"}`, http.StatusBadRequest)
	return true
}

func listsOnlyAllPolicies(w http.ResponseWriter, r *http.Request) bool {
	return r.URL.Query().Has("lock") && refuse(w)
}

func TestTheLeaseFollowsThePolicy(t *testing.T) {
	sidecar := startWithPolicies(t, `{"prefix": "b", "ttl_ms": {"max": 20000}},
		{"prefix": "bounded", "ttl_ms": {"max": 1800000}}, {"prefix": "long", "ttl_ms": {"default": 7200000}}`)
	for _, url := range []string{sidecar, relay.Start(t, sidecar, listsOnlyAllPolicies).URL} {
		for _, test := range []struct {
			job             string
			stated, granted time.Duration
		}{
			{"no policy", 0, time.Minute},
			{"no policy", time.Hour, time.Hour},
			{"bounded job", time.Hour, 30 * time.Minute},
			{"long", 0, 2 * time.Hour},
			{"long", time.Hour, time.Hour},
		} {
			before := time.Now()
			job, err := NewWithLease(sidelock.New(url), 0, test.stated).Lock(context.Background(), test.job)
			if err != nil {
				t.Fatal(test, err)
			}
			deadline := job.(held).lock.Deadline()
			if deadline.Sub(before) < test.granted*2/3 || time.Until(deadline) > test.granted {
				t.Errorf("%v: the lock is safe for %v", test, time.Until(deadline))
			}
			job.Unlock(context.Background())
		}
	}
}
