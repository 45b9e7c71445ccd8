package repl

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

func parse(r io.Reader) ([]string, error) {
	var events []string
	reader := newEventReader(r)
	for {
		next, err := reader.next()
		if err != nil {
			return events, err
		}
		events = append(events, fmt.Sprintf("%q %q %q", next.id, next.name, next.data))
	}
}

// parseWhole follows the HTML standard's steps on a complete text.
func parseWhole(text string) (events []string) {
	var id, name string
	var data []string
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "\r")
		field, value, _ := strings.Cut(line, ":")
		value = strings.TrimPrefix(value, " ")
		switch {
		case line == "":
			if data != nil {
				events = append(events, fmt.Sprintf("%q %q %q", id, name, strings.Join(data, "\n")))
			}
			name, data = "", nil
		case field == "data":
			data = append(data, value)
		case field == "event":
			name = value
		case field == "id":
			id = value
		}
	}
	return events
}

const sample = ":\nretry: 1476\nevent: repl.gap\nid: e-1\ndata: {}\n\n: beat\n\nevent: a\n\ndata:b\r\ndata\r\n\r\nid: e-2\ndata: cut\n"

func TestEventsAreParsed(t *testing.T) {
	events, err := parse(strings.NewReader(sample))
	expect(t, events, `["e-1" "repl.gap" "{}" "e-1" "" "b\n"]`)
	expect(t, err, io.EOF)
}

func TestAnEndlessEventFails(t *testing.T) {
	lines := strings.Repeat("data: "+strings.Repeat("x", 1<<20)+"\n", 17)
	for _, stream := range []io.Reader{endless('x'), strings.NewReader(lines)} {
		_, err := parse(stream)
		expect(t, err, bufio.ErrTooLong)
	}
}

// Events don't depend on how a stream is split, and a broken stream yields no event that the whole one lacks.
func FuzzEventReader(f *testing.F) {
	for cut := range len(sample) {
		f.Add(sample, uint(cut))
	}
	f.Add("data: \xff\x00\n\n\n:\r\r\nid\ndata::\n\n", uint(9))
	f.Fuzz(func(t *testing.T, text string, cut uint) {
		want := parseWhole(text)
		if got, _ := parse(iotest.OneByteReader(strings.NewReader(text))); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}

		start := text[:cut%uint(len(text)+1)]
		if strings.HasSuffix(start, "\n\r") && !strings.HasPrefix(text[len(start):], "\n") {
			return // No stream has a line that begins with CR.
		}
		got, err := parse(io.MultiReader(strings.NewReader(start), iotest.ErrReader(io.ErrUnexpectedEOF)))
		if err != io.ErrUnexpectedEOF || len(got) > len(want) || !slices.Equal(got, want[:len(got)]) {
			t.Errorf("got %q and %v, want a start of %q", got, err, want)
		}
	})
}
