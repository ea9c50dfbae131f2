package main

import (
	"context"
	"fmt"

	sidelock "sidelock.dev/go"
)

var (
	elections = map[string]*sidelock.Election{}
	observed  = map[string]chan answer{}
)

// playLeaders has the steps that read locks or elect leaders.
func playLeaders(s step) (answer, error) {
	ctx, ok, election := context.Background(), answer{"ok": true}, s.client().Election(s.Lock)
	switch s.Do {
	case "read":
		state, err := s.client().Read(ctx, s.Lock)
		if len(state.Holders) > 0 {
			ok = describe(&state.Holders[0])
		}
		ok["state"], ok["queue_length"] = state.State, state.QueueLength
		return ok, err
	case "verify":
		valid, err := s.client().Verify(ctx, s.Lock, s.FencingToken)
		return answer{"ok": true, "valid": valid}, err
	case "campaign":
		elections[s.As] = election
		begin(s, func(ctx context.Context) (*sidelock.Lock, error) { return election.Campaign(ctx, s.Value) })
		return ok, nil
	case "resign":
		return ok, elections[s.As].Resign()
	case "leader":
		leader, err := election.Leader(ctx)
		return describe(leader), err
	case "observe":
		changes := make(chan answer, 100)
		observed[s.As] = changes
		go election.Observe(ctx, func(leader *sidelock.Holder) { changes <- describe(leader) })
		return ok, nil
	case "observed":
		return <-observed[s.As], nil
	}
	return nil, fmt.Errorf("unknown step %q", s.Do)
}

func describe(holder *sidelock.Holder) answer {
	if holder == nil {
		return answer{"ok": true}
	}
	return answer{"ok": true, "token": holder.Token, "value": holder.Value}
}
