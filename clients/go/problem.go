package repl

import (
	"strings"
	"time"
)

const problemTypePrefix = "urn:repl:problem:"

// A problemDocument is the JSON in which the broker reports a failure (RFC 9457).
type problemDocument struct {
	Type   string `json:"type"`
	Code   Code   `json:"code"`
	Detail string `json:"detail"`
	Status int    `json:"status"`
	Line   int    `json:"line"`
	Reason string `json:"reason"`
}

// isFromBroker tells the broker's documents from those of a proxy, which may use the same format.
func (p *problemDocument) isFromBroker() bool {
	return strings.HasPrefix(p.Type, problemTypePrefix)
}

// asError returns the [*Error] for a document of the broker.
func (p *problemDocument) asError(retryAfter time.Duration) error {
	return &Error{
		Code:         p.Code,
		Detail:       p.Detail,
		Status:       p.Status,
		Line:         p.Line,
		isFromBroker: true,
		reason:       p.Reason,
		retryAfter:   retryAfter,
	}
}
