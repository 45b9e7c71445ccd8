package repl

import (
	"bytes"
	"crypto/rand"
	"encoding/json/v2"
	"fmt"
	"net/http"
	"time"
)

const ndjson = "application/x-ndjson"

// A batch has the messages of one call.
type batch struct {
	topic    string   // Empty if each message names its own.
	messages [][]byte // The JSON of each message.
	calledAt time.Time

	// firstSentAt is the time of the first attempt that may have stored the messages, or zero.
	firstSentAt time.Time

	// combined is what a combined request has done with the batch. Only that request may touch it until it is done.
	combined combinedOutcome
}

// A batchReply is the broker's response to a batch.
type batchReply struct {
	Acks []Ack `json:"messages"`
}

// newBatch checks and encodes messages, of which there must be at least one.
func newBatch(messages []NewMessage) (*batch, error) {
	b := &batch{topic: commonTopic(messages), calledAt: time.Now()}
	for _, message := range messages {
		if err := checkName(message.Topic); err != nil {
			return nil, err
		}
		if b.topic != "" {
			message.Topic = "" // The request names it once for all messages.
		}

		encoded, err := encodeMessage(message)
		if err != nil {
			return nil, err
		}
		b.messages = append(b.messages, encoded)
	}
	return b, nil
}

// request returns the request for the next attempt on the batch's own route.
func (b *batch) request() request {
	target := "/messages"
	if b.topic != "" {
		target = topicPath(b.topic)
	}

	// With the age, a node that may have forgotten the keys rejects the retry, instead of storing duplicates.
	if !b.firstSentAt.IsZero() {
		target += fmt.Sprintf("?ageMs=%d", elapsed(b.firstSentAt).Milliseconds()+1)
	}

	return request{
		method:      http.MethodPost,
		target:      target,
		contentType: ndjson,
		body:        bytes.Join(b.messages, []byte("\n")),
	}
}

// bytes returns the size of the messages, with a comma or a newline for each.
func (b *batch) bytes() int {
	size := 0
	for _, message := range b.messages {
		size += len(message) + 1
	}
	return size
}

// noteFailure records that the attempt which began at sentAt has brought no acks. err is the reason, if known.
func (b *batch) noteFailure(sentAt time.Time, err error) {
	if b.firstSentAt.IsZero() && mayHaveTakenEffect(err) {
		b.firstSentAt = sentAt
	}
}

// commonTopic returns the topic of all messages, or "" if they have several.
func commonTopic(messages []NewMessage) string {
	topic := messages[0].Topic
	for _, message := range messages {
		if message.Topic != topic {
			return ""
		}
	}
	return topic
}

// encodeMessage returns the JSON of a message, with a random key if it has none.
func encodeMessage(message NewMessage) ([]byte, error) {
	switch message.Value.(type) {
	case NewMessage, *NewMessage, []NewMessage:
		return nil, fmt.Errorf("%w: a NewMessage is not a value: pass it to PublishMessage or PublishAll", ErrRejected)
	}

	if message.Key == "" {
		message.Key = rand.Text()
	}

	// Maps are sorted, since the broker rejects a key that comes again with other bytes.
	encoded, err := json.Marshal(&message, json.Deterministic(true))
	if err != nil {
		return nil, fmt.Errorf("%w: the message has no JSON form: %w", ErrRejected, err)
	}
	return encoded, nil
}
