package sidelocktest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

func untilQueueHas(client *sidelock.Client, name string, length int) {
	for must(client.Read(background, name)).QueueLength != length {
		time.Sleep(5 * time.Millisecond)
	}
}

func campaign(election *sidelock.Election, options sidelock.CampaignOptions) <-chan error {
	return inBackground(func() error {
		_, err := election.CampaignWith(background, options)
		return err
	})
}

func expectWithdrawn(t *testing.T, err error) {
	t.Helper()
	var refused *sidelock.LockError
	if !errors.As(err, &refused) || refused.Code != sidelock.CodeCampaignWithdrawn || refused.Retryable {
		t.Fatalf("the campaign was not withdrawn: %v", err)
	}
}

func TestResignWithdrawsACampaignThatWaits(t *testing.T) {
	client := sidelocktest.Start(t).Client
	leader, standby := client.Election("e"), client.Election("e")
	lead := must(leader.Campaign(background, "leader"))
	waiting := campaign(standby, sidelock.CampaignOptions{})
	untilQueueHas(client, "e", 1)
	must(0, standby.Resign())
	must(0, leader.Resign())
	expectWithdrawn(t, <-waiting)
	if cause := context.Cause(lead.Context()); cause != sidelock.ErrReleased {
		t.Fatalf("the leader's work ends with %v", cause)
	}
	must(0, must(standby.Campaign(background, "again")).Check())
	must(0, standby.Resign())
}

func TestNobodyLeadsWhenResignMeetsTheGrant(t *testing.T) {
	client := sidelocktest.Start(t).Client
	leader, standby := client.Election("e"), client.Election("e")
	for range 20 {
		must(leader.Campaign(background, "leader"))
		won := make(chan *sidelock.Lock)
		go func() {
			lock, _ := standby.Campaign(background, "standby")
			won <- lock
		}()
		untilQueueHas(client, "e", 1)
		must(0, leader.Resign())
		must(0, standby.Resign())
		if lock := <-won; lock != nil && lock.Context().Err() == nil {
			t.Fatal("the standby leads after it has resigned")
		}
	}
}

func TestASecondCampaignEndsTheFirst(t *testing.T) {
	client := sidelocktest.Start(t).Client
	leader, standby := client.Election("e"), client.Election("e")
	lead := must(leader.Campaign(background, "leader"))
	first := campaign(standby, sidelock.CampaignOptions{Value: "first"})
	untilQueueHas(client, "e", 1)
	second := campaign(standby, sidelock.CampaignOptions{Value: "second"})
	expectWithdrawn(t, <-first)
	untilQueueHas(client, "e", 1)

	again := campaign(leader, sidelock.CampaignOptions{})
	if must(0, <-second); lead.Context().Err() == nil {
		t.Fatal("the work of the former leader goes on")
	}
	must(0, errors.Join(leader.Resign(), standby.Resign()))
	<-again
}

func TestTheCandidateWithTheHigherPriorityLeadsNext(t *testing.T) {
	client := sidelocktest.Start(t).Client
	leader, early, preferred := client.Election("e"), client.Election("e"), client.Election("e")
	must(leader.Campaign(background, "leader"))
	campaign(early, sidelock.CampaignOptions{Value: "early"})
	untilQueueHas(client, "e", 1)
	won := campaign(preferred, sidelock.CampaignOptions{Value: "preferred", Priority: 5, Metadata: map[string]string{"zone": "a"}})
	untilQueueHas(client, "e", 2)
	if err := <-campaign(client.Election("e"), sidelock.CampaignOptions{Wait: time.Millisecond}); sidelock.CodeOf(err) != sidelock.CodeWaitTimeout {
		t.Fatal(err)
	}
	must(0, leader.Resign())
	if next := must(leader.Leader(background)); next.Value != "preferred" || next.Metadata["zone"] != "a" {
		t.Fatalf("%+v", next)
	}
	must(0, errors.Join(<-won, early.Resign(), preferred.Resign()))
}
