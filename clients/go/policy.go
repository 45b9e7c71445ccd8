package repl

import (
	"math/rand/v2"
	"slices"
	"time"
)

const (
	backoffMin       = 200 * time.Millisecond
	backoffMax       = 15 * time.Second
	requestBytesSafe = 1024 // Every proxy accepts this, so a 413 or 414 for less is like any other rejection.
	rejectionsMax    = 3    // How often a proxy must reject a request, while probes reach the broker, to fail it.
	finalProbes      = 2    // One is not enough: a load balancer may alternate between a working and a broken proxy.
)

type action string

const (
	retry action = "retry" // Try again after a backoff.
	renew action = "renew" // Try again at once, with a new token.
	probe action = "probe" // See whether another request reaches the broker, and decide again.
	fail  action = "fail"
)

// A situation is what the retry policy knows besides the failure.
type situation struct {
	requestBytes int
	hasMetBroker bool
	newToken     bool   // Whether a new token might help, and may be fetched.
	probes       []bool // For each probe since the failure, whether it has reached the broker.
	rejections   int    // How many earlier rejections of the request a probe has confirmed.
}

// decide is the retry policy of all clients: the table in docs/reference/protocol.md. A failover moves the whole client.
func decide(failure *Error, s situation) (next action, failover bool) {
	renewOrFail := fail
	if s.newToken {
		renewOrFail = renew
	}
	status, isProbeBlocked := failure.Status, slices.Contains(s.probes, false)

	switch {
	case failure.isTemporary():
		return retry, status != 429 && failure.Code != codeNoToken && failure.Code != codeEnded
	case failure.isFromBroker:
		return renewOrFail, false
	case (status == 413 || status == 414) && s.requestBytes > requestBytesSafe:
		return fail, false
	case !s.hasMetBroker && (status == 401 || isProbeBlocked): // The URL or the credentials are probably wrong.
		return renewOrFail, false
	case len(s.probes) == 0:
		return probe, false
	case status == 401 || isProbeBlocked || s.rejections+1 < rejectionsMax:
		return retry, isProbeBlocked
	case len(s.probes) < finalProbes:
		return probe, false
	default:
		return fail, false
	}
}

// backoff is exponential, with full jitter.
func backoff(failures int) time.Duration { return rand.N(doubled(backoffMin, failures, backoffMax)) }

func doubled(base time.Duration, times int, limit time.Duration) time.Duration {
	return min(base<<min(times, 10), limit)
}
