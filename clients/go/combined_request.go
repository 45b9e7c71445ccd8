package repl

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"net/http"
	"sync/atomic"
	"time"
)

const (
	combinedMessagesMax = 1000      // The broker's limit.
	combinedBytesMax    = 1_000_000 // The same in all clients, and below nginx's default limit.
)

// A combinedRequest is one POST /publishes. It has a line for each topic, which succeeds or fails separately.
type combinedRequest struct {
	lines        []*topicLine
	lineByTopic  map[string]*topicLine
	batchCount   int
	messageCount int
	bytes        int // What the body would have if each batch had a line of its own.

	// The request has no caller's context, since it serves them all. It is cancelled when the last of them has left.
	ctx     context.Context
	cancel  context.CancelFunc
	callers atomic.Int64

	inFlight atomic.Pointer[flight] // Nil while the request waits for the slot, a token or a permit.
	done     chan struct{}          // Is closed once each batch has its outcome.
}

// A flight says where and when a combined request was sent.
type flight struct {
	address       *address
	sentAt        time.Time
	releasePermit func()
}

// A topicLine has the batches of a combined request that go to one topic.
type topicLine struct {
	topic   string
	batches []*batch
}

// A combinedOutcome is what a combined request has done with one batch. Without acks, the batch's call sends it again.
type combinedOutcome struct {
	acks   []Ack
	err    error   // Why there are no acks, if that is known.
	flight *flight // Nil if nothing can have been stored.
}

// A combinedReply is the broker's response to a combined request, with a result for each line.
type combinedReply struct {
	Results []lineResult `json:"results"`
}

// A lineResult has either the acks of a line's messages, or a problem.
type lineResult struct {
	Acks              []Ack            `json:"messages"`
	Problem           *problemDocument `json:"problem"`
	RetryAfterSeconds int              `json:"retryAfter"`
}

func newCombinedRequest() *combinedRequest {
	ctx, cancel := context.WithCancel(context.Background())
	return &combinedRequest{
		lineByTopic: map[string]*topicLine{},
		ctx:         ctx,
		cancel:      cancel,
		done:        make(chan struct{}),
	}
}

func (r *combinedRequest) hasRoomFor(b *batch) bool {
	if r.messageCount+len(b.messages) > combinedMessagesMax {
		return false
	}
	return r.bytes+lineBytes(b) <= combinedBytesMax
}

func (r *combinedRequest) add(b *batch) {
	line, ok := r.lineByTopic[b.topic]
	if !ok {
		line = &topicLine{topic: b.topic}
		r.lines = append(r.lines, line)
		r.lineByTopic[b.topic] = line
	}
	line.batches = append(line.batches, b)

	r.batchCount++
	r.messageCount += len(b.messages)
	r.bytes += lineBytes(b)
	r.callers.Add(1)
}

// awaitCombined returns what a combined request has done with a batch, or the error of ctx. The call waits for a silent
// node as long as it would alone.
func (c *Client) awaitCombined(ctx context.Context, r *combinedRequest, b *batch) (combinedOutcome, error) {
	timeout := c.newTimeouts(ctx, b.calledAt).forHeaders(b.bytes(), 0)
	timer := time.NewTimer(timeout)
	defer timer.Stop()

	for {
		select {
		case <-r.done:
			return b.combined, nil
		case <-ctx.Done():
			if sent := r.inFlight.Load(); sent != nil {
				c.noteSilence(ctx, sent.address, sent.sentAt)
			}
			return combinedOutcome{}, ctx.Err()
		case <-timer.C:
		}

		// Only the wait for the node counts.
		sent := r.inFlight.Load()
		if sent == nil {
			timer.Reset(timeout)
			continue
		}
		if left := timeout - time.Since(sent.sentAt); left > 0 {
			timer.Reset(left)
			continue
		}

		// The request goes on, but the retries of its calls must not wait for its permit.
		sent.releasePermit()
		c.noteSilence(ctx, sent.address, sent.sentAt)
		return combinedOutcome{err: timeoutAt(sent.address), flight: sent}, nil
	}
}

// retryBeside runs a call's own retry, and ends it early if the combined request stores the batch after all. A node
// that is merely slow would otherwise fail each call twice. The keys of the messages prevent duplicates.
func (r *combinedRequest) retryBeside(ctx context.Context, b *batch, retry func(context.Context) ([]Ack, error)) ([]Ack, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	lateAcks := make(chan []Ack, 1)
	go func() {
		select {
		case <-r.done:
			if b.combined.acks != nil {
				lateAcks <- b.combined.acks
				cancel()
			}
		case <-ctx.Done():
		}
	}()

	acks, err := retry(ctx)
	if err != nil && len(lateAcks) > 0 {
		return <-lateAcks, nil
	}
	return acks, err
}

// leave cancels the request if no other call waits for it.
func (r *combinedRequest) leave() {
	if r.callers.Add(-1) == 0 {
		r.cancel()
	}
}

// postCombined sends a combined request, and retries only for a token. A lone batch is left to its call.
func (c *Client) postCombined(r *combinedRequest) {
	defer close(r.done)
	if r.batchCount == 1 {
		return
	}

	ctx, cancel := context.WithTimeout(r.ctx, 2*c.config.Timeout)
	defer cancel()

	// An error leaves the batches without an outcome. Their own attempts then report it.
	_ = c.call(ctx, func(a *attempt) error {
		sent := &flight{address: a.address, sentAt: time.Now(), releasePermit: a.releasePermit}
		r.inFlight.Store(sent)
		defer r.inFlight.Store(nil)

		reply, err := a.fetch(r.request(), func(reply combinedReply) bool {
			return len(reply.Results) == len(r.lines)
		})
		if err == nil {
			for i, line := range r.lines {
				line.settle(reply.Results[i].outcome(sent))
			}
			return nil
		}

		// Tokens expire routinely, which is no reason to send a request for each call. The operation renews the token.
		if errors.Is(err, codeInvalidToken) {
			return err
		}

		// The calls' own attempts go where their retries would, if each had sent this request.
		failure, ok := errors.AsType[*Error](err)
		if ok && r.ctx.Err() == nil && failure.isTemporary() && isAddressAtFault(failure) {
			c.addresses.failOver(a.address)
		}
		for _, line := range r.lines {
			line.settle(combinedOutcome{err: err, flight: sent})
		}
		return nil
	})
}

func (r *combinedRequest) request() request {
	body := make([]byte, 0, r.bytes)
	for _, line := range r.lines {
		body = line.appendJSON(body)
	}

	return request{
		method:      http.MethodPost,
		target:      "/publishes",
		contentType: ndjson,
		body:        body,
	}
}

func (l *topicLine) appendJSON(body []byte) []byte {
	body = append(body, `{"topic":`...)
	body = appendTopic(body, l.topic)
	body = append(body, `,"messages":[`...)

	separator := ""
	for _, b := range l.batches {
		for _, message := range b.messages {
			body = append(body, separator...)
			body = append(body, message...)
			separator = ","
		}
	}
	return append(body, "]}\n"...)
}

// settle divides the outcome of the line among its batches.
func (l *topicLine) settle(outcome combinedOutcome) {
	acks := outcome.acks
	for _, b := range l.batches {
		b.combined = combinedOutcome{err: outcome.err, flight: outcome.flight}

		count := len(b.messages)
		if len(acks) < count {
			continue
		}

		// The capacity is cut, so that a caller who appends to its acks can't overwrite those of another.
		b.combined.acks = acks[:count:count]
		acks = acks[count:]
	}
}

func (r lineResult) outcome(sent *flight) combinedOutcome {
	outcome := combinedOutcome{acks: r.Acks, flight: sent}
	if r.Problem != nil {
		outcome.err = r.Problem.asError(time.Duration(r.RetryAfterSeconds) * time.Second)
	}
	return outcome
}

// lineBytes returns the size of a line that has only this batch.
func lineBytes(b *batch) int {
	return len(`{"topic":,"messages":[]}`) + len(appendTopic(nil, b.topic)) + b.bytes()
}

// appendTopic appends the name of a topic as a JSON string.
func appendTopic(body []byte, topic string) []byte {
	body, _ = jsontext.AppendQuote(body, topic) // It fails only for invalid UTF-8, which checkName has rejected.
	return body
}
