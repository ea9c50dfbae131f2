package sidelock

import (
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestFieldsAddToTheTypedFields(t *testing.T) {
	fields := map[string]any{"wait_ms": 60000, "ttl_ms": 700, "mode": "shared", "owner": "old"}
	request, err := Request{Lock: "a", Owner: "new", Fields: fields}.resolveFields()
	expected := `{"lock":"a","mode":"shared","owner":"new","ttl_ms":700,"wait_ms":60000}`
	if err != nil || request.Wait != time.Minute || string(request.body(origin{})) != expected {
		t.Fatal(err, request.Wait, string(request.body(origin{})))
	}
}

func TestFieldsThatAreNotJSONAreRefused(t *testing.T) {
	if _, err := (Request{Fields: map[string]any{"value": func() {}}}).resolveFields(); CodeOf(err) != "invalid-request" {
		t.Fatal(err)
	}
}

func TestRefusalHasTheDelayInBothUnits(t *testing.T) {
	body := strings.NewReader(`{"code": "overloaded", "retry_after_ms": 2000}`)
	if err := refusal(http.StatusTooManyRequests, body); err.RetryAfterMs != 2000 || err.RetryAfter != 2*time.Second {
		t.Fatalf("%#v", err)
	}
}
