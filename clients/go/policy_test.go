package repl

import (
	"cmp"
	"encoding/json/v2"
	"errors"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

type retryCase struct {
	Name, Request     string
	Bytes, Rejections int
	Response          any
	HasMetBroker      *bool
	CanRenew, Browser bool
	Probes            []bool
	Expect            struct {
		Action             action
		Failover, NewToken bool
		WaitMs             int64
	}
}

func TestTheRetryPolicyDecidesEachCaseAsExpected(t *testing.T) {
	var cases []retryCase
	check(t, json.Unmarshal(must(os.ReadFile("../../tests/retries/cases.json")), &cases, json.MatchCaseInsensitiveNames(true)))
	if len(cases) == 0 {
		t.Fatal("there are no cases")
	}
	for _, c := range cases {
		if c.Request == "batch" {
			t.Run(c.Name, func(t *testing.T) { synctest.Test(t, c.checkCombinedRequest) })
		} else if !c.Browser {
			t.Run(c.Name, c.checkDecision)
		}
	}
}

func (c retryCase) checkDecision(t *testing.T) {
	client := mock(t, Config{}, c.respond)
	var err error
	check(t, client.call(t.Context(), func(a *attempt) error {
		if c.Request == "stream" {
			_, err = a.openStream("/sse")
		} else {
			_, err = a.fetch(request{method: "GET"}, func(ack Ack) bool { return ack.Cursor != "" })
		}
		return nil
	}))
	if err == nil {
		expect(t, "accept", c.Expect.Action)
		return
	}
	failure, ok := errors.AsType[*Error](err)
	if !ok {
		t.Fatal("the error is no *Error:", err)
	}

	newToken := c.CanRenew && failure.isAboutToken()
	next := decide(failure, situation{
		requestBytes: cmp.Or(c.Bytes, 100),
		hasMetBroker: *cmp.Or(c.HasMetBroker, new(true)),
		canRenew:     newToken,
		probes:       c.Probes,
		rejections:   c.Rejections,
	})
	expect(t, next.action, c.Expect.Action)
	if next.action == actionRetry {
		expect(t, []any{next.failover, newToken, failure.retryAfter.Milliseconds()}, []any{c.Expect.Failover, c.Expect.NewToken, c.Expect.WaitMs})
	}
}

// The only batches that this client puts together are combined requests. It splits them after every failure.
func (c retryCase) checkCombinedRequest(t *testing.T) {
	var combined, alone counter
	client := mock(t, Config{}, func(r *http.Request) (*http.Response, error) {
		time.Sleep(time.Millisecond)
		if r.URL.Path == "/publishes" {
			combined.Add(1)
			return c.respond(r)
		}
		alone.Add(1)
		return respond(201, acknowledgement)
	})
	var calls sync.WaitGroup
	for range 5 {
		calls.Go(func() { expect(t, must(client.Publish(t.Context(), "a", 1)).Seq, 1) })
	}
	calls.Wait()
	expect(t, []int64{combined.Load(), alone.Load()}, []int{1, 5})
}

func (c retryCase) respond(*http.Request) (*http.Response, error) {
	given, ok := c.Response.(map[string]any)
	if !ok {
		return nil, errors.New("no connection")
	}
	body, ok := given["body"].(string)
	if !ok {
		body = string(must(json.Marshal(given["body"])))
	}
	response, _ := respond(int(given["status"].(float64)), body)
	if given["endless"] == true {
		response.Body = io.NopCloser(io.MultiReader(strings.NewReader(body), endless('x')))
	}
	if wait, ok := given["retryAfter"].(string); ok {
		response.Header.Set("Retry-After", wait)
	}
	return response, nil
}

type endless byte

func (e endless) Read(buffer []byte) (int, error) {
	for i := range buffer {
		buffer[i] = byte(e)
	}
	return len(buffer), nil
}
