package repl

import "time"

const (
	// invalidTokenRenewalsMax is more than one, since the second token may have waited in the client's cache.
	invalidTokenRenewalsMax = 2

	// expiryGrace is how long a stream keeps asking while Config.Token returns expired tokens.
	expiryGrace = 15 * time.Second
)

// A renewal decides for one operation whether a rejected token is replaced.
type renewal struct {
	tokens *tokenCache

	staleFetches int64     // The next attempt needs a token from a later fetch.
	count        int       // How many tokens were replaced in a row.
	firstAt      time.Time // When the first of them was replaced.
}

// mayHelp reports whether a new token might avoid the failure of an attempt, and may be fetched.
func (r *renewal) mayHelp(failed *attempt, failure *Error, kind operationKind) bool {
	if r.tokens.source == nil || !failure.isAboutToken() {
		return false
	}

	if failure.Code == codeInvalidToken {
		isInGrace := kind == kindStream && failure.mayBeExpiry() && time.Since(r.firstAt) < expiryGrace
		return r.count < invalidTokenRenewalsMax || isInGrace
	}

	// A missing permission gets one new token. A stream waits for the rate limit, whereas a call fails at once.
	if r.count > 0 {
		return false
	}
	return kind == kindStream || !r.tokens.isThrottled(failed.fetchesBegun)
}

// renew makes the next attempt use a token with all permissions that were granted before the failed one.
func (r *renewal) renew(failed *attempt) {
	if r.count == 0 {
		r.firstAt = time.Now()
	}
	r.count++
	r.staleFetches = failed.fetchesBegun
}

// resetCount allows as many renewals as at the start of the operation.
func (r *renewal) resetCount() {
	r.count = 0
}
