package repl

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"
)

// ErrRejected means that the client, the broker or a proxy has rejected the request, and that a retry can't help.
var ErrRejected = errors.New("repl: rejected")

// ErrClosed means that [Client.Close] was called.
var ErrClosed = errors.New("repl: the client is closed")

// A Code is the cause of an [Error], and a target for [errors.Is]. The manual lists all codes of the broker.
type Code string

// The most common codes of the broker, and the client's own.
const (
	ErrForbidden     Code = "forbidden"
	ErrTopicEnded    Code = "topic-ended"
	ErrTopicExists   Code = "topic-exists"
	ErrTopicNotFound Code = "topic-not-found"
)

// The codes of the broker that the client acts on.
const (
	codeInvalidToken     Code = "invalid-token"
	codeInvalidTopicName Code = "invalid-topic-name"
	codePublishRate      Code = "publish-rate"
	codeTicketsFull      Code = "tickets-full"
)

// The codes of failures that the broker has not reported. Users see their texts, which are the same in all clients.
const (
	codeStreamEnded Code = "ended"
	codeTokenFailed Code = "no-way"
	codeNotABroker  Code = "not-a-broker"
	codeTimeout     Code = "timeout"
	codeUnreachable Code = "unreachable"
)

func (c Code) Error() string { return string(c) }

// An Error is the failure of one attempt. The error of a call wraps the last one, if any.
type Error struct {
	Code   Code   `json:"code"`
	Detail string `json:"detail"`
	Status int    `json:"status"` // 0 if there was no response.
	Line   int    `json:"line"`   // Which message of a batch was rejected, counted from 1.

	isFromBroker bool          // Whether the broker has sent it as a problem document.
	reason       string        // The member of that name in the problem document, if any.
	retryAfter   time.Duration // The least wait before the request goes to the same address again.
	cause        error
}

func (e *Error) Error() string        { return string(e.Code) + ": " + e.Detail }
func (e *Error) Is(target error) bool { return target == e.Code }
func (e *Error) Unwrap() error        { return e.cause }

// isTemporary reports whether the same request may succeed later.
func (e *Error) isTemporary() bool {
	// What is full stays so until somebody frees it. Only tickets expire by themselves.
	if strings.HasSuffix(string(e.Code), "-full") && e.Code != codeTicketsFull {
		return false
	}

	switch e.Status {
	case http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests:
		return true
	default:
		return e.Status < 400 || e.Status >= 500
	}
}

// isAboutToken reports whether another token might help. A topic that a token has no access to is not found.
func (e *Error) isAboutToken() bool {
	return e.Status == http.StatusUnauthorized || e.Status == http.StatusForbidden || e.Code == ErrTopicNotFound
}

// mayBeExpiry reports whether the broker may have rejected the token as expired. A node of 0.10.0 names no reason.
// A wrong yes delays a subscription's error by expiryGrace, whereas a wrong no ends one that could have gone on.
func (e *Error) mayBeExpiry() bool {
	return e.Code == codeInvalidToken && (e.reason == "expired" || e.reason == "")
}

// mayHaveTakenEffect reports whether the broker may have carried out a request that it has not confirmed. Only an
// [*Error] can rule that out.
func mayHaveTakenEffect(err error) bool {
	failure, ok := errors.AsType[*Error](err)
	if !ok {
		return true
	}
	if !failure.isTemporary() || failure.Code == codePublishRate {
		return false
	}

	networkErr, ok := errors.AsType[*net.OpError](failure.cause)
	wasNeverSent := ok && networkErr.Op == "dial"
	return !wasNeverSent
}

// A GapError reports that a subscription has missed messages. The subscription goes on if its loop does.
type GapError struct {
	Reason string   `json:"reason"` // "retention", "overrun", "recreated" or "epoch".
	Topics []string `json:"topics"` // If it is empty or has 100 names, any topic may be affected.
}

func (e *GapError) Error() string {
	topics := cmp.Or(strings.Join(e.Topics, ", "), "some topics")
	return fmt.Sprintf("repl: messages of %s were missed (%s): to go on, continue the loop after a *GapError", topics, e.Reason)
}
