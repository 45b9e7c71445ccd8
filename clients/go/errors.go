package repl

import (
	"cmp"
	"errors"
	"fmt"
	"net"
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

	codeEnded       Code = "ended"
	codeNoToken     Code = "no-way"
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

	isFromBroker bool
	retryAfter   time.Duration
	cause        error
}

func (e *Error) Error() string        { return string(e.Code) + ": " + e.Detail }
func (e *Error) Is(target error) bool { return target == e.Code }
func (e *Error) Unwrap() error        { return e.cause }

// isTemporary reports whether the same request may succeed later. What is full stays so until somebody frees it.
func (e *Error) isTemporary() bool {
	isFull := strings.HasSuffix(string(e.Code), "-full") && e.Code != "tickets-full"
	return !isFull && (e.Status < 400 || e.Status >= 500 || e.Status == 408 || e.Status == 425 || e.Status == 429)
}

// isAboutToken reports whether another token might help. A topic that a token has no access to is not found.
func (e *Error) isAboutToken() bool {
	return e.Status == 401 || e.Status == 403 || e.Code == ErrTopicNotFound
}

func (e *Error) mayHaveTakenEffect() bool {
	network, ok := errors.AsType[*net.OpError](e.cause)
	return e.isTemporary() && e.Code != "publish-rate" && !(ok && network.Op == "dial")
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
