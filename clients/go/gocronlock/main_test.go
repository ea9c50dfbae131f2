package gocronlock

import (
	"testing"

	"sidelock.dev/go/internal/testenv"
)

func TestMain(m *testing.M) { testenv.RunWithSidecar(m) }
