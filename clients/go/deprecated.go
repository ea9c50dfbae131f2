package sidelock

import (
	"cmp"
	"encoding/json"
	"maps"
	"time"
)

// Error is the name of LockError in release 0.1.
//
// Deprecated: Use LockError.
type Error = LockError

// Want is the name of LockSpec in release 0.1.
//
// Deprecated: Use LockSpec.
type Want = LockSpec

// resolveFields copies the entries of Fields that the client itself acts on to their typed fields, unless those are set.
func (r Request) resolveFields() (Request, error) {
	if len(r.Fields) == 0 {
		return r, nil
	}
	var known struct {
		WaitMs  int64 `json:"wait_ms"`
		TTLMs   int64 `json:"ttl_ms"`
		Durable bool  `json:"durable"`
		Queue   bool  `json:"queue"`
	}
	text, err := json.Marshal(r.Fields)
	if err == nil {
		err = json.Unmarshal(text, &known)
	}
	if err != nil {
		return r, &LockError{Code: CodeInvalidRequest, Detail: "invalid entry in Fields: " + err.Error()}
	}
	r.Wait = cmp.Or(r.Wait, time.Duration(known.WaitMs)*time.Millisecond)
	r.TTL = cmp.Or(r.TTL, time.Duration(known.TTLMs)*time.Millisecond)
	r.Durable = r.Durable || known.Durable
	if known.Queue {
		r.Wait = cmp.Or(r.Wait, waitMax)
	}
	// The client decides how it waits.
	r.Fields = maps.Clone(r.Fields)
	delete(r.Fields, "wait_ms")
	delete(r.Fields, "queue")
	return r, nil
}

// addFields adds the entries of Fields that body does not have. After resolveFields, nothing in it can fail.
func (r Request) addFields(body []byte) []byte {
	if len(r.Fields) == 0 {
		return body
	}
	merged := map[string]json.RawMessage{}
	for name, value := range r.Fields {
		merged[name], _ = json.Marshal(value)
	}
	json.Unmarshal(body, &merged)
	body, _ = json.Marshal(merged)
	return body
}
