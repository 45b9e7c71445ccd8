package repl

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// An address is one of Config.URLs: that of a node, or of a proxy.
type address struct {
	base string // The URL, without a final slash.
	host string // Names the address in errors and logs, which must not show a password.
	pool pool

	// silentSince is when the first of the requests was sent that were cancelled since the latest response, or nil.
	silentSince atomic.Pointer[time.Time]
}

// An addressRing has a client's addresses, and knows which one is in use. It is safe for concurrent use.
type addressRing struct {
	all     []*address
	current atomic.Pointer[address]

	// hasMetBroker is set by the broker's first response. From then on, the URLs are known to be right.
	hasMetBroker atomic.Bool
}

// newAddressRing parses the URLs, of which there must be at least one.
func newAddressRing(urls []string) (*addressRing, error) {
	ring := &addressRing{}
	for i, text := range urls {
		parsed, ok := parseAddress(text)
		if !ok {
			return nil, fmt.Errorf("repl: Config.URLs[%d] must have the form http://host:port or https://host/path", i)
		}
		ring.all = append(ring.all, parsed)
	}

	ring.current.Store(ring.all[0])
	return ring, nil
}

// after returns the address that follows a. The first follows the last.
func (r *addressRing) after(a *address) *address {
	next := slices.Index(r.all, a) + 1
	return r.all[next%len(r.all)]
}

// failOver moves the client from a failed address to the next, unless another operation has done so.
func (r *addressRing) failOver(failed *address) {
	r.current.CompareAndSwap(failed, r.after(failed))
}

// parseAddress returns no error, since that of url.Parse would repeat the URL with its password.
func parseAddress(text string) (*address, bool) {
	if strings.ContainsAny(text, "?#") {
		return nil, false
	}

	parsed, err := url.Parse(strings.TrimRight(strings.TrimSpace(text), "/"))
	if err != nil || parsed.Host == "" {
		return nil, false
	}
	if parsed.Scheme != "http" && parsed.Scheme != "https" {
		return nil, false
	}
	return &address{base: parsed.String(), host: parsed.Host}, true
}

// A route chooses the address for each attempt of one operation.
type route struct {
	ring     *addressRing
	address  *address // Where the latest attempt went or, if isPinned, where the next one goes.
	isPinned bool
}

func newRoute(ring *addressRing) route {
	return route{ring: ring, address: ring.all[0]}
}

// choose returns the address for an attempt: the pinned one, or else the one that the client uses.
func (r *route) choose() *address {
	if !r.isPinned {
		r.address = r.ring.current.Load()
	}
	r.isPinned = false
	return r.address
}

// failOver moves the whole client away from the address of the latest attempt.
func (r *route) failOver() {
	r.ring.failOver(r.address)
}

// pinNext sends the next attempt to the following address, and leaves the client's other requests where they are.
func (r *route) pinNext() {
	r.address = r.ring.after(r.address)
	r.isPinned = true
}
