package repl

import (
	"context"
	"encoding/json/v2"
	"errors"
	"math"
	"net/http"
	"time"
)

// TopicConfig has the settings of a new topic. Zero values come from the topic's policy, or else from the nodes.
type TopicConfig struct {
	MaxMessages *int // With new(0), the topic keeps no history.
	MaxBytes    int64
	MaxAge      time.Duration
	ExpireAfter time.Duration // The topic is deleted after this time without a publish.
}

// A topicBody is a topic in the JSON of requests and responses.
type topicBody struct {
	Name               string    `json:"name"`
	Retention          retention `json:"retention,omitzero"`
	ExpireAfterSeconds float64   `json:"expireAfterSeconds,omitzero"`
}

type retention struct {
	MaxMessages   *int    `json:"maxMessages,omitzero"`
	MaxBytes      int64   `json:"maxBytes,omitzero"`
	MaxAgeSeconds float64 `json:"maxAgeSeconds,omitzero"`
}

// CreateTopic creates a topic. If it exists with other settings, the error is [ErrTopicExists].
func (c *Client) CreateTopic(ctx context.Context, name string, config TopicConfig) error {
	if err := checkName(name); err != nil {
		return err
	}

	body, err := json.Marshal(topicBody{
		Name: name,
		Retention: retention{
			MaxMessages:   config.MaxMessages,
			MaxBytes:      config.MaxBytes,
			MaxAgeSeconds: math.Ceil(config.MaxAge.Seconds()),
		},
		ExpireAfterSeconds: math.Ceil(config.ExpireAfter.Seconds()),
	})
	if err != nil {
		return err
	}

	_, err = c.fetchTopic(ctx, request{
		method:      http.MethodPost,
		target:      "/topics",
		contentType: "application/json",
		body:        body,
	})
	return err
}

// DeleteTopic deletes a topic with its messages. If the token sees no such topic, the error is [ErrTopicNotFound].
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}

	mayBeDeleted := false
	err := c.call(ctx, func(a *attempt) error {
		err := a.fetchNoContent(request{method: http.MethodDelete, target: topicPath(name)})
		if err != nil && mayHaveTakenEffect(err) {
			mayBeDeleted = true
		}
		return err
	})

	// The topic is missing because an earlier attempt has deleted it, and only its response was lost.
	if mayBeDeleted && errors.Is(err, ErrTopicNotFound) {
		return nil
	}
	return err
}

// getTopic returns the settings of a topic.
func (c *Client) getTopic(ctx context.Context, name string) (topicBody, error) {
	return c.fetchTopic(ctx, request{method: http.MethodGet, target: topicPath(name)})
}

// fetchTopic sends a request that the broker answers with a topic, with retries.
func (c *Client) fetchTopic(ctx context.Context, r request) (topicBody, error) {
	var topic topicBody
	err := c.call(ctx, func(a *attempt) error {
		var err error
		topic, err = a.fetch(r, func(reply topicBody) bool {
			return reply.Retention.MaxMessages != nil
		})
		return err
	})
	return topic, err
}
