package sidelocktest_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheExampleFailsItsTestsWithoutItsCheckAndRelease(t *testing.T) {
	source, folder := must(filepath.Abs("../examples/testing/shop.go")), t.TempDir()
	changed, overlay := filepath.Join(folder, "shop.go"), filepath.Join(folder, "overlay.json")
	wrong := strings.NewReplacer("lock.Check() != nil", "false", "defer lock.Release()", "").Replace(string(must(os.ReadFile(source))))
	must(0, os.WriteFile(changed, []byte(wrong), 0o600))
	must(0, os.WriteFile(overlay, must(json.Marshal(map[string]any{"Replace": map[string]string{source: changed}})), 0o600))
	output, err := exec.Command("go", "test", "-vet=off", "-overlay", overlay, filepath.Dir(source)).CombinedOutput()
	for _, test := range []string{"TestFree", "TestLost"} {
		if !strings.Contains(string(output), "--- FAIL: "+test) {
			t.Errorf("%s has not failed (%v):\n%s", test, err, output)
		}
	}
}
