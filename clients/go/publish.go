package repl

import (
	"context"
	"errors"
	"net/http"
	"time"
)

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
	if err != nil {
		return nil, err
	}
	acks, err := c.publish(ctx, b)
	if err != nil {
		return nil, err
	}

	c.acknowledged.advance(position{cursor: acks[len(acks)-1].Cursor})
	return acks, nil
}

// publish stores a batch. At most its first attempt is part of a combined request, so that no call fails because of
// another, or waits for another's retries.
func (c *Client) publish(ctx context.Context, b *batch) ([]Ack, error) {
	if b.topic == "" || ctx.Err() != nil {
		return c.post(ctx, b, combinedOutcome{})
	}

	combined, hasSlot := c.combiner.join(b)
	if hasSlot {
		release := c.combiner.holdSlot()
		defer release()
	}
	if combined == nil {
		return c.post(ctx, b, combinedOutcome{})
	}

	defer combined.leave()
	outcome, err := c.awaitCombined(ctx, combined, b)
	if err != nil || outcome.acks != nil {
		return outcome.acks, err
	}
	if outcome.flight != nil {
		b.noteFailure(outcome.flight.sentAt, outcome.err)
	}

	return combined.retryBeside(ctx, b, func(ctx context.Context) ([]Ack, error) {
		acks, err := c.post(ctx, b, outcome)
		if err == nil && blamesCombining(outcome.err) {
			c.combiner.beginPause()
		}
		return acks, err
	})
}

// post stores a batch through its own route, with retries. combined is zero if the batch was in no combined request.
func (c *Client) post(ctx context.Context, b *batch, combined combinedOutcome) ([]Ack, error) {
	o := c.newCall(ctx, b.calledAt)
	defer o.release()

	var acks []Ack
	err := o.run(func(a *attempt) error {
		if o.history.lastFailure == nil && countsAsAttempt(combined.err) {
			o.route.address = combined.flight.address
			return combined.err
		}

		sentAt := time.Now()
		reply, err := a.fetch(b.request(), func(reply batchReply) bool {
			return len(reply.Acks) == len(b.messages)
		})
		if err != nil {
			b.noteFailure(sentAt, err)
			return err
		}
		acks = reply.Acks
		return nil
	})
	return acks, err
}

// countsAsAttempt reports whether the error of a combined request counts as a call's first attempt: it has used up time,
// or the broker has asked to come back later.
func countsAsAttempt(err error) bool {
	failure, ok := errors.AsType[*Error](err)
	if !ok {
		return false
	}
	return failure.Code == codeTimeout || (failure.isFromBroker && failure.isTemporary())
}

// blamesCombining reports whether the error of a combined request may be due to its route. A gateway may know only the
// topics' own routes, and a permission check may read the topic from the URL.
func blamesCombining(err error) bool {
	failure, ok := errors.AsType[*Error](err)
	if !ok {
		return false
	}
	return !failure.isFromBroker || failure.isAboutToken() || failure.Status == http.StatusNotFound
}
