package repl

import (
	"bytes"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// These bound what is read of a response. A proxy's page may be endless, and the broker's responses are smaller.
const (
	problemBytesMax = 256 << 10
	successBytesMax = 8 << 20
)

// A request is the part of an HTTP request that depends on neither the address nor the token.
type request struct {
	method      string
	target      string // The path and the query.
	contentType string
	body        []byte
}

// An attempt sends requests to one address with one token. Each error of its methods is an [*Error].
type attempt struct {
	client  *Client
	ctx     context.Context
	address *address

	releasePermit func() // May be called before the attempt ends. Nil for a stream, which has no permit.

	token        string
	fetchesBegun int64 // How many token fetches had begun before the attempt.

	timeouts        timeouts
	earlierTimeouts int // How many earlier attempts of the operation have timed out.

	requestBytes int // The size of the latest request, which the retry policy asks for.
}

// fetch sends a request, and decodes the JSON of its response. A captive portal answers with 200 too, so isComplete
// tells whether the reply has what the broker sends.
func (a *attempt) fetch[Reply any](r request, isComplete func(Reply) bool) (Reply, error) {
	var reply Reply
	response, err := a.send(r, a.timeouts.forBody())
	if err != nil {
		return reply, err
	}
	defer response.Close()

	err = json.UnmarshalRead(io.LimitReader(response, successBytesMax), &reply)
	if err != nil || !isComplete(reply) {
		return reply, a.unexpectedResponse(response)
	}
	a.noteBroker()
	return reply, nil
}

// fetchNoContent sends a request that the broker answers with 204.
func (a *attempt) fetchNoContent(r request) error {
	response, err := a.send(r, a.timeouts.forBody())
	if err != nil {
		return err
	}
	defer response.Close()

	if response.status != http.StatusNoContent {
		return a.unexpectedResponse(response)
	}
	a.noteBroker()
	return nil
}

// openStream returns a stream of events, which the caller must close.
func (a *attempt) openStream(target string) (*response, error) {
	silenceMax := 2 * a.client.config.KeepAlive
	response, err := a.send(request{method: http.MethodGet, target: target}, silenceMax)
	if err != nil {
		return nil, err
	}

	if !strings.HasPrefix(response.header.Get("Content-Type"), "text/event-stream") {
		defer response.Close()
		return nil, a.unexpectedResponse(response)
	}
	a.noteBroker()
	return response, nil
}

// probe reports whether a harmless request reaches the broker.
func (a *attempt) probe() bool {
	type cursorReply struct {
		Cursor any `json:"cursor"`
	}
	_, err := a.fetch(request{method: http.MethodGet, target: "/cursor"}, func(reply cursorReply) bool {
		return reply.Cursor != nil
	})
	if err == nil {
		return true
	}

	failure, ok := errors.AsType[*Error](err)
	return ok && failure.isFromBroker
}

// send returns a response with a status of 2xx, whose body fails after silenceMax. The caller must close it.
func (a *attempt) send(r request, silenceMax time.Duration) (*response, error) {
	a.requestBytes = len(r.target) + len(r.body)

	sentAt := time.Now()
	watchdog := startWatchdog(a.ctx, a.timeouts.forHeaders(len(r.body), a.earlierTimeouts))
	received, err := a.do(watchdog.ctx, r)
	watchdog.disarm()
	if err != nil {
		defer watchdog.cancel()
		if watchdog.ctx.Err() != nil {
			a.client.noteSilence(a.ctx, a.address, sentAt)
		}
		return nil, a.connectionFailure(watchdog, err)
	}
	a.address.silentSince.Store(nil)

	response := &response{
		status:     received.StatusCode,
		header:     received.Header,
		body:       received.Body,
		watchdog:   watchdog,
		silenceMax: silenceMax,
	}
	if response.status < 200 || response.status > 299 {
		defer response.Close()
		return nil, a.readProblem(response)
	}
	return response, nil
}

// do builds the HTTP request, and sends it.
func (a *attempt) do(ctx context.Context, r request) (*http.Response, error) {
	ctx, err := a.address.pool.enter(ctx)
	if err != nil {
		return nil, err
	}

	outgoing, err := http.NewRequestWithContext(ctx, r.method, a.address.base+r.target, bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}

	outgoing.Header.Set("Cache-Control", "no-cache")
	if r.body != nil {
		outgoing.Header.Set("Content-Type", r.contentType)
	}
	if a.token != "" {
		outgoing.Header.Set("Authorization", "Bearer "+a.token)
	}
	return a.client.transport.http.Do(outgoing)
}

// readProblem returns the failure that an error response stands for.
func (a *attempt) readProblem(r *response) error {
	var document problemDocument
	err := json.UnmarshalRead(io.LimitReader(r, problemBytesMax), &document)
	if err != nil || !document.isFromBroker() {
		return a.unexpectedResponse(r)
	}

	a.noteBroker()
	document.Status = r.status
	return document.asError(r.retryAfter())
}

// unexpectedResponse returns the failure for a response that has broken off, or is not the broker's. It leaves out the
// body, which may echo the token.
func (a *attempt) unexpectedResponse(r *response) error {
	if r.readErr != nil {
		// The end of the caller's context says nothing here, since that is how every stream ends.
		if r.watchdog.ctx.Err() != nil && a.ctx.Err() == nil {
			a.client.retireConnections(a.address)
		}
		return a.connectionFailure(r.watchdog, r.readErr)
	}

	return &Error{
		Code:   codeNotABroker,
		Detail: fmt.Sprintf("%s: status %d, not from a broker", a.address.host, r.status),
		Status: r.status,
		// A maintenance page may ask for an hour's wait, and be gone in a minute.
		retryAfter: min(r.retryAfter(), backoffMax),
	}
}

// connectionFailure returns the failure for an error of the HTTP client.
func (a *attempt) connectionFailure(w *watchdog, cause error) error {
	if w.ctx.Err() == nil {
		return &Error{Code: codeUnreachable, Detail: cause.Error(), cause: cause}
	}
	return timeoutAt(a.address)
}

// timeoutAt returns the failure for an address that has been silent for too long.
func timeoutAt(silent *address) error {
	return &Error{Code: codeTimeout, Detail: silent.host + ": no answer in time"}
}

// noteBroker records that the broker has answered.
func (a *attempt) noteBroker() {
	a.client.addresses.hasMetBroker.Store(true)
}
