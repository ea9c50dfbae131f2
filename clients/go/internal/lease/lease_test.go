package lease

import (
	"testing"
	"time"
)

func TestASlowCommitShortensThePauseBeforeTheNextRenewal(t *testing.T) {
	asked := time.Now()
	for took, wanted := range map[time.Duration]time.Duration{0: 3 * time.Second, 2 * time.Second: time.Second, 4 * time.Second: renewEveryMin} {
		if found := pause(asked, asked.Add(took), asked.Add(9*time.Second)); found != wanted {
			t.Errorf("after a commit of %v, the pause is %v, not %v", took, found, wanted)
		}
	}
}
