// Runs Dapr's own conformance suite for lock stores against the Redis address of a sidecar.
package dapr

import (
	"os"
	"testing"

	"github.com/dapr/components-contrib/lock/redis"
	conformance "github.com/dapr/components-contrib/tests/conformance/lock"
	"github.com/dapr/kit/logger"
	"gopkg.in/yaml.v3"
)

// component is the part of a Dapr component file that a lock store receives.
type component struct {
	Spec struct {
		Type     string
		Metadata []struct{ Name, Value string }
	}
}

// The component file is the one that users copy. Only its address is replaced.
func TestLockConformance(t *testing.T) {
	file, address := os.Getenv("COMPONENT_FILE"), os.Getenv("REDIS_ADDRESS")
	if file == "" || address == "" {
		t.Fatal("set COMPONENT_FILE and REDIS_ADDRESS, or start this test with ./run")
	}
	properties := read(t, file)
	if properties["redisHost"] != "127.0.0.1:6379" {
		t.Fatalf("%s: redisHost is %q, expected 127.0.0.1:6379", file, properties["redisHost"])
	}
	properties["redisHost"] = address

	config, err := conformance.NewTestConfig("redis", nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	store := redis.NewStandaloneRedisLock(logger.NewLogger("test"))
	conformance.ConformanceTests(t, properties, store, config)
}

func read(t *testing.T, file string) map[string]string {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var parsed component
	if err := yaml.Unmarshal(text, &parsed); err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	if parsed.Spec.Type != "lock.redis" {
		t.Fatalf("%s: type is %q, expected lock.redis", file, parsed.Spec.Type)
	}
	properties := map[string]string{}
	for _, entry := range parsed.Spec.Metadata {
		properties[entry.Name] = entry.Value
	}
	return properties
}
