package repl

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json/v2"
	"fmt"
	"slices"
	"time"
)

const ndjson = "application/x-ndjson"

// A NewMessage is a message to publish.
type NewMessage struct {
	Topic   string            `json:"topic,omitzero"`
	Value   any               `json:"value"`         // Encoded with [json.Marshal]. Pass encoded JSON as a json.RawMessage.
	Key     string            `json:"key"`           // A topic stores one message for each key. Default: random.
	Type    string            `json:"type,omitzero"` // The name of the event that an EventSource sees.
	Headers map[string]string `json:"headers,omitempty"`
	End     bool              `json:"end,omitzero"` // Makes this the topic's last message.
}

// An Ack confirms that a message is on the disks of a majority of the nodes.
type Ack struct {
	Cursor   string `json:"id"`
	Seq      int64  `json:"seq"`
	Repeated bool   `json:"repeated"` // An earlier attempt or call with the same key had stored the message.
}

// Publish stores a value in a topic, as [Client.PublishMessage] does.
func (c *Client) Publish(ctx context.Context, topic string, value any) (Ack, error) {
	return c.PublishMessage(ctx, NewMessage{Topic: topic, Value: value})
}

// PublishMessage stores a message once. Concurrent calls share requests, but succeed or fail separately.
// If the context ends or the client is closed, the message may still be stored. To try again, use the same Key.
func (c *Client) PublishMessage(ctx context.Context, message NewMessage) (Ack, error) {
	acks, err := c.PublishAll(ctx, message)
	if err != nil {
		return Ack{}, err
	}
	return acks[0], nil
}

// PublishAll stores a batch of up to 1,000 messages and 4 MiB, for one topic or many: all in order, or none.
func (c *Client) PublishAll(ctx context.Context, messages ...NewMessage) ([]Ack, error) {
	if len(messages) == 0 {
		return nil, nil
	}
	b, err := newBatch(messages)
	if err == nil {
		err = c.publish(ctx, b)
	}
	if err != nil {
		return nil, err
	}
	c.acknowledged.advance(position{cursor: b.acks[len(b.lines)-1].Cursor})
	return b.acks, nil
}

// A batch has the messages of one call.
type batch struct {
	topic    string // Empty if each line names its own.
	lines    [][]byte
	calledAt time.Time
	sentAt   time.Time // Of the first attempt that may have stored the messages.
	acks     []Ack
	miss     *Error // Why a combined request has not stored the messages.
	missURL  int64
}

func newBatch(messages []NewMessage) (*batch, error) {
	b := &batch{topic: messages[0].Topic, calledAt: time.Now()}
	if slices.ContainsFunc(messages, func(m NewMessage) bool { return m.Topic != b.topic }) {
		b.topic = ""
	}
	for _, message := range messages {
		if err := checkName(message.Topic); err != nil {
			return nil, err
		}
		switch message.Value.(type) {
		case NewMessage, *NewMessage, []NewMessage:
			return nil, fmt.Errorf("%w: a NewMessage is not a value: pass it to PublishMessage or PublishAll", ErrRejected)
		}
		if b.topic != "" {
			message.Topic = ""
		}
		if message.Key == "" {
			message.Key = rand.Text()
		}
		// Maps are sorted, since the broker rejects a key that comes again with other bytes.
		line, err := json.Marshal(&message, json.Deterministic(true))
		if err != nil {
			return nil, fmt.Errorf("%w: the message has no JSON form: %w", ErrRejected, err)
		}
		b.lines = append(b.lines, line)
	}
	return b, nil
}

// post publishes a batch on its own route, with retries.
func (c *Client) post(ctx context.Context, b *batch) error {
	return c.run(ctx, b.calledAt, func(o *operation) *Error {
		if o.failure == nil && b.miss != nil && b.miss.isFromBroker && b.miss.isTemporary() {
			o.url = b.missURL
			return b.miss // The combined request counts as the first attempt.
		}
		target := "/messages"
		if b.topic != "" {
			target = topicPath(b.topic)
		}
		// With the age, a node that may have forgotten the keys rejects the retry, instead of storing duplicates.
		if !b.sentAt.IsZero() {
			target += fmt.Sprint("?ageMs=", elapsed(b.sentAt).Milliseconds()+1)
		}

		sentAt, body, reply := time.Now(), bytes.Join(b.lines, []byte("\n")), result{}
		failure := o.fetch(request{"POST", target, ndjson, body}, &reply, func() bool { return len(reply.Acks) == len(b.lines) })
		if b.acks = reply.Acks; failure != nil && failure.mayHaveTakenEffect() && b.sentAt.IsZero() {
			b.sentAt = sentAt
		}
		return failure
	})
}

// A result is the response to a batch, or to a line of a combined request.
type result struct {
	Acks       []Ack  `json:"messages"`
	Problem    *Error `json:"problem"`
	RetryAfter int    `json:"retryAfter"`
}
