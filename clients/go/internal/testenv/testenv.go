// Package testenv prepares the environment for the tests of these modules. Its functions are for TestMain.
package testenv

import (
	"bufio"
	"cmp"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Run runs the tests with SIDELOCK_BIN, by default bin/sidelock of the checkout, and without other SIDELOCK_ variables.
func Run(m *testing.M) {
	prepare()
	m.Run()
}

// RunWithSidecar is like Run, and sets SIDELOCK_URL to a `sidelock dev` that the tests share.
func RunWithSidecar(m *testing.M) {
	server := exec.Command(prepare(), "dev", "--http", "127.0.0.1:0", "--stop-with-stdin")
	var stderr strings.Builder
	server.Stderr = &stderr
	stdin, stdout := must(server.StdinPipe()), must(server.StdoutPipe())
	if err := server.Start(); err != nil {
		log.Fatal(err)
	}
	tooLate := time.AfterFunc(time.Minute, func() { server.Process.Kill() })
	line, _ := bufio.NewReader(stdout).ReadString('\n')
	url, isReady := strings.CutPrefix(strings.TrimSpace(line), "Sidelock is ready on ")
	if !isReady {
		log.Fatalf("`%s` did not start (%v):\n%s%s", server, server.Wait(), line, &stderr)
	}
	tooLate.Stop()
	go io.Copy(io.Discard, stdout)

	os.Setenv("SIDELOCK_URL", url)
	m.Run()
	stdin.Close()
	server.Wait()
}

func prepare() (program string) {
	program, err := exec.LookPath(cmp.Or(os.Getenv("SIDELOCK_BIN"), defaultProgram()))
	if err != nil {
		log.Fatalf("%v: run `make build`, or set SIDELOCK_BIN", err)
	}
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "SIDELOCK_") {
			os.Unsetenv(name)
		}
	}
	os.Setenv("SIDELOCK_BIN", program)
	return program
}

// defaultProgram falls back to PATH in a copy of the module outside a checkout.
func defaultProgram() string {
	for folder := must(os.Getwd()); folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		if _, err := os.Stat(filepath.Join(folder, "clients/go/sidelocktest")); err == nil {
			return filepath.Join(folder, "bin/sidelock")
		}
	}
	return "sidelock"
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
