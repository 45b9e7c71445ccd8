package repl

import (
	"bytes"
	"context"
	"encoding/json/v2"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	problemBytesMax = 256 << 10 // A proxy's page may be endless. The broker's responses are smaller.
	successBytesMax = 8 << 20
	slowestByte     = time.Second / 8000 // The timeouts allow for an upload of 64 kbit/s.
)

type request struct {
	method, target, contentType string
	body                        []byte
}

// fetch sends a request, and decodes the response into reply, if any. A captive portal answers with 200 too, so
// isComplete tells whether reply has what the broker sends.
func (o *operation) fetch(r request, reply any, isComplete func() bool) *Error {
	response, failure := o.send(r, min(o.config.Timeout, o.nodeTimeout))
	if failure != nil {
		return failure
	}
	defer response.Close()

	isFromBroker := response.StatusCode == http.StatusNoContent
	if reply != nil {
		isFromBroker = json.UnmarshalRead(io.LimitReader(response, successBytesMax), reply) == nil && isComplete()
	}
	if !isFromBroker {
		return o.unexpected(response)
	}
	o.hasMetBroker.Store(true)
	return nil
}

// probe reports whether a harmless request with the node and the token of the latest attempt reaches the broker.
func (o *operation) probe() bool {
	var reply map[string]any
	failure := o.fetch(request{method: "GET", target: "/cursor"}, &reply, func() bool { return reply["cursor"] != nil })
	return failure == nil || failure.isFromBroker
}

// send returns a response with a status of 2xx, whose body fails after the given silence. The caller must close it.
func (o *operation) send(r request, silence time.Duration) (*response, *Error) {
	// Buffers accept a body at once, so a slow upload looks like a slow response.
	upload := doubled(o.config.Timeout, o.timeouts, time.Duration(len(r.body))*slowestByte)
	timeout := min(doubled(o.config.Timeout, o.timeouts, 3*o.config.Timeout)+upload, o.nodeTimeout)
	result := &response{silence: silence}
	result.ctx, result.cancel = context.WithCancel(o.ctx)
	result.watchdog = time.AfterFunc(timeout, result.cancel)
	defer result.watchdog.Stop()

	o.requestBytes = len(r.target) + len(r.body)
	outgoing, err := http.NewRequestWithContext(result.ctx, r.method, o.urls[o.url].String()+r.target, bytes.NewReader(r.body))
	if err == nil {
		outgoing.Header.Set("Cache-Control", "no-cache")
		if r.body != nil {
			outgoing.Header.Set("Content-Type", r.contentType)
		}
		if o.token != "" {
			outgoing.Header.Set("Authorization", "Bearer "+o.token)
		}
		// With HTTP/2, a request that times out leaves its connection in the pool, although that may be dead.
		outgoing.Close = o.timeouts > 0
		result.Response, err = o.http.Do(outgoing)
	}
	if result.err = err; err != nil {
		defer result.cancel()
		return nil, o.unexpected(result)
	}
	if result.StatusCode/100 == 2 {
		return result, nil
	}

	defer result.Close()
	var problem struct {
		Type  string `json:"type"`
		Error `json:",embed"`
	}
	err = json.UnmarshalRead(io.LimitReader(result, problemBytesMax), &problem)
	if err != nil || !strings.HasPrefix(problem.Type, "urn:repl:problem:") {
		return nil, o.unexpected(result)
	}
	o.hasMetBroker.Store(true)
	problem.Status, problem.isFromBroker, problem.retryAfter = result.StatusCode, true, result.retryAfter()
	return nil, &problem.Error
}

// unexpected describes a response that is missing, broken or not the broker's. Its body may echo the token, and is left out.
func (o *operation) unexpected(r *response) *Error {
	switch {
	case r.err == nil:
		// A maintenance page may ask for an hour's wait, and be gone in a minute.
		detail := fmt.Sprintf("%s: status %d, not from a broker", o.host(), r.StatusCode)
		return &Error{Code: codeNotABroker, Detail: detail, Status: r.StatusCode, retryAfter: min(r.retryAfter(), backoffMax)}
	case r.ctx.Err() == nil:
		return &Error{Code: codeUnreachable, Detail: r.err.Error(), cause: r.err}
	case o.ctx.Err() == nil:
		o.closeIdleConnections() // Whatever has silenced this connection has probably silenced those too.
	}
	return o.timeout()
}

func (o *operation) timeout() *Error {
	return &Error{Code: codeTimeout, Detail: o.host() + ": no answer in time"}
}

// A response is a reader of its body. It measures silence only within Read, so a slow consumer causes no timeout.
type response struct {
	*http.Response
	ctx      context.Context
	cancel   context.CancelFunc
	watchdog *time.Timer
	silence  time.Duration
	err      error // Why there is no response, or its body has broken off.
}

func (r *response) Read(buffer []byte) (int, error) {
	r.watchdog.Reset(r.silence)
	defer r.watchdog.Stop()
	n, err := r.Body.Read(buffer)
	if err != io.EOF {
		r.err = err
	}
	return n, err
}

func (r *response) Close() {
	r.cancel()
	r.Body.Close()
}

func (r *response) retryAfter() time.Duration {
	if date, err := http.ParseTime(r.Header.Get("Retry-After")); err == nil {
		return time.Until(date)
	}
	seconds, _ := strconv.ParseUint(r.Header.Get("Retry-After"), 10, 32)
	return time.Duration(seconds) * time.Second
}
