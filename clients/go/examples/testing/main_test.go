package shop

import (
	"testing"

	"sidelock.dev/go/internal/testenv"
)

// TestMain finds the server in a checkout of Sidelock. Leave this file out if you copy the example.
func TestMain(m *testing.M) { testenv.Run(m) }
