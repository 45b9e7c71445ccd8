package repl

import (
	"encoding/json/v2"
	"errors"
	"io"
	"strings"
)

// The names of the broker's own events. An event whose name lacks the prefix is a message.
const (
	brokerEventPrefix = "repl."

	eventAuth  = "repl.auth" // The token has expired, or was revoked.
	eventEnd   = "repl.end"
	eventGap   = "repl.gap"
	eventMove  = "repl.move" // The node asks the client to reconnect.
	eventReady = "repl.ready"
)

// errFinished means that no other stream follows: the application has left its loop, or the only topic has ended.
var errFinished = errors.New("the subscription is finished")

// A stream passes the events of one response to the application's loop.
type stream struct {
	subscriber *subscriber
	operation  *operation
	attempt    *attempt
	yield      func(*Message, error) bool
}

// read returns nil if the subscription is finished, and otherwise the failure that has ended the stream.
func (s *stream) read(r *response) error {
	events := newEventReader(r)

	var err error
	switch s.handleAll(events) {
	case errFinished:
		return nil
	case io.EOF:
		err = &Error{Code: codeStreamEnded, Detail: s.attempt.address.host + ": the stream has ended"}
	default:
		err = s.attempt.unexpectedResponse(r)
	}

	// The stream's field "retry" takes the place of the header Retry-After.
	if failure, ok := errors.AsType[*Error](err); ok {
		failure.retryAfter = events.retry
	}
	return err
}

// handleAll handles events until the stream must be closed, and returns why. io.EOF means that the node has ended it.
func (s *stream) handleAll(events *eventReader) error {
	for {
		e, err := events.next()
		if err != nil {
			return err
		}

		// Events that are already buffered must not reach a loop that was cancelled.
		if err := s.operation.scope.err(); err != nil {
			return err
		}
		if err := s.handle(e); err != nil {
			return err
		}
	}
}

// handle acts on one event. It returns an error if the stream must be closed.
func (s *stream) handle(e event) error {
	// The cursor moves only after decoding, so that the next stream sends a broken event again.
	message, gap, err := decodeEvent(e)
	if err != nil {
		return err
	}
	if e.id != "" {
		s.subscriber.cursor = e.id
	}

	// These two events are no progress: a node that sends nothing else must meet a growing backoff.
	switch e.name {
	case eventAuth:
		s.operation.renewal.renew(s.attempt)
		return io.EOF
	case eventMove:
		return io.EOF
	}
	s.operation.noteProgress()

	switch {
	case message != nil:
		return s.handleMessage(message)
	case gap != nil:
		return s.handleGap(gap)
	case e.name == eventReady:
		s.subscriber.noteReady()
	case e.name == eventEnd && s.subscriber.hasSingleTopic():
		return errFinished
	}
	return nil
}

func (s *stream) handleMessage(m *Message) error {
	// The loop may change the message, so nothing is read from it after yield.
	isLast := m.End && s.subscriber.hasSingleTopic()

	if !s.subscriber.isBeforeStart(m) {
		s.subscriber.gaps.noteMessage(m.Topic)
		s.subscriber.client.delivered.advance(position{cursor: m.Cursor, createdAt: m.CreatedAt})
		if !s.yield(m, nil) {
			return errFinished
		}
	}

	if isLast {
		return errFinished
	}
	return nil
}

func (s *stream) handleGap(gap *GapError) error {
	if !s.subscriber.gaps.isLoss(s.attempt.ctx, gap) {
		return nil
	}
	if !s.yield(nil, gap) {
		return errFinished
	}
	return nil
}

// decodeEvent returns the message or the gap in an event. Other events have neither.
func decodeEvent(e event) (message *Message, gap *GapError, err error) {
	switch {
	case e.name == eventGap:
		err = json.Unmarshal(e.data, &gap)
	case !strings.HasPrefix(e.name, brokerEventPrefix):
		err = json.Unmarshal(e.data, &message, lenient)
	}
	return message, gap, err
}
