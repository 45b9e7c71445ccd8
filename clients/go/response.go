package repl

import (
	"io"
	"net/http"
	"strconv"
	"time"
)

// A response is an HTTP response, and a reader of its body.
type response struct {
	status int
	header http.Header
	body   io.ReadCloser

	watchdog   *watchdog
	silenceMax time.Duration
	readErr    error // Why the body has broken off, or nil.
}

// Read fails if the node is silent for silenceMax. Only the time within Read counts, so a slow consumer causes no
// timeout.
func (r *response) Read(buffer []byte) (int, error) {
	r.watchdog.arm(r.silenceMax)
	defer r.watchdog.disarm()

	n, err := r.body.Read(buffer)
	if err != io.EOF {
		r.readErr = err
	}
	return n, err
}

func (r *response) Close() {
	r.watchdog.cancel()
	r.body.Close()
}

// retryAfter returns the wait that the header Retry-After asks for, as a date or in seconds, or else 0.
func (r *response) retryAfter() time.Duration {
	value := r.header.Get("Retry-After")
	if date, err := http.ParseTime(value); err == nil {
		return time.Until(date)
	}

	// ParseUint returns 0 for what is no number, and its maximum for one that is too large.
	seconds, _ := strconv.ParseUint(value, 10, 32)
	return time.Duration(seconds) * time.Second
}
