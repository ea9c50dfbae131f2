package sidelock

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
)

func TestAFieldBeatsAVariableAndOtherwiseTheFileWins(t *testing.T) {
	for _, each := range []struct{ variables, fields, want credential }{
		{credential{"", "t"}, credential{}, credential{"", "t"}},
		{credential{"f", "t"}, credential{}, credential{"f", ""}},
		{credential{"f", "t"}, credential{"", "T"}, credential{"", "T"}},
		{credential{"f", "t"}, credential{"F", "T"}, credential{"F", ""}},
	} {
		t.Setenv("SIDELOCK_API_TOKEN_FILE", each.variables.tokenFile)
		t.Setenv("SIDELOCK_API_TOKEN", each.variables.apiToken)
		client := New("unix:/no/sidecar")
		client.TokenFile, client.APIToken = cmp.Or(each.fields.tokenFile, client.TokenFile), cmp.Or(each.fields.apiToken, client.APIToken)
		if got := client.credential(); got != each.want {
			t.Errorf("%+v: got %+v", each, got)
		}
	}
}

func TestATokenWithALineBreakIsRefusedAndNotPrinted(t *testing.T) {
	client := New("unix:/no/sidecar")
	client.APIToken = "secret\nline"
	_, err := client.Read(context.Background(), "a")
	if text := fmt.Sprintf("%v %+v %#v", err, client, *client); CodeOf(err) != CodeUnauthorized || strings.Contains(text, "secret") {
		t.Fatal(text)
	}
}
