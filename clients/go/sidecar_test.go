package sidelock

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"
)

func TestOnlyASilentSidecarUsesUpTheTimeoutOfAQueuedRequest(t *testing.T) {
	for _, isAnswering := range []bool{false, true} {
		limit := newConnectionLimit(1)
		limit.enter(context.Background(), nil)
		if isAnswering {
			limit.leave(nil)
			limit.enter(context.Background(), nil)
		}
		ctx, timeout := withTimeout(context.Background(), 0, io.EOF)
		defer timeout.stop()
		if isAnswering {
			time.AfterFunc(2*readGrace, limit.pass)
		}
		if hasSlot := limit.enter(ctx, timeout); hasSlot != isAnswering {
			t.Errorf("answers: %v, slot: %v", isAnswering, hasSlot)
		}
	}
}

func TestATimeoutThatIsOverdueLeavesTimeToRead(t *testing.T) {
	began := time.Now()
	ctx, timeout := withTimeout(context.Background(), -time.Hour, io.EOF)
	defer timeout.stop()
	if <-ctx.Done(); time.Since(began) < readGrace || context.Cause(ctx) != io.EOF {
		t.Error(time.Since(began), context.Cause(ctx))
	}
}

func TestEventsFollowALineThatIsTooLong(t *testing.T) {
	var got []string
	text := `data: "` + strings.Repeat("x", 2*lineBytesMax) + "\"\n\ndata: \"next\"\n\n"
	readEvents(io.NopCloser(strings.NewReader(text)), func(event string) { got = append(got, event) })
	if len(got) != 1 || got[0] != "next" {
		t.Errorf("got %d events", len(got))
	}
}
