package repl

import (
	"bufio"
	"bytes"
	"cmp"
	"io"
	"strconv"
	"time"
)

// eventBytesMax bounds the parser's memory. The broker never sends a larger event.
const eventBytesMax = 16 << 20

// An eventReader parses text/event-stream. Lines end with LF, as the broker's do, or with CRLF.
type eventReader struct {
	lines    *bufio.Scanner
	id, name string
	data     []byte
	retry    time.Duration // How long the server wants the client to wait before it reconnects.
}

func newEventReader(r io.Reader) *eventReader {
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, 64<<10), eventBytesMax)
	return &eventReader{lines: lines}
}

// next reads an event into the fields. One that the stream's end cuts off is discarded.
func (r *eventReader) next() error {
	for r.name, r.data = "", r.data[:0]; r.lines.Scan(); {
		field, value, hasColon := bytes.Cut(r.lines.Bytes(), []byte(":"))
		value = bytes.TrimPrefix(value, []byte(" "))
		switch string(field) {
		case "":
			if !hasColon && len(r.data) > 0 {
				r.data = r.data[:len(r.data)-1]
				return nil
			} else if !hasColon {
				r.name = ""
			}
		case "data":
			if r.data = append(append(r.data, value...), '\n'); len(r.data) > eventBytesMax {
				return bufio.ErrTooLong
			}
		case "event":
			r.name = string(value)
		case "id":
			r.id = string(value)
		case "retry":
			if ms, err := strconv.ParseUint(string(value), 10, 32); err == nil {
				r.retry = time.Duration(ms) * time.Millisecond
			}
		}
	}
	return cmp.Or(r.lines.Err(), io.EOF)
}
