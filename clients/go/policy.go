package repl

import (
	"net/http"
	"slices"
)

const (
	// requestBytesSafe is a size that every proxy accepts. A 413 or 414 for less is like any other rejection.
	requestBytesSafe = 1024

	// rejectionsMax is how often a proxy must reject a request, while probes reach the broker, to fail it.
	rejectionsMax = 3

	// finalProbes is how many probes must confirm the last rejection. One is not enough: a load balancer may alternate
	// between a working and a broken proxy.
	finalProbes = 2
)

// An action is what follows a failed attempt.
type action string

const (
	actionRetry action = "retry" // Try again after a backoff.
	actionRenew action = "renew" // Try again at once, with a new token.
	actionProbe action = "probe" // See whether another request reaches the broker, and decide again.
	actionFail  action = "fail"  // Report a rejection.
)

// A decision is the result of the retry policy.
type decision struct {
	action   action
	failover bool // Whether the whole client moves to the next address.
}

// A situation is what the retry policy knows besides the failure.
type situation struct {
	requestBytes int
	hasMetBroker bool
	canRenew     bool   // Whether a new token might help, and may be fetched.
	probes       []bool // For each probe since the failure, whether it has reached the broker.
	rejections   int    // How many earlier rejections of the request a probe has confirmed.
}

// decide is the retry policy of all clients: the table in docs/reference/protocol.md.
func decide(failure *Error, s situation) decision {
	if failure.isTemporary() {
		return decision{action: actionRetry, failover: isAddressAtFault(failure)}
	}
	if failure.isFromBroker {
		return s.renewOrFail()
	}

	// A proxy or a firewall has rejected the request.
	isTooLarge := failure.Status == http.StatusRequestEntityTooLarge || failure.Status == http.StatusRequestURITooLong
	if isTooLarge && s.requestBytes > requestBytesSafe {
		return decision{action: actionFail}
	}

	// If no request has ever reached the broker, the URL or the credentials are probably wrong.
	isUnauthorized := failure.Status == http.StatusUnauthorized
	isProbeBlocked := slices.Contains(s.probes, false)
	if !s.hasMetBroker && (isUnauthorized || isProbeBlocked) {
		return s.renewOrFail()
	}

	switch {
	case len(s.probes) == 0:
		return decision{action: actionProbe}
	case isProbeBlocked:
		return decision{action: actionRetry, failover: true}
	case isUnauthorized || s.rejections+1 < rejectionsMax:
		return decision{action: actionRetry}
	case len(s.probes) < finalProbes:
		return decision{action: actionProbe}
	default:
		return decision{action: actionFail}
	}
}

func (s situation) renewOrFail() decision {
	if s.canRenew {
		return decision{action: actionRenew}
	}
	return decision{action: actionFail}
}

// isAddressAtFault reports whether other requests to the same address would probably meet this temporary failure too.
func isAddressAtFault(failure *Error) bool {
	if failure.Status == http.StatusTooManyRequests {
		return false
	}
	return failure.Code != codeTokenFailed && failure.Code != codeStreamEnded
}
