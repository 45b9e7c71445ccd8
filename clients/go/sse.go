package repl

import (
	"bufio"
	"bytes"
	"io"
	"strconv"
	"time"
)

const (
	// eventBytesMax bounds the parser's memory. The broker never sends a larger event.
	eventBytesMax = 16 << 20

	initialBufferBytes = 64 << 10
)

// An event is one Server-Sent Event.
type event struct {
	id   string // The last id in the stream so far, which may be that of an earlier event.
	name string
	data []byte
}

// An eventReader parses text/event-stream. Lines end with LF, as the broker's do, or with CRLF.
type eventReader struct {
	lines   *bufio.Scanner
	pending event         // The fields that were read so far. Each line of its data ends with LF.
	retry   time.Duration // How long the server wants the client to wait before it reconnects.
}

func newEventReader(r io.Reader) *eventReader {
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, initialBufferBytes), eventBytesMax)
	return &eventReader{lines: lines}
}

// next returns the next event, whose data is valid until the following call. At the end of the stream it returns
// io.EOF, and discards an event that is incomplete.
func (r *eventReader) next() (event, error) {
	for r.lines.Scan() {
		if line := r.lines.Bytes(); len(line) > 0 {
			if err := r.readField(line); err != nil {
				return event{}, err
			}
			continue
		}

		// An empty line ends an event, which counts only if it has data.
		complete := r.pending
		r.pending.name = ""
		r.pending.data = r.pending.data[:0]
		if len(complete.data) > 0 {
			complete.data = bytes.TrimSuffix(complete.data, []byte("\n"))
			return complete, nil
		}
	}

	if err := r.lines.Err(); err != nil {
		return event{}, err
	}
	return event{}, io.EOF
}

// readField adds a line to the pending event. It ignores comments and unknown fields.
func (r *eventReader) readField(line []byte) error {
	field, value, _ := bytes.Cut(line, []byte(":"))
	value = bytes.TrimPrefix(value, []byte(" "))

	switch string(field) {
	case "data":
		r.pending.data = append(r.pending.data, value...)
		r.pending.data = append(r.pending.data, '\n')
		if len(r.pending.data) > eventBytesMax {
			return bufio.ErrTooLong
		}
	case "event":
		r.pending.name = string(value)
	case "id":
		r.pending.id = string(value)
	case "retry":
		if ms, err := strconv.ParseUint(string(value), 10, 32); err == nil {
			r.retry = time.Duration(ms) * time.Millisecond
		}
	}
	return nil
}
