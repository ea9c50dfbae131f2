package sidelocktest_test

import (
	"testing"

	"sidelock.dev/go/internal/testenv"
)

func TestMain(m *testing.M) { testenv.Run(m) }
