package repl

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"net/http"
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

	// done is closed once each batch has its outcome. From add until then, only the request may touch a batch.
	done chan struct{}
}

// A topicLine has the batches of a combined request that go to one topic.
type topicLine struct {
	topic   string
	batches []*batch
}

// A combinedOutcome is what a combined request has done with one batch. Without acks, the batch's call sends it again.
type combinedOutcome struct {
	acks    []Ack
	err     error    // Why there are no acks, if that is known.
	address *address // Where the request went.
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
	return &combinedRequest{
		lineByTopic: map[string]*topicLine{},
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
}

// postCombined sends a combined request, and retries only for a token. A lone batch is left to its call.
func (c *Client) postCombined(r *combinedRequest) {
	defer close(r.done)
	if r.batchCount == 1 {
		return
	}

	// The request has no caller's context, since it serves them all.
	ctx, cancel := context.WithTimeout(c.lifetime, 2*c.config.Timeout)
	defer cancel()

	// An error leaves the batches without an outcome. Their own attempts then report it.
	_ = c.call(ctx, func(a *attempt) error {
		sentAt := time.Now()
		reply, err := a.fetch(r.request(), func(reply combinedReply) bool {
			return len(reply.Results) == len(r.lines)
		})
		if err == nil {
			for i, line := range r.lines {
				line.settle(reply.Results[i].outcome(a.address), sentAt)
			}
			return nil
		}

		// Tokens expire routinely, which is no reason to send a request for each call. The operation renews the token.
		if errors.Is(err, codeInvalidToken) {
			return err
		}

		// Without any response, the calls' own attempts had better go to the next address.
		if failure, ok := errors.AsType[*Error](err); ok && failure.Status == 0 {
			c.addresses.failOver(a.address)
		}
		for _, line := range r.lines {
			line.settle(combinedOutcome{err: err, address: a.address}, sentAt)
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
func (l *topicLine) settle(outcome combinedOutcome, sentAt time.Time) {
	acks := outcome.acks
	for _, b := range l.batches {
		b.combined = combinedOutcome{err: outcome.err, address: outcome.address}

		count := len(b.messages)
		if len(acks) < count {
			b.noteFailure(sentAt, outcome.err)
			continue
		}

		// The capacity is cut, so that a caller who appends to its acks can't overwrite those of another.
		b.combined.acks = acks[:count:count]
		acks = acks[count:]
	}
}

func (r lineResult) outcome(from *address) combinedOutcome {
	outcome := combinedOutcome{acks: r.Acks, address: from}
	if r.Problem != nil {
		outcome.err = r.Problem.asError(time.Duration(r.RetryAfterSeconds) * time.Second)
	}
	return outcome
}

// lineBytes returns the size of a line that has only this batch.
func lineBytes(b *batch) int {
	size := len(`{"topic":,"messages":[]}`) + len(appendTopic(nil, b.topic))
	for _, message := range b.messages {
		size += len(message) + 1 // A comma follows each message but the last, and a newline follows the line.
	}
	return size
}

// appendTopic appends the name of a topic as a JSON string.
func appendTopic(body []byte, topic string) []byte {
	body, _ = jsontext.AppendQuote(body, topic) // It fails only for invalid UTF-8, which checkName has rejected.
	return body
}
